//! Runs the examples of the pages for users on real servers. The language of a block says how:
//!
//! * `console`: a redis-cli session of several people. `alice> COMMAND` has its reply below it. A command without a reply
//!   waits; `alice< REPLY` shows the reply when it arrives. Tokens and times may differ from those shown.
//! * `sh`: bash runs it. `# => LINE` is a line that it prints.
//! * `python`: Python runs it, with the library and redis-py.
//!
//! The blocks of a page run in their order on one server. Only its port and its tokens are put in.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lockfence_testkit::{
    Conn, Direction, PortLease, Reply, Server, ServerKind, client_library, key_slot, module, program,
    redis_cli, server_tests, wait_until,
};

use crate::common::replicas::{FOREVER_MS, Group};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const README: &str = include_str!("../../README.md");
/// The other pages with `console` blocks.
const SESSIONS: [&str; 6] = [
    include_str!("../../docs/scripts.md"),
    include_str!("../../docs/commands.md"),
    include_str!("../../docs/internals/server-cases.md"),
    include_str!("../../docs/migrating.md"),
    include_str!("../../docs/permissions.md"),
    include_str!("../../docs/recipes.md"),
];
/// Begins the digits in which the tokens of the tour differ.
const MARK: &str = r##"<tspan fill="#ffd33d" font-weight="bold">"##;
const INSTALLED_MODULE: &str = "/usr/lib/redis/modules/liblockfence.so";
/// Uses the recipe for redis-py, and the `transaction=False` that the page offers instead.
const TRANSFERS: &str = r#"
import redis
for protocol in 2, 3:
    client, copy = redis.Redis(port=PRIMARY, protocol=protocol), redis.Redis(port=COPY)
    client.delete("a", "b")
    token = client.execute_command("LOCK.ACQUIRE", "lock", "me", 600000)
    assert transfer(client, "lock", token, "a", "b", 30) == [-30, 30]
    assert copy.get("b") == b"30"
    try:
        transfer(client, "lock", token - 1, "a", "b", 30)
        raise AssertionError("a stale token passed")
    except redis.ResponseError as error:
        assert "FENCED" in str(error), error
    pipeline = client.pipeline(transaction=False)
    assert pipeline.execute_command("FENCE.CALL", "lock", token, "INCR", "b").execute() == [31]
    assert copy.get("b") == b"31"
"#;
const SOON: Duration = Duration::from_secs(20);

