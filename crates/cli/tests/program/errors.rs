//! What the program says if something is wrong, and its help.

use std::fs;
use std::process::Command;

use lockfence_testkit::{Sentinel, Server, ServerKind, cmd};

use crate::common::*;

#[test]
fn usage_errors_say_what_is_wrong() {
    for (args, message) in [
        ("run -- true", "--lock"),
        ("run -l lock", "<COMMAND>"),
        ("run -l lock --ttl soon true", "write it like 30s, 5m or 1h30m"),
        ("run -l lock --ttl 0 true", "the ttl must be"),
        ("run -l lock --wait 1m -n true", "--no-wait"),
        ("run -l lock --shared --limit 2 true", "--limit"),
        ("run -l lock --limit 0 true", "1..=1000000"),
        ("ls --node 127.0.0.1:1 --tls-cert /nowhere", "--tls-key"),
        ("ls --node 127.0.0.1:1 --tls-ca /nowhere", "cannot read /nowhere"),
        ("ls --node localhost:port", "an address is like redis://host:6379"),
        ("ls --node unix://app:secret@/nowhere", "?username="),
        ("run -l lock --max-hold 0 true", "above 0"),
        ("run -l lock --wait -1s true", "cannot be negative"),
        ("man nothing", "no command or folder nothing"),
        ("", "requires a subcommand"),
    ] {
        let ended = end(at("redis://127.0.0.1:1").args(args.split_whitespace()));
        ended.code(125).says(message);
        assert_eq!(ended.out, "");
    }
    end(at("").arg("ls")).code(125).says("LOCKFENCE_NODES");
}

#[test]
fn server_errors_say_what_to_do() {
    let server = server();
    let place = format!("127.0.0.1:{}", server.port());
    cmd!(server.connect(), "SET", "data", 1).ok();
    let without_module = Server::builder(ServerKind::System).without_module().start();
    for (url, args, code, message) in [
        ("redis://127.0.0.1:1", "ls", 119, "check the port"),
        (&without_module.url(), "ls", 125, "load the lockfence module"),
        (&without_module.url(), &format!("info {}", "请".repeat(50)), 125, "load the lockfence module"),
        (&format!("redis://user:secret@{place}"), "ls", 125, "check user and password"),
        (&format!("rediss://{place}"), "ls", 119, "rediss://"),
        (&server.url(), "run -l data true", 125, "choose another name for the lock"),
    ] {
        end(at(url).args(args.split(' '))).code(code).says(message);
    }
}

#[test]
fn a_password_with_a_space_or_a_plus_must_be_encoded() {
    let server = server();
    let sentinel = Sentinel::of(&server).down_after_ms(600_000).start();
    let at_server = format!("redis://ann:SECRET@127.0.0.1:{}", server.port());
    let port = sentinel.server().port();
    let at_sentinel =
        format!("redis+sentinel://127.0.0.1:{port}/main?sentinel_user=ann&sentinel_password=SECRET");
    for (place, url, password) in [
        (&server, &at_server, "my hunter"),
        (&server, &at_server, "hunter "),
        (&server, &at_server, "my 2 hunters"),
        (&server, &at_server, "my hunter="),
        (sentinel.server(), &at_sentinel, "my+hunter"),
    ] {
        cmd!(place.connect(), "ACL", "SETUSER", "ann", "reset", "on", "+@all", "~*", format!(">{password}"))
            .ok();
        let ended = end(at(&url.replace("SECRET", password)).arg("ls"));
        assert!(!ended.code(125).says("percent-encode").err.contains("hunter"), "{ended:?}");
        let encoded = password.replace(' ', "%20").replace('+', "%2B");
        end(at(&url.replace("SECRET", &encoded)).arg("ls")).code(0);
    }
}

#[test]
fn a_renamed_command_is_not_called_a_missing_module() {
    let server = Server::builder(ServerKind::System).config_line("rename-command SCAN other").start();
    end(lockfence([&server]).args(["ls", "--all"])).code(125).says("'SCAN'").says("renamed or disabled");
}

#[test]
fn a_server_that_closes_each_connection_gets_a_hint() {
    let server = server();
    let mut only = server.connect();
    cmd!(only, "CONFIG", "SET", "maxclients", 1).ok();
    let ended = end(lockfence([&server]).args(["ls", "--node-timeout", "1m"]));
    cmd!(only, "CONFIG", "SET", "maxclients", 100).ok();
    ended.code(119).says("maxclients");
}

#[test]
fn passwords_are_not_printed() {
    let server = Server::builder(ServerKind::System).password("hunter2").start();
    for args in [
        "ls --json",
        "info lock",
        "run -l lock true",
        "ls --nod redis://:hunter2@host",
        "ls --node redis://:hunter2@host:port",
    ] {
        let ended = end(lockfence([&server]).args(args.split(' ')));
        assert!(!ended.out.contains("hunter2") && !ended.err.contains("hunter2"), "{ended:?}");
    }
    assert!(!end(lockfence([&server]).arg("--help")).out.contains("hunter2"));
}

#[test]
fn a_command_that_cannot_run_leaves_the_lock_free() {
    let server = server();
    end(lockfence([&server]).args(["run", "-l", "lock", "no-such-command"]))
        .code(127)
        .says("no-such-command");
    end(lockfence([&server]).args(["run", "-l", "lock", "/etc/passwd"])).code(126).says("/etc/passwd");
    assert!(is_free(&server));
}

#[test]
fn help_manual_and_page_agree() {
    let page = include_str!("../../../../docs/program.md");
    let help = end(Command::new(PROGRAM).args(["help", "run"]));
    let exit_codes = help.out.split_once("Exit codes of run:\n").unwrap().1;
    assert!(page.contains(exit_codes.trim_end()), "{exit_codes}");
    let folder = tempfile::tempdir().unwrap();
    end(Command::new(PROGRAM).arg("man").arg(folder.path())).code(0);
    assert!(fs::read_to_string(folder.path().join("lockfence-run.1")).unwrap().contains("LOCKFENCE_TOKEN"));
    let script = format!("source <({PROGRAM} completions bash) && complete -p lockfence");
    end(Command::new("bash").args(["-c", &script])).code(0).prints("lockfence");
}

#[test]
fn each_manual_page_has_examples_and_exit_codes() {
    let folder = tempfile::tempdir().unwrap();
    end(Command::new(PROGRAM).arg("man").arg(folder.path())).code(0);
    let files = Vec::from_iter(fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().path()));
    assert_eq!(files.len(), 10);
    for file in files {
        let page = fs::read_to_string(&file).unwrap();
        let (codes, examples) =
            page.split_once(".SH \"EXIT STATUS\"").unwrap().1.split_once(".SH EXAMPLES").unwrap();
        let command = file.file_stem().unwrap().to_str().unwrap().replace('-', " ");
        assert!(codes.contains("125") && examples.contains(&command) && !page.contains("EXTRA"), "{page}");
    }
}

#[test]
fn a_password_with_a_line_ending_is_named_but_not_shown() {
    let server = server();
    cmd!(server.connect(), "ACL", "SETUSER", "default", "resetpass", ">tiger", ">lily\n").ok();
    let ls = |password: &str| end(lockfence([&server]).arg("ls").env("REDISCLI_AUTH", password));
    for password in ["tiger\n", "tiger\r", "\u{feff}tiger"] {
        assert!(!ls(password).code(125).says("line ending or a byte order mark").err.contains("tiger"));
    }
    assert!(!ls("wrong").code(125).err.contains("line ending"));
    ls("lily\n").code(0);
}
