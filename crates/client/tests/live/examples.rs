//! Runs the examples on real servers and compares their output.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Output};

use lockfence_testkit::{Server, ServerKind, cmd, module, redis_cli, server_tests};

/// Cargo puts the examples beside the folder of this test program.
fn example(name: &str) -> PathBuf {
    let this = std::env::current_exe().unwrap();
    let path = this.parent().and_then(|deps| deps.parent()).unwrap().join("examples").join(name);
    assert!(path.is_file(), "{} is not built: cargo build -p lockfence-client --examples", path.display());
    path
}

fn url(server: &Server) -> String {
    server.url().to_string()
}

/// Runs the example, asserts that it succeeds, and returns the lines that it printed.
fn lines(name: &str, args: &[String]) -> Vec<String> {
    let Output { status, stdout, stderr } = Command::new(example(name)).args(args).output().unwrap();
    let printed = String::from_utf8_lossy(&stdout).into_owned();
    assert!(status.success(), "{name}: {printed}\n{}", String::from_utf8_lossy(&stderr));
    printed.lines().map(str::to_owned).collect()
}

server_tests! {
    fn single(kind: ServerKind) {
        let server = Server::start(kind);
        let lines = lines("single", &[url(&server)]);
        assert!(lines[0].starts_with("held, token "), "{lines:?}");
        assert_eq!(
            lines[1..],
            ["a second try: held by single", "released: Ended", "done under the lock: true"]
        );
    }

    fn quorum_with_one_server_down(kind: ServerKind) {
        let servers: Vec<Server> = (0..3).map(|_| Server::start(kind)).collect();
        let urls: Vec<String> = servers.iter().map(url).collect();
        servers[2].kill9();
        assert_eq!(lines("quorum", &urls), ["held, token above the last: true"; 3]);
    }

    /// As `make run-quorum` runs it.
    fn quorum_tour(kind: ServerKind) {
        let folder = tempfile::tempdir().unwrap();
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/run-quorum"));
        script.arg(example("quorum_tour")).env("TMPDIR", folder.path()).env("LOCKFENCE_MODULE", module());
        let output = script.env("REDIS_SERVER", kind.path().unwrap()).env("REDIS_CLI", redis_cli().unwrap()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
        let after = |start: &str| Vec::from_iter(printed.lines().filter_map(|line| line.strip_prefix(start)));
        let token = |name: &str| after(&format!("{name}: token "))[0].parse::<u64>().unwrap();
        assert!(token("alice") < token("bob"), "{printed}");
        assert_eq!([after("alice: still holds the lock: "), after("bob: the stock is ")], [["true"], ["250"]]);
        assert_eq!([after("kill -9 ").len(), after(r#"bob: the lock "lock:stock" is held by alice"#).len()], [1, 1], "{printed}");
        assert!(after("alice: rejected: ")[0].contains("FENCED"), "{printed}");
        assert_eq!(folder.path().read_dir().unwrap().count(), 0, "the servers have ended, and their folder is gone");
    }

    fn fenced_write(kind: ServerKind) {
        let servers: Vec<Server> = (0..4).map(|_| Server::start(kind)).collect();
        let urls: Vec<String> = servers.iter().map(url).collect();
        let expected = [
            "alice wrote 100",
            "bob wrote 250; his token is higher: true",
            "alice is fenced; her write changed nothing",
            "balance 300",
        ];
        assert_eq!(lines("fenced_write", &urls), expected);
    }

    fn leader_election(kind: ServerKind) {
        let server = Server::start(kind);
        let lines = lines("leader_election", &["anna".to_owned(), "2".to_owned(), url(&server)]);
        let terms: Vec<u64> = lines.iter().filter_map(|line| line.strip_prefix("anna leads, term ")?.parse().ok()).collect();
        assert!(matches!(terms[..], [first, second] if first < second), "{lines:?}");
        assert_eq!(lines[1], "anna steps down");
        assert_eq!(lines[3], "anna steps down");
        assert_eq!(lines.len(), 4);
    }

    fn a_candidate_sees_who_leads(kind: ServerKind) {
        let server = Server::start(kind);
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock:{report}:leader", "bob/1", 600_000).token();
        let args = ["anna".to_owned(), "1".to_owned(), url(&server)];
        let candidate = std::thread::spawn(move || lines("leader_election", &args));
        server.wait_blocked_clients(1);
        cmd!(server.connect(), "LOCK.RELEASE", "lock:{report}:leader", "bob/1").int();
        assert_eq!(candidate.join().unwrap()[0], "anna follows bob");
    }

    fn sql(kind: ServerKind) {
        let server = Server::start(kind);
        assert_eq!(lines("sql", &[url(&server)]), ["bob: balance 130", "alice is fenced", "bob: balance 160"]);
    }

    fn worker_pool(kind: ServerKind) {
        let server = Server::start(kind);
        let lines = lines("worker_pool", &[url(&server)]);
        assert_eq!(lines.last().unwrap(), "8 jobs done, at most 3 at once");
        let tokens: BTreeSet<&str> =
            lines.iter().filter_map(|line| line.split_once("under token ").map(|(_, token)| token)).collect();
        assert_eq!(tokens.len(), 8, "{lines:?}");
    }
}
