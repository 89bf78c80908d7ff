//! The settings, INFO fields and commands of the previous release.
//!
//! In `session.txt`, `alice> COMMAND => REPLY` is a command with its reply. A command without a reply waits, until
//! `alice> => REPLY`. In a reply, `#` is any number and `…` any rest. `$name` is a number that is the same wherever it stands.
//! A line `---` begins a new session on a new server.

use std::collections::BTreeMap;

use lockfence_testkit::{Reply, Server, ServerKind, cmd, module, previous_release, server_tests};

use crate::fixtures::text;
use crate::{LONG_MS, PATIENCE};

server_tests! {
    fn the_example_settings_start_a_server(kind: ServerKind) {
        let file = text(previous_release(), "redis.conf");
        let file = file.replace("/usr/lib/redis/modules/liblockfence.so", &format!("{:?}", module()));
        let settings: Vec<_> = file.lines().filter_map(|line| line.strip_prefix("lockfence.")?.split_once(' ')).collect();
        let in_the_file = Server::builder(kind).without_module().config_line(&file);
        let as_arguments = Server::builder(kind).module_args(settings.iter().flat_map(|(name, value)| [name, value]));
        for server in [in_the_file.start(), as_arguments.start()] {
            let mut conn = server.connect();
            let shown = cmd!(conn, "CONFIG", "GET", "lockfence.*");
            for (name, value) in &settings {
                assert_eq!(shown.field(&format!("lockfence.{name}")).text(), *value, "{name}");
            }
            cmd!(conn, "LOCK.ACQUIRE", "lock", "me", LONG_MS).token();
        }
    }

    fn info_has_every_field(kind: ServerKind) {
        let info = Server::start(kind).info("lockfence");
        for field in text(previous_release(), "info.txt").lines() {
            assert!(info.contains_key(field), "{field} is gone");
        }
    }

    fn commands_reply_as_they_did(kind: ServerKind) {
        for session in text(previous_release(), "session.txt").split("\n---\n") {
            play(&Server::start(kind), session);
        }
    }
}

fn play(server: &Server, session: &str) {
    let (mut clients, mut numbers) = (BTreeMap::new(), BTreeMap::new());
    for line in session.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (client, step) = line.split_once('>').expect("a client");
        let conn = clients.entry(client).or_insert_with(|| server.connect());
        let (command, expected) = step.split_once("=>").unwrap_or((step, ""));
        let command: Vec<_> =
            command.split_whitespace().map(|word| numbers.get(word).map_or(word, String::as_str)).collect();
        if !command.is_empty() {
            conn.send(command);
        }
        if expected.is_empty() {
            server.wait_blocked_clients(1);
        } else {
            let reply = conn.recv(PATIENCE);
            assert!(matches(&reply, expected, &mut numbers), "{line}\ngot {reply:?}, with {numbers:?}");
        }
    }
}

/// Remembers the value of each `$name` that is new.
fn matches<'a>(reply: &Reply, expected: &'a str, numbers: &mut BTreeMap<&'a str, String>) -> bool {
    let shown = format!("{reply:?}");
    let mut found = words(&shown);
    for word in words(expected) {
        if word == "…" {
            return true;
        }
        let Some(found) = found.next() else { return false };
        let is_number = found.parse::<u64>().is_ok();
        let same = match word {
            "#" => is_number,
            name if name.starts_with('$') => {
                is_number && numbers.entry(name).or_insert(found.to_owned()) == found
            }
            _ => word == found,
        };
        if !same {
            return false;
        }
    }
    found.next().is_none()
}

/// Brackets count as words.
fn words(text: &str) -> impl Iterator<Item = &str> {
    const BRACKETS: [char; 4] = ['[', ']', '{', '}'];
    let parts = text.split([' ', ',']).flat_map(|word| word.split_inclusive(BRACKETS));
    parts
        .flat_map(|part| <[&str; 2]>::from(part.split_at(part.trim_end_matches(BRACKETS).len())))
        .filter(|word| !word.is_empty())
}
