//! On Redis 7.0, `doctor` names the users who get the module's commands past their categories, and its lines take them away.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use lockfence_testkit::{Conn, Server, ServerKind, cmd, redis_cli, server_tests};

use crate::common::*;
use crate::doctor::{finds, sound_of};
use crate::pages::blocks;

/// Each with whether it may write.
const SURPRISED: [(&str, &str, bool); 9] = [
    ("ad$hoc\"é", "~* +@all -@write -@dangerous", false),
    ("app", "~* +@all -@admin", true),
    ("backup", "~* +@all -@dangerous +sync +psync +replconf +lastsave +bgsave +bgrewriteaof", true),
    ("careful", "~* +@all -@dangerous +keys +info", true),
    ("consumer", "~* +@all -@write +@list +@sortedset +@set +@stream", false),
    ("mostly", "~* +@all -@write +lpush +hset", false),
    ("own", "~* +@all -@write (~own:* +@all)", false),
    ("reader", "~* +@all -@write", false),
    ("selected", "-@all (~other -@all +get) (~* +@all -@write)", false),
];
const AS_MEANT: [(&str, &str); 8] = [
    ("admin", "~* +@all"),
    (
        "by-name",
        "~* +@all -set -flushall -config -shutdown -acl -cluster -failover -@stream -@geo -@bitmap -@hyperloglog",
    ),
    ("listed", "~* -@all +@read +fence.write +lock.acquire +lock.break"),
    ("none", "-@all"),
    ("selective", "-@all (~* +@all)"),
    ("tenant", "~own:* +@all"),
    ("reads-keys", "%R~* +@all"),
    ("writes-keys", "%W~* +@all"),
];

fn has_the_fault(kind: ServerKind) -> bool {
    !kind.is_valkey() && !kind.redis_at_least(7, 2)
}

/// As a settings file has them. Those files have no quotes for a name.
fn user_lines() -> Vec<String> {
    let all = SURPRISED.iter().map(|(name, rules, _)| (*name, *rules)).chain(AS_MEANT).skip(1);
    all.map(|(name, rules)| format!("user {name} on >pw {rules}")).collect()
}

fn set_user(server: &Server, name: &str, rules: &str) {
    let words = ["ACL", "SETUSER", name, "on", ">pw"].into_iter().chain(rules.split(' '));
    server.connect().cmd(Vec::from_iter(words)).ok();
}