server_tests! {
    /// The sessions on each page give the replies that it shows.
    fn sessions_are_as_shown(kind: ServerKind) {
        for page in SESSIONS {
            follow(page, &Server::start(kind), &["console"]);
        }
    }

    /// In the safe setup, the example of a script ends only when the replica has its writes.
    fn the_script_that_moves_money_is_confirmed(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        group.links[0].delay(Direction::ToClient, Duration::from_millis(100));
        let example = block_with(SESSIONS[0], "DECRBY");
        follow(&format!("```console\n{example}\n```"), &group.primary, &["console"]);
        assert_eq!(group.replicas[0].connect().cmd(["GET", "{bank}:b"]).text(), "30");
    }

    fn the_script_that_converts_a_token_returns_a_receipt_where_replies_wait(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let (mut conn, example) = (group.primary.connect(), block_with(SESSIONS[0], "from Lua"));
        let reply = conn.cmd(words_of(steps(&example)[0].command.unwrap(), &Tokens::new()));
        conn.cmd(["FENCE.CHECK", "lock:{lua}", "1", "CONFIRM", &reply.items()[0].text()]).ok();
        assert_eq!(group.replicas[0].connect().cmd(["GET", "{lua}:data"]).text(), "from Lua");
    }

    /// The recipe for `pipeline()` works on a lone server, and elsewhere it ends only when the replica has its writes.
    #[ignore = "long: make test-all"]
    fn the_pipeline_of_redis_py_is_confirmed(kind: ServerKind) {
        let (group, alone) = (Group::start(kind, 1, FOREVER_MS), Server::start(kind));
        group.links[0].delay(Direction::ToClient, Duration::from_millis(100));
        for (primary, copy) in [(&group.primary, &group.replicas[0]), (&alone, &alone)] {
            let ports = format!("PRIMARY, COPY = {}, {}", primary.port(), copy.port());
            run_python(&[&ports, &block_with(SESSIONS[0], "def transfer"), TRANSFERS].join("\n"));
        }
    }

    /// The README's commands run one after the other on one server, as on that of `make run`.
    fn the_readme_runs_in_its_order(kind: ServerKind) {
        let server = Server::start(kind);
        follow(README, &server, &["console", "sh"]);
        assert_eq!(server.connect().cmd(["GET", "{report}:state"]).text(), "done");
    }

    /// The same with the Python example, which needs redis-py.
    #[ignore = "long: make test-all"]
    fn the_readme_runs_in_its_order_with_python(kind: ServerKind) {
        let server = Server::start(kind);
        follow(README, &server, &["console", "sh", "python"]);
        assert_eq!(server.connect().cmd(["GET", "{acct:42}:balance"]).text(), "250");
    }

    /// A server starts with the README's line for redis.conf.
    fn the_module_loads_as_shown(kind: ServerKind) {
        let line = README.lines().find(|line| line.starts_with("loadmodule ")).expect("the line");
        let line = line.replace(INSTALLED_MODULE, module().to_str().unwrap());
        let server = Server::builder(kind).without_module().config_line(&line).start();
        assert!(server.connect().cmd(["LOCK.ACQUIRE", "lock", "me", "1000"]).token() > 0);
    }

    /// The README's picture shows the tour of `make run`.
    fn the_picture_shows_the_tour(kind: ServerKind) {
        let folder = tempfile::tempdir().unwrap();
        let fresh = folder.path().join("tour.svg");
        let mut picture = Command::new("scripts/picture");
        picture.arg(&fresh).current_dir(ROOT).env_remove("PORT").env("LOCKFENCE_MODULE", module());
        picture.env("REDIS_SERVER", kind.path().unwrap()).env("REDIS_CLI", redis_cli().unwrap());
        output_of(&mut picture);
        let read = |path: &Path| {
            let picture = fs::read_to_string(path).unwrap();
            assert_eq!(picture.matches(MARK).count(), 6, "each token is marked");
            picture.replace(MARK, "").replace("</tspan>", "")
        };
        compare(&read(&Path::new(ROOT).join("docs/tour.svg")), &read(&fresh), &mut Tokens::new());
    }
}

/// The script of packaging/README.md runs the tests against its server, passes on their status, and stops the server.
#[test]
fn the_server_for_ci_lasts_as_long_as_the_tests() {
    let (lease, folder) = (PortLease::take(), tempfile::tempdir().unwrap());
    let script = block_with(include_str!("../../packaging/README.md"), "./run-tests.sh")
        .replace("./run-tests.sh", "redis-cli -e -p 7379 LOCK.ACQUIRE lock me 30000; exit 42")
        .replace("7379", &lease.port().to_string())
        .replace("redis-server", "\"$SERVER\"")
        .replace("redis-cli", "\"$CLI\"")
        .replace(INSTALLED_MODULE, "\"$MODULE\"");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env("TMPDIR", folder.path()).env("MODULE", module());
    shell.env("SERVER", ServerKind::System.path().unwrap()).env("CLI", redis_cli().unwrap());
    assert_eq!(shell.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().code(), Some(42));
    let is_down = || TcpStream::connect(("127.0.0.1", lease.port())).is_err();
    wait_until("the server to stop", SOON, is_down, |down| *down);
}

/// `make` has the targets that the pages name.
#[test]
fn make_targets_exist() {
    let makefile = fs::read_to_string(Path::new(ROOT).join("Makefile")).unwrap();
    let pages: Vec<_> = pages().iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let commands = pages.iter().flat_map(|page| page.split('`').skip(1).step_by(2).flat_map(str::lines));
    for target in commands.filter_map(|command| command.strip_prefix("make ")?.split(' ').next()) {
        assert!(makefile.contains(&format!("\n{target}: ")), "make {target}");
    }
}

