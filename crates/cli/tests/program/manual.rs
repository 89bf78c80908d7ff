//! The program prints what the manual shows, and needs only the permissions that it lists.

use lockfence_testkit::{Sentinel, Server, ServerKind, cmd};

use crate::common::*;

const PROGRAM_PAGE: &str = include_str!("../../../../docs/program.md");
const PERMISSIONS: &str = include_str!("../../../../docs/permissions.md");

/// The words of each line. A run of words that begin with a digit, such as a time, becomes one `#`.
pub(crate) fn outline(text: &str) -> Vec<Vec<&str>> {
    let of_line = |line| {
        let words = str::split_whitespace(line);
        let mut words: Vec<&str> = words
            .map(|word| if word.starts_with(|c: char| c.is_ascii_digit()) { "#" } else { word })
            .collect();
        words.dedup();
        words
    };
    text.lines().map(of_line).collect()
}

#[test]
fn the_output_is_as_shown() {
    let server = Server::builder(ServerKind::System).arg("maxmemory-policy", "allkeys-lru").start();
    let mut conn = server.connect();
    let stale = cmd!(conn, "LOCK.ACQUIRE", "lock:{acct:42}", "web1:933/1", 600_000).token();
    cmd!(conn, "LOCK.BREAK", "lock:{acct:42}").int();
    cmd!(conn, "FENCE.CHECK", "lock:{acct:42}", stale).assert_err_prefix("FENCED");
    cmd!(conn, "LOCK.ACQUIRE", "lock:{acct:42}", "web3:4711/2", 600_000).token();
    cmd!(conn, "LOCK.ACQUIRE", "lock:{report}", "cron1:815/3", 600_000).token();
    cmd!(conn, "LOCK.ACQUIRE", "lock:{report}", "cron2:816/4", 600_000, "KEEP", 60_000).nil();
    let examples: Vec<&str> = PROGRAM_PAGE.split("$ lockfence ").skip(1).collect();
    assert_eq!(examples.len(), 4);
    for example in examples {
        let (command, shown) = example.split("```").next().unwrap().split_once('\n').unwrap();
        let printed = end(lockfence([&server]).args(command.replace('\'', "").split(' '))).out;
        assert_eq!(outline(&printed), outline(shown), "{printed}");
    }
}

/// Creates the user `name`, with the permissions of the rows that contain these words.
fn add_user(server: &Server, name: &str, rows: &[&str]) {
    let mut command = vec!["ACL", "SETUSER", name, "reset", "on", ">secret", "~*", "&*"]
        .into_iter()
        .map(str::to_owned)
        .collect::<Vec<_>>();
    for row in rows {
        let mut cells = PERMISSIONS.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
        let (_, permissions) = cells.find(|(purpose, _)| purpose.contains(row)).expect(row);
        command
            .extend(permissions.split('`').nth(1).unwrap().replace('\\', "").split(' ').map(str::to_owned));
    }
    server.connect().cmd(command).ok();
}

#[test]
fn each_command_works_with_its_row_of_permissions() {
    let server = server();
    let url = format!("redis://limited:secret@127.0.0.1:{}/1", server.port());
    cmd!(
        server.connect(),
        "EVAL",
        "redis.call('SELECT', 1) return redis.call('LOCK.ACQUIRE', 'held', 'me/1', 600000)",
        0
    )
    .token();
    for (rows, command, printed) in [
        (&["lockfence run"][..], "run --lock lock -- echo ran", "ran"),
        (&["lockfence ls"], "ls", "held"),
        (&["lockfence ls", "lockfence watch"], "watch --count 1", "WAITS/S"),
        (&["lockfence ls", "lockfence watch"], "ls --oldest", "BLOCKED"),
        (&["ls --all"], "ls --all", "held"),
        (&["lockfence ls"], "info held", "TOKEN"),
        (&["lockfence break"], "break --yes --json held", "ended"),
        (&["lockfence break"], "log", "broken"),
        (&["lockfence doctor"], "doctor", "no findings\n"),
    ] {
        add_user(&server, "limited", &[&["connecting"], rows].concat());
        end(at(&url).args(command.split(' '))).code(0).prints(printed);
    }
}

#[test]
fn one_server_does_without_the_row_for_connecting() {
    let server = Server::builder(ServerKind::System).arg("maxmemory-policy", "allkeys-lru").start();
    let url = format!("redis://limited:secret@127.0.0.1:{}", server.port());
    add_user(&server, "limited", &["lockfence run"]);
    end(at(&url).args(["run", "--lock", "lock", "--", "echo", "ran"])).code(0).prints("ran");
    add_user(&server, "limited", &["lockfence doctor"]);
    end(at(&url).arg("doctor")).code(1).prints("allkeys-lru");
}

#[test]
fn the_sentinels_have_their_own_user() {
    let primary = server();
    let sentinel = Sentinel::of(&primary).name("mymaster").start();
    add_user(sentinel.server(), "watcher", &["sentinels"]);
    cmd!(sentinel.server().connect(), "ACL", "SETUSER", "default", "off").ok();
    let url = format!("redis+sentinel://127.0.0.1:{}/mymaster", sentinel.server().port());
    end(at(&url).arg("ls")).says("NOAUTH").says("?sentinel_password=");
    end(at(&format!("{url}?sentinel_user=watcher&sentinel_password=wrong")).arg("ls"))
        .says("login of their own");
    let url = format!("{url}?sentinel_user=watcher&sentinel_password=secret");
    end(at(&url).args(["run", "--lock", "lock", "--", "echo", "ran"])).code(0).prints("ran");
}
