//! In the AOF and the replication stream of 7f1f49c, EXPIRE, RENAME and MOVE do not break a lock.

use std::fs::OpenOptions;
use std::io::Write;

use crate::common::{SOON, aof_tail, crash, hold, owner, pair, with_aof, words};
use lockfence_testkit::{Conn, Server, ServerKind, args, cmd, encode, server_tests, wait_until};

/// Takes three locks. Returns what 7f1f49c writes next: its floor, and a command for each lock.
fn history(conn: &mut Conn) -> [Vec<Vec<u8>>; 4] {
    for lock in ["expiring", "old name", "moved"] {
        hold(conn, lock, "alice");
    }
    [
        args!["LF.LOG", "expiring", b"\x01\x07\x01\x01"],
        words("MOVE moved 1"),
        words("PEXPIREAT expiring 1000"),
        args!["RENAME", "old name", "renamed"],
    ]
}

#[track_caller]
fn assert_all_held(server: &Server) {
    let mut conn = server.connect();
    // The exception that docs/internals/formats.md names.
    if !server.kind().is_valkey() {
        assert_eq!(owner(&mut conn, "expiring").as_deref(), Some("alice"));
    }
    assert_eq!(owner(&mut conn, "renamed").as_deref(), Some("alice"));
    cmd!(conn, "SELECT", 1).ok();
    assert_eq!(owner(&mut conn, "moved").as_deref(), Some("alice"));
}

server_tests! {
    fn each_part_of_an_aof_is_read_by_the_rules_of_its_release(kind: ServerKind) {
        let server = with_aof(kind).start();
        let history = history(&mut server.connect());
        server.kill9();
        let mut aof = OpenOptions::new().append(true).open(aof_tail(&server)).unwrap();
        history.iter().for_each(|command| aof.write_all(&encode(command)).unwrap());
        server.restart();
        assert_all_held(&server);

        let end = encode(&args!["LF.LOG", "lockfence", b"\x01"]);
        let has_end = |aof: &Vec<u8>| aof.windows(end.len()).any(|part| part == end);
        wait_until("the end of the old part", SOON, || std::fs::read(aof_tail(&server)).unwrap(), has_end);
        let mut conn = server.connect();
        hold(&mut conn, "new", "bob");
        conn.pipeline(&[words("EXPIRE new 600"), words("RENAME new broken")]);
        let mut conn = crash(&server);
        assert_all_held(&server);
        assert_eq!(owner(&mut conn, "broken"), None);
        assert!(cmd!(conn, "TTL", "broken").int() > 0);
    }

    fn a_replica_follows_the_rules_of_its_primary_until_it_is_promoted(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        for command in history(&mut conn) {
            conn.cmd([words("DEBUG REPLICATE"), command].concat()).ok();
        }
        replica.wait_in_sync(&primary);
        replica.promote();
        assert_all_held(&replica);
        let mut conn = replica.connect();
        cmd!(conn, "RENAME", "renamed", "broken").ok();
        assert_eq!(owner(&mut conn, "broken"), None);
    }
}