/// Types a line into redis-cli.
#[track_caller]
fn send(server: &Server, line: &str) {
    let mut cli = Command::new(redis_cli().unwrap());
    cli.args(["-p", &server.port().to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut cli = cli.spawn().unwrap();
    writeln!(cli.stdin.take().unwrap(), "{line}").unwrap();
    assert_eq!(String::from_utf8(cli.wait_with_output().unwrap().stdout).unwrap(), "OK\n", "{line}");
}

/// The line of each remedy.
fn lines_of_doctor(server: &Server, users: usize) -> Vec<String> {
    let count = if has_the_fault(server.kind()) { users } else { 0 };
    let report = finds(lockfence([server]), &vec![("rights", server.port()); count]);
    let remedies =
        report["findings"].as_array().unwrap().iter().map(|found| found["remedy"].as_str().unwrap());
    remedies.map(|remedy| with_selectors(&remedy[remedy.find("ACL SETUSER").unwrap()..])).collect()
}

/// What the manual says to do if a selector lacks the category.
fn with_selectors(line: &str) -> String {
    let Some(rules) = line.strip_prefix("ACL SETUSER selected ") else { return line.to_owned() };
    format!("ACL SETUSER selected clearselectors (~other -@all +get) (~* +@all -@write {rules})")
}

/// Also with a hand-over by the timer, which runs an internal command.
fn works(worker: &mut Conn) {
    cmd!(worker, "LOCK.ACQUIRE", "work", "first", 20).token();
    let token = cmd!(worker, "LOCK.ACQUIRE", "work", "next", 600_000, "WAIT", 0).token();
    cmd!(worker, "FENCE.WRITE", "work", token, "result", "done").ok();
    assert_eq!(cmd!(worker, "FENCE.CALL", "work", token, "GET", "result").text(), "done");
    assert_eq!(cmd!(worker, "LOCK.EXTEND", "work", "next", 600_000).int(), 1);
    assert_eq!(cmd!(worker, "LOCK.RELEASE", "work", "next").int(), 1);
}

fn assert_rights(server: &Server) {
    let token = cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "me", 600_000).token();
    for (name, _, writes) in SURPRISED {
        let mut user = server.connect_as(name, "pw");
        cmd!(user, "LOCK.BREAK", "lock").assert_err_prefix("NOPERM");
        assert_eq!(cmd!(user, "GET", "data").text(), "kept");
        if writes {
            cmd!(user, "LF.RESUME").assert_err_prefix("NOPERM");
            works(&mut user);
        } else {
            cmd!(user, "FENCE.WRITE", "lock", token, "data", "lost").assert_err_prefix("NOPERM");
            cmd!(user, "LOCK.RELEASE", "lock", "me").assert_err_prefix("NOPERM");
        }
    }
    cmd!(server.connect_as("own", "pw"), "LOCK.ACQUIRE", "own:lock", "me", 600_000).token();
    finds(lockfence([server]), &[]);
}

fn follow_the_remedies(server: &Server, save: &str) {
    cmd!(server.connect(), "SET", "data", "kept").ok();
    set_user(server, SURPRISED[0].0, SURPRISED[0].1);
    lines_of_doctor(server, SURPRISED.len()).iter().for_each(|line| send(server, line));
    assert_rights(server);
    // No server can read that name from a file.
    let mut admin = server.connect();
    cmd!(admin, "ACL", "DELUSER", SURPRISED[0].0).int();
    send(server, save);
    server.kill9();
    server.restart();
    set_user(server, SURPRISED[0].0, SURPRISED[0].1);
    lines_of_doctor(server, 1).iter().for_each(|line| send(server, line));
    assert_rights(server);
}

/// Builds a module that has one command, and can be unloaded.
fn another_module(folder: &Path) -> PathBuf {
    const SOURCE: &str = r#"
        int RedisModule_OnLoad(void **ctx) {
            int (*get)(const char *, void *) = ctx[0];
            void (*set_name)(void *, const char *, int, int);
            int (*add_command)(void *, const char *, void *, const char *, int, int, int);
            get("RedisModule_SetModuleAttribs", &set_name);
            get("RedisModule_CreateCommand", &add_command);
            set_name(ctx, "other", 1, 1);
            return add_command(ctx, "other.command", RedisModule_OnLoad, "readonly", 0, 0, 0);
        }"#;
    std::fs::write(folder.join("other.c"), SOURCE).unwrap();
    end(Command::new("cc").args(["-shared", "-fPIC", "-o", "other.so", "other.c"]).current_dir(folder))
        .code(0);
    folder.join("other.so")
}

#[test]
fn no_user_is_described_and_only_doctor_asks_about_users() {
    let users = (0..200).map(|number| format!("user tenant{number} on >pw ~{number}:* -@all +get"));
    let builder = users.fold(sound_of(ServerKind::System), |builder, line| builder.config_line(&line));
    let server = builder
        .config_line("rename-command BGREWRITEAOF hidden")
        .config_line("user unused off +@all -@write")
        .start();
    let asked =
        || BTreeSet::from_iter(server.info("commandstats").into_keys().filter(|name| name.contains("acl|")));
    // After an unknown command, the program inspects the servers.
    let bare = Server::builder(ServerKind::System).without_module().start();
    end(lockfence([&server, &bare]).arg("ls")).code(125);
    assert!(server.info("commandstats").contains_key("cmdstat_pubsub|numsub"));
    assert_eq!(asked(), BTreeSet::new());
    let ended = end(lockfence([&server]).args(["doctor", "--node-timeout", "1m"]));
    if has_the_fault(server.kind()) {
        ended.prints("the user unused lacks @write, but has write commands").prints("1 finding\n");
        assert_eq!(Vec::from_iter(asked()), ["cmdstat_acl|dryrun", "cmdstat_acl|users"]);
    } else {
        assert_eq!(asked(), BTreeSet::new());
    }
}

server_tests! {
    fn the_lines_for_users_of_redis_conf(kind: ServerKind) {
        let builder = user_lines().iter().fold(sound_of(kind), |builder, line| builder.config_line(line));
        follow_the_remedies(&builder.start(), "CONFIG REWRITE");
    }

    fn the_lines_for_users_of_an_acl_file(kind: ServerKind) {
        let file = (user_lines().join("\n") + "\n").into_bytes();
        follow_the_remedies(&sound_of(kind).file("users.acl", file).arg("aclfile", "users.acl").start(), "ACL SAVE");
    }

    fn the_lines_for_users_that_are_older_than_the_module(kind: ServerKind) {
        let server = sound_of(kind).without_module().start();
        SURPRISED.iter().for_each(|(name, rules, _)| set_user(&server, name, rules));
        finds(lockfence([&server]), &[("module", server.port())]);
        cmd!(server.connect(), "ACL", "SETUSER", "reader", "-fence.write").assert_err_prefix("ERR");
        cmd!(server.connect(), "MODULE", "LOAD", lockfence_testkit::module().to_str().unwrap()).ok();
        follow_the_remedies(&server, "CONFIG REWRITE");
    }

    fn the_manual_has_the_same_lines_and_a_worker_gets_its_commands_back(kind: ServerKind) {
        let server = sound_of(kind).start();
        set_user(&server, "app", "~* +@all -@admin");
        set_user(&server, "reader", "~* +@all -@write");
        let shown = blocks("docs/permissions.md", "On Redis 7.0", "text").remove(0);
        let printed = lines_of_doctor(&server, 2);
        assert!(printed.iter().all(|line| shown.lines().any(|other| other == line)), "{printed:#?}");
        let [for_app, for_reader] = Vec::from_iter(shown.lines())[..] else { panic!("{shown}") };
        send(&server, for_app);
        send(&server, &format!("{for_reader} +lock.acquire +lock.extend +lock.release +fence.write +fence.call"));
        send(&server, "CONFIG REWRITE");
        server.restart();
        finds(lockfence([&server]), &[]);
        works(&mut server.connect_as("app", "pw"));
        works(&mut server.connect_as("reader", "pw"));
    }

    fn users_that_cannot_be_read_get_a_note(kind: ServerKind) {
        let server = sound_of(kind).start();
        let notes = || {
            let report = finds(lockfence([&server]), &[]);
            Vec::from_iter(report["notes"].as_array().unwrap().iter().map(|note| note["message"].to_string()))
        };
        cmd!(server.connect(), "MODULE", "LOAD", another_module(server.dir()).to_str().unwrap()).ok();
        // After the unload, ACL LIST would crash Redis 7.0. With such a user, Redis 7.2 crashes in the unload itself.
        if has_the_fault(kind) {
            set_user(&server, "app", "+@all -other.command");
        }
        cmd!(server.connect(), "MODULE", "UNLOAD", "other").ok();
        cmd!(server.connect(), "CONFIG", "RESETSTAT").ok();
        assert!(notes().is_empty());
        server.restart();
        cmd!(server.connect(), "ACL", "SETUSER", "default", "-acl", "+acl|setuser").ok();
        for permission in ["acl|users", "acl|dryrun"] {
            let notes = notes();
            assert_eq!(notes.len(), usize::from(has_the_fault(kind)), "{notes:?}");
            assert!(notes.iter().all(|note| note.contains(permission)), "{notes:?}");
            cmd!(server.connect(), "ACL", "SETUSER", "default", format!("+{permission}")).ok();
        }
        assert!(notes().is_empty());
    }
}
