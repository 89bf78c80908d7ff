//! `lockfence log`

use std::collections::BTreeSet;

use lockfence_testkit::{Server, cmd};

use crate::common::*;

/// The holder loses its lock, and then writes twice.
fn fence(server: &Server, lock: &str, holder: &str) -> u64 {
    let mut conn = server.connect();
    let token = cmd!(conn, "LOCK.ACQUIRE", lock, format!("{holder}/secret"), 600_000).token();
    cmd!(conn, "LOCK.BREAK", lock).no_err();
    for _ in 0..2 {
        cmd!(conn, "FENCE.WRITE", lock, token, "data", 1).assert_err_prefix("FENCED");
    }
    token
}

#[test]
fn the_log_names_the_worker_that_was_fenced() {
    let server = server();
    let token = fence(&server, "a\nb", "web3:4711");
    let log = |args: &str| end(lockfence([&server]).args(args.split(' '))).code(0).clone();
    let table = log("log").out;
    let rows: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1][1..7], ["fenced", "2", "0", r"a\x0ab", &token.to_string(), "web3:4711"]);
    assert!(rows[1][7].starts_with("127.0.0.1:") && !table.contains("secret"), "{table}");
    assert_eq!((rows[1][8], rows[2][1], rows.len()), ("default", "broken", 3));
    let entries = &log("log --json --count 1").json()["entries"];
    assert!(
        entries[0]["lock"] == "a\nb" && entries[0]["token"] == token && entries[1].is_null(),
        "{entries}"
    );
    log("log --reset");
    assert_eq!(log("log --count 0").out.lines().count(), 1);
    cmd!(server.connect(), "ACL", "SETUSER", "default", "-lock.log").ok();
    end(lockfence([&server]).arg("log")).code(125).says("ACL SETUSER");
}

#[test]
fn a_pattern_chooses_the_same_locks_as_for_ls() {
    let server = server();
    for lock in ["lock:{a}", "lock:{b}", "lock:{ab}/x", "a*b", "a]", "ab", "aab", "é"] {
        fence(&server, lock, "ann");
    }
    let names = |command: &[&str], list: &str, field: &str, pattern: &str| -> BTreeSet<String> {
        let found = end(lockfence([&server]).args(command).arg(pattern)).code(0).json();
        found[list].as_array().unwrap().iter().map(|item| item[field].to_string()).collect()
    };
    let mut chosen = 0;
    for pattern in [
        "*",
        "lock:{a}",
        "lock:{?}",
        "*{a*",
        "*/x",
        "a*b",
        r"a\*b",
        "*[^}]",
        "lock:{[b-a]}",
        r"a[\]x]",
        "a[b",
        "**a*b",
        "??",
        "x",
    ] {
        let listed = names(&["ls", "--all", "--json"], "locks", "name", pattern);
        assert_eq!(names(&["log", "--json", "-n0"], "entries", "lock", pattern), listed, "{pattern}");
        chosen += listed.len();
    }
    assert!(chosen > 25, "{chosen}");
    assert_eq!(
        names(&["log", "--json", "-n1"], "entries", "lock", "lock:{a}").len(),
        1,
        "the oldest entries"
    );
    end(lockfence([&server]).args(["log", "--reset", "lock:*"])).code(125);
}

#[test]
fn the_logs_of_a_quorum_are_shown_together() {
    let servers = three();
    fence(&servers[0], "lock", "ann");
    fence(&servers[1], "lock", "bob");
    servers[2].kill9();
    end(lockfence(&servers).arg("log"))
        .code(0)
        .prints("SERVER")
        .prints("ann")
        .prints("bob")
        .says("no answer");
}
