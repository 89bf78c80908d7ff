//! The lease of a finished job, which stays for its minimum hold time.

use lockfence_testkit::{Conn, Server, ServerKind, cmd, server_tests};

use crate::common::{LONG_MS, crash, hold, owner, release, stat, wait_free};
use crate::hot_locks::hottest;
use crate::recovery::stock;

fn finish(conn: &mut Conn, lock: &str, ttl_ms: u64) -> i64 {
    cmd!(conn, "LOCK.EXTEND", lock, "cron/1", ttl_ms, "OWNER", "finished:cron/1").int()
}

server_tests! {
    fn the_mark_is_no_grant(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        cmd!(conn, "LOCK.ACQUIRE", "job", "cron/1", 600_000).token();
        assert_eq!(finish(&mut conn, "job", 600_000), 1);
        assert_eq!(cmd!(conn, "LOCK.INFO", "job").field("grants").int(), 1);
    }

    /// A lock without grants accepts no token once it is free.
    fn a_new_token_is_a_grant_even_with_the_mark(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "job", "finished:cron/1");
        release(&mut conn, "job", "finished:cron/1");
        assert_eq!(cmd!(conn, "FENCE.CHECK", "job", token).token(), token);
        assert_eq!(cmd!(conn, "LOCK.INFO", "job").field("grants").int(), 1);
    }

    fn its_end_is_no_expiry(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for lock in ["granted again", "deleted"] {
            hold(&mut conn, lock, "cron/1");
            assert_eq!(finish(&mut conn, lock, 1), 1);
            wait_free(&mut conn, lock);
        }
        hold(&mut conn, "granted again", "cron/1");
        cmd!(conn, "DEL", "deleted").int();
        assert_eq!(["expired_total", "hold_ms_count"].map(|name| stat(&server, name)), [0, 2]);
        assert!(cmd!(conn, "LOCK.LOG").items().is_empty());

        finish(&mut conn, "granted again", LONG_MS);
        cmd!(conn, "LOCK.BREAK", "granted again").int();
        assert_eq!(cmd!(conn, "LOCK.LOG").items()[0].field("event").text(), "broken");
    }

    fn it_is_no_hung_holder(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "job", "cron/1");
        cmd!(conn, "LOCK.ACQUIRE", "job", "other", LONG_MS).nil();
        assert_eq!(hottest(&mut conn).field("holder").text(), "cron");
        finish(&mut conn, "job", LONG_MS);
        cmd!(conn, "LOCK.ACQUIRE", "job", "other", LONG_MS).nil();
        let entry = hottest(&mut conn);
        entry.field("holder").nil();
        assert_eq!(["refusals", "held-ms"].map(|name| entry.field(name).int()), [2, 0]);
    }

    fn its_stand_in_keeps_the_mark(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        hold(&mut conn, "saved", "cron/1");
        cmd!(conn, "SAVE").ok();
        for lock in ["unsaved", "late"] {
            hold(&mut conn, lock, "cron/1");
        }
        assert_eq!(["saved", "unsaved"].map(|lock| finish(&mut conn, lock, LONG_MS)), [1, 1]);
        assert_eq!(finish(&mut crash(&server), "late", LONG_MS), 0);
        let mut conn = crash(&server);
        for lock in ["saved", "unsaved", "late"] {
            let holder = owner(&mut conn, lock);
            assert!(holder.as_ref().is_some_and(|name| name.starts_with("finished:stand-in/")), "{lock}: {holder:?}");
            cmd!(conn, "LOCK.ACQUIRE", lock, "next", LONG_MS).nil();
            // The owner still decides when the lease ends.
            assert_eq!(cmd!(conn, "LOCK.EXTEND", lock, "finished:cron/1", 1).int(), 0);
            wait_free(&mut conn, lock);
            hold(&mut conn, lock, "next");
            release(&mut conn, lock, "next");
        }
        assert_eq!(stat(&server, "expired_total"), 0);
    }
}
