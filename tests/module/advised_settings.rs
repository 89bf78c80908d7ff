//! Follows "Turn the AOF on" of docs/install.md, and the lines of redis.conf.example, on servers that have data.

use std::fs;
use std::thread;

use lockfence_testkit::{Conn, Server, ServerKind, cmd, server_tests, wait_until};

use crate::backups::replace_files;
use crate::common::replicas::{FOREVER_MS, Group};
use crate::common::{SOON, crash, hold, release};
use crate::operations::{run, scripts};
use crate::readme::{blocks, run_python};

const EXAMPLE: &str = include_str!("../../redis.conf.example");
const KEYS: i64 = 100;

server_tests! {
    fn a_crash_right_after_the_steps_loses_nothing(kind: ServerKind) {
        let server = with_data(kind);
        server.config_set("rdb-key-save-delay", "5000");
        cmd!(server.connect(), "BGSAVE").no_err(); // the AOF must wait for its turn
        turn_aof_on(&server);
        assert_has_data(&mut crash(&server));
        let settings = fs::read_to_string(server.dir().join("redis.conf")).unwrap();
        assert!(settings.contains("\nappendfsync always\n"), "{settings}");
    }

    fn an_aof_that_cannot_be_written_is_not_saved_as_a_setting(kind: ServerKind) {
        let server = with_data(kind);
        // The finished file cannot get its name while a folder has that name.
        let obstacle = server.dir().join("appendonlydir/appendonly.aof.1.base.rdb");
        fs::create_dir_all(&obstacle).unwrap();
        server.config_set("rdb-key-save-delay", "10000"); // after three quick failures, the server would rest for a minute
        thread::scope(|scope| {
            let steps = scope.spawn(|| turn_aof_on(&server));
            wait_until("a failed rewrite", SOON, || server.log(), |log| log.contains("Error trying to rename"));
            let has_ended = steps.is_finished();
            fs::remove_dir(&obstacle).unwrap();
            assert!(!has_ended);
        });
        assert_has_data(&mut crash(&server));
    }

    fn replicas_and_their_primary_get_an_aof_while_a_lock_is_held(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        fill(&group.primary);
        let servers = || group.replicas.iter().chain([&group.primary]);
        servers().for_each(turn_aof_on);
        servers().for_each(Server::kill9);
        for server in servers() {
            server.restart();
            assert_eq!(cmd!(server.connect(), "DBSIZE").int(), KEYS + 1);
            server.kill9();
        }
    }

    fn the_examples_lines_for_an_aof_are_safe_after_config_set(kind: ServerKind) {
        let server = with_data(kind);
        let [steps] = scripts("Turn the AOF on");
        assert!(steps.contains(&aof_lines().join(" ")));
        run(&steps.replace("redis-cli -e CONFIG REWRITE", ""), &server, &server);
        add_to_settings(&server, &aof_lines());
        assert_has_data(&mut crash(&server));
    }

    fn a_server_that_has_restarted_empty_gets_its_data_back(kind: ServerKind) {
        let server = with_data(kind);
        add_to_settings(&server, &aof_lines());
        // The module needs CONFIG to refuse such a start.
        let settings = server.dir().join("redis.conf");
        let usual = fs::read_to_string(&settings).unwrap();
        fs::write(&settings, format!("{usual}\nrename-command CONFIG \"\"\n")).unwrap();
        server.restart();
        fs::write(&settings, usual).unwrap();
        assert_eq!(cmd!(server.connect(), "DBSIZE").int(), 0);
        let copy = server.dir().join("copy.rdb");
        fs::copy(server.dir().join("dump.rdb"), &copy).unwrap();
        server.shutdown_clean();
        replace_files(&server, &copy);
        server.restart();
        assert_has_data(&mut server.connect());
    }

    fn the_examples_users_keep_the_data(kind: ServerKind) {
        let server = with_users(kind);
        assert_has_data(&mut server.connect_as("admin", "change-me-too"));
        cmd!(server.connect(), "DBSIZE").assert_err_prefix("NOAUTH ");
    }

    #[ignore = "long: make test-all"]
    fn the_examples_worker_runs_the_readmes_program(kind: ServerKind) {
        let server = with_users(kind);
        let login = format!("{}, username='worker', password='change-me'", server.port());
        run_python(&blocks(include_str!("../../README.md"), "python").concat().replace("7379", &login));
        assert_eq!(cmd!(server.connect_as("worker", "change-me"), "GET", "{acct:42}:balance").text(), "150");
    }
}

/// A server that saves only RDB files, as by default.
fn with_data(kind: ServerKind) -> Server {
    let server = Server::builder(kind).arg("save", "3600 1").start();
    fill(&server);
    server
}

fn fill(server: &Server) {
    let mut conn = server.connect();
    let token = hold(&mut conn, "lock", "me/1");
    for key in 0..KEYS {
        cmd!(conn, "FENCE.WRITE", "lock", token, key, "kept").ok();
    }
}

fn assert_has_data(conn: &mut Conn) {
    assert_eq!(cmd!(conn, "DBSIZE").int(), KEYS + 1);
    release(conn, "lock", "me/1");
}

/// A server with data that has got an AOF, and then the example's users.
fn with_users(kind: ServerKind) -> Server {
    let server = with_data(kind);
    turn_aof_on(&server);
    add_to_settings(&server, &commented_users());
    server.restart();
    let loading = || cmd!(server.connect_as("admin", "change-me-too"), "DBSIZE");
    wait_until("the data", SOON, loading, |reply| !reply.is_err());
    server
}

fn turn_aof_on(server: &Server) {
    let [steps] = scripts("Turn the AOF on");
    // The block waits without a limit, and a test must not.
    let limit = "sleep() { [ $SECONDS -lt 120 ] && command sleep 0.05; }";
    run(&format!("{limit}\n{steps}"), server, server);
}

fn aof_lines() -> Vec<&'static str> {
    let lines: Vec<_> =
        EXAMPLE.lines().filter(|line| !line.starts_with('#') && line.contains("append")).collect();
    assert_eq!(lines.len(), 3);
    lines
}

fn commented_users() -> Vec<&'static str> {
    let comments = EXAMPLE.lines().filter_map(|line| line.strip_prefix("# "));
    let lines: Vec<_> = comments.filter(|line| line.starts_with("user ")).collect();
    assert_eq!(lines.len(), 3);
    lines
}

/// Adds lines to redis.conf, and removes the line of the default user, as the example says.
fn add_to_settings(server: &Server, lines: &[&str]) {
    let path = server.dir().join("redis.conf");
    let old = fs::read_to_string(&path).unwrap();
    let kept: Vec<_> = old.lines().filter(|line| !line.starts_with("user default ")).collect();
    fs::write(path, [&kept, lines].concat().join("\n") + "\n").unwrap();
}
