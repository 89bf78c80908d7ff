//! The programs of docs/clients, for languages without a library of lockfence: each takes a lock twice, and is fenced with
//! its first token.
//!
//! `scripts/clients` installs what they need.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use lockfence_testkit::{Server, ServerKind, client_library, server_tests};

server_tests! {
    #[ignore = "long: make test-all"]
    fn go_redis(kind: ServerKind) {
        let folder = client_library("go");
        fs::copy(program("go_redis.go"), folder.join("main.go")).unwrap();
        let mut command = Command::new("go");
        command.args(["run", "."]).current_dir(folder);
        alice_is_fenced(kind, command);
    }

    #[ignore = "long: make test-all"]
    fn jedis(kind: ServerKind) {
        let folder = client_library("java");
        let mut command = Command::new("java");
        command.arg("-cp").arg(folder.join("lib/*")).arg(program("LockfenceJedis.java"));
        alice_is_fenced(kind, command);
    }
}

fn alice_is_fenced(kind: ServerKind, mut command: Command) {
    let server = Server::start(kind);
    let output = command.env("REDIS_PORT", server.port().to_string()).output().expect("it runs");
    let (printed, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{printed}\n{errors}");
    let said = |who: &str| {
        let line = printed.lines().find_map(|line| line.strip_prefix(who)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("nothing of {who} in {printed}\n{errors}")).to_ascii_lowercase()
    };
    let token = |who: &str| said(who).parse::<u64>().expect("a token");
    assert!(token("alice") < token("bob"), "{printed}");
    assert_eq!(said("fenced"), "true", "{printed}");
    assert_eq!(said("balance"), "250", "{printed}");
}

fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/clients").join(name)
}
