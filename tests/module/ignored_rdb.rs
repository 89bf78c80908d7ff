//! A server whose AOF is switched on in its configuration must not start empty beside an RDB file that has keys.

use std::fs;

use crate::common::use_once;
use lockfence_testkit::{Server, ServerKind, cmd, server_tests};

/// Stops the server, and appends a line to its configuration.
fn configure(server: &Server, line: &str) {
    if server.is_alive() {
        server.shutdown_saving();
    }
    let file = server.dir().join("redis.conf");
    fs::write(&file, format!("{}{line}\n", fs::read_to_string(&file).unwrap())).unwrap();
}

server_tests! {
    fn the_start_is_refused_and_the_keys_survive(kind: ServerKind) {
        for db in [0, 20, 99] {
            let server = Server::builder(kind).arg("databases", 100).start();
            server.cli(&["-n", &db.to_string(), "SET", "key", "value"]);
            configure(&server, "appendonly yes");
            for _ in 0..2 {
                let failure = server.try_restart().expect_err("it would start empty");
                assert!(failure.log.contains("would ignore the keys in dump.rdb"), "{failure}");
            }
            configure(&server, "appendonly no");
            server.restart();
            assert_eq!(server.cli(&["-n", &db.to_string(), "GET", "key"]).trim(), "value");
        }
    }

    fn moving_the_file_away_starts_empty(kind: ServerKind) {
        let server = Server::start(kind);
        cmd!(server.connect(), "SET", "key", "value").ok();
        configure(&server, "appendonly yes");
        fs::rename(server.dir().join("dump.rdb"), server.dir().join("old.rdb")).unwrap();
        server.restart();
        assert_eq!(cmd!(server.connect(), "DBSIZE").int(), 0);
    }

    fn an_rdb_file_without_keys_or_beside_an_aof_is_no_obstacle(kind: ServerKind) {
        let server = Server::start(kind);
        use_once(&mut server.connect(), "lock");
        cmd!(server.connect(), "FLUSHALL").ok();
        configure(&server, "appendonly yes");
        server.restart();
        cmd!(server.connect(), "SET", "key", "value").ok();
        server.shutdown_saving();
        server.restart();
        assert_eq!(cmd!(server.connect(), "GET", "key").text(), "value");
    }
}