/// The files and headings that the texts link to exist.
#[test]
fn links_lead_somewhere() {
    for file in pages() {
        let text = fs::read_to_string(&file).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (to, heading) = link.split_once('#').unwrap_or((link, ""));
            let to = if to.is_empty() { file.clone() } else { file.parent().unwrap().join(to) };
            assert!(to.exists(), "{} links to {link}", file.display());
            let found = heading.is_empty()
                || fs::read_to_string(&to).unwrap().lines().any(|line| anchor(line) == heading);
            assert!(found, "{} links to {link}", file.display());
        }
    }
}

/// The pages of the manual and of the libraries.
pub(crate) fn pages() -> Vec<PathBuf> {
    let folders = [
        "",
        "docs",
        "docs/clients",
        "docs/internals",
        "clients/go",
        "clients/java",
        "clients/node",
        "clients/python",
        "crates/client",
        "packaging",
        "packaging/helm",
        "packaging/safe-setup",
    ]
    .map(|folder| Path::new(ROOT).join(folder));
    let files =
        folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap()).map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|end| end == "md")).collect()
}

/// The anchor of a heading, as links name it.
pub(crate) fn anchor(line: &str) -> String {
    let Some((_, text)) = line.split_once("# ") else { return String::new() };
    let text = text.to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// Runs a page's blocks in these languages from top to bottom.
fn follow(page: &str, server: &Server, languages: &[&str]) {
    let mut session = Session { server, people: BTreeMap::new(), tokens: Tokens::new(), waiting: 0 };
    for language in languages {
        assert!(!blocks(page, language).is_empty(), "a page has no {language} block");
    }
    for (language, block) in all_blocks(page).iter().filter(|(language, _)| languages.contains(language)) {
        let with_port = block.replace("7379", &server.port().to_string());
        match *language {
            "console" => steps(block).iter().for_each(|step| session.play(step)),
            "sh" => drop(run_shell(&with_port)),
            "python" => run_python(&with_port),
            other => panic!("cannot run {other}"),
        }
    }
    assert_eq!(session.waiting, 0, "a page does not show the reply of a command");
}

/// The language and the text of each block on a page.
fn all_blocks(page: &str) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some((indent, language)) = line.split_once("```") {
            let block = lines.by_ref().take_while(|line| line.trim() != "```");
            let block: Vec<_> = block.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
            found.push((language, block.join("\n")));
        }
    }
    found
}

/// The blocks of one language on a page.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    all_blocks(page).into_iter().filter(|(found, _)| *found == language).map(|(_, block)| block).collect()
}

fn block_with(page: &str, text: &str) -> String {
    all_blocks(page).into_iter().map(|(_, block)| block).find(|block| block.contains(text)).expect(text)
}

pub(crate) fn run_python(program: &str) {
    let libraries =
        env::join_paths([Path::new(ROOT).join("clients/python"), client_library("python")]).unwrap();
    output_of(Command::new("python3").args(["-c", program]).env("PYTHONPATH", libraries));
}

/// Runs a script of a page and returns what it prints. The first command that fails ends it.
pub(crate) fn run_shell(script: &str) -> String {
    let mut path = vec![program(), redis_cli().expect("redis-cli")];
    path.iter_mut().for_each(|tool| assert!(tool.pop()));
    path.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    let mut bash = Command::new("bash");
    let printed =
        output_of(bash.args(["-euo", "pipefail", "-c", script]).env("PATH", env::join_paths(path).unwrap()));
    let mut lines = printed.lines();
    for expected in script.lines().filter_map(|line| line.strip_prefix("# => ")) {
        assert!(lines.any(|line| line == expected), "{script}\nprints\n{printed}");
    }
    printed
}

#[track_caller]
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{command:?}\n{}\n{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

struct Step<'a> {
    who: &'a str,
    /// `None`: the reply to an earlier command arrives.
    command: Option<&'a str>,
    reply: String,
}

fn steps(block: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in block.lines() {
        let split =
            |mark| line.split_once(mark).filter(|(who, _)| who.bytes().all(|byte| byte.is_ascii_lowercase()));
        if let Some((who, command)) = split("> ") {
            steps.push(Step { who, command: Some(command), reply: String::new() });
        } else if let Some((who, reply)) = split("< ") {
            steps.push(Step { who, command: None, reply: reply.to_owned() });
        } else {
            let step = steps.last_mut().expect("a block begins with a command");
            step.reply.extend([line, "\n"]);
        }
    }
    steps
}

struct Session<'a> {
    server: &'a Server,
    people: BTreeMap<String, Conn>,
    tokens: Tokens,
    /// How many commands wait for their reply.
    waiting: u64,
}

impl Session<'_> {
    fn play(&mut self, step: &Step<'_>) {
        let conn = self.people.entry(step.who.to_owned()).or_insert_with(|| self.server.connect());
        let reply = match step.command {
            Some(command) => {
                let words = words_of(command, &self.tokens);
                assert_one_slot(&words);
                conn.send(&words);
                if step.reply.is_empty() {
                    self.waiting += 1;
                    return self.server.wait_blocked_clients(self.waiting);
                }
                conn.recv(SOON)
            }
            None => {
                self.waiting -= 1;
                conn.recv(SOON)
            }
        };
        compare(&step.reply, &as_shown(&reply), &mut self.tokens);
    }
}

/// The words of a command, with the server's tokens.
fn words_of(command: &str, tokens: &Tokens) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in command.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(
                part.split_whitespace().map(|word| tokens.get(word).map_or(word, |real| real).to_owned()),
            );
        }
    }
    words
}

/// The examples also work in a cluster: a lock and its data share a slot.
fn assert_one_slot(words: &[String]) {
    let data = match words[0].as_str() {
        "FENCE.WRITE" => &words[3],
        "FENCE.CALL" => &words[4],
        _ => return,
    };
    assert_eq!(key_slot(words[1].as_bytes()), key_slot(data.as_bytes()), "{words:?}");
}

/// The tokens of a page, and the server's.
type Tokens = BTreeMap<String, String>;

/// Asserts that both texts have the same words, except for tokens, times, and what follows `…`.
fn compare(shown: &str, real: &str, tokens: &mut Tokens) {
    let words = |text: &'_ str| -> Vec<String> {
        text.split([' ', '\n', '<']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
    let (shown_words, real_words) = (words(shown), words(real));
    let mut field = "";
    for (index, word) in shown_words.iter().enumerate() {
        if word == "…" {
            return;
        }
        let found = real_words.get(index).map_or("", String::as_str);
        let numbers = is_number(word) && is_number(found);
        let same = if numbers && word.len() == 16 && found.len() == 16 {
            tokens.entry(word.clone()).or_insert_with(|| found.to_owned()) == found
        } else {
            word == found || numbers && (field.ends_with("-ms\"") || field == "\"client-id\"")
        };
        assert!(same, "{word:?} is {found:?}. Shown:\n{shown}\nReal:\n{real}");
        if word.starts_with('"') {
            field = word;
        }
    }
    assert_eq!(shown_words.len(), real_words.len(), "Shown:\n{shown}\nReal:\n{real}");
}

/// A reply as redis-cli prints it, but for the indentation.
fn as_shown(reply: &Reply) -> String {
    match reply {
        Reply::Nil => "(nil)".to_owned(),
        Reply::Int(number) => format!("(integer) {number}"),
        Reply::Error(line) => format!("(error) {line}"),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Array(items) => {
            let lines =
                items.iter().enumerate().map(|(index, item)| format!("{}) {}", index + 1, as_shown(item)));
            lines.collect::<Vec<_>>().join("\n")
        }
        other => other.text(),
    }
}
