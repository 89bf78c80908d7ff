//! Leases that expire, idle records, the quarantine after a start, changes of the wall clock.

use std::time::{Duration, Instant};

use crate::clock::{Shifted, server_wall_us};
use crate::common::{
    LONG_MS, SOON, acquire, asking, assert_same_data, crash, hold, ms, number, owner, pair, release, stat,
    use_once, wait_free, with_aof,
};
use lockfence_testkit::{Conn, Server, ServerBuilder, ServerKind, args, cmd, send, server_tests, wait_until};

const HOUR: i64 = 3600;

fn dbsize(conn: &mut Conn) -> i64 {
    cmd!(conn, "DBSIZE").int()
}

server_tests! {
    /// Without any command. The median counts: a busy machine may stall once.
    fn an_expired_lock_goes_to_the_next_client_in_time(kind: ServerKind) {
        const TTL_MS: u64 = 120;
        let server = Server::start(kind);
        let mut conn = server.connect();
        let mut late: Vec<u64> = (0..15)
            .map(|round| {
                let before = Instant::now();
                acquire(&mut conn, round, "me", TTL_MS);
                let granted = Instant::now();
                cmd!(conn, "LOCK.ACQUIRE", round, "next", LONG_MS, "WAIT", 0).token();
                assert!(ms(before.elapsed()) + 1 >= TTL_MS, "handed over while the lease lived");
                ms(granted.elapsed()).saturating_sub(TTL_MS)
            })
            .collect();
        late.sort_unstable();
        assert!(late[late.len() / 2] <= 250, "hand-overs came so many ms late: {late:?}");
    }

    fn many_leases_can_expire_at_once(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let mut waiting: Vec<Conn> = (0..300)
            .map(|n| {
                hold(&mut conn, n, "me");
                let mut client = server.connect();
                send!(client, "LOCK.ACQUIRE", n, "next", LONG_MS, "WAIT", 0);
                client
            })
            .collect();
        server.wait_blocked_clients(300);
        conn.pipeline(&(0..300).map(|n| args!["LOCK.EXTEND", n, "me", 100]).collect::<Vec<_>>());
        waiting.iter_mut().for_each(|client| { client.recv(SOON).token(); });
        assert_eq!(stat(&server, "handovers_total"), 300);
    }

    /// Locks that are used once leave nothing behind, on the primary, the replica and in the AOF.
    #[ignore = "long: make test-all"]
    fn idle_records_are_dropped(kind: ServerKind) {
        const NAMES: usize = 50_000;
        let small = |builder: ServerBuilder| builder.arg("repl-backlog-size", "1mb").arg("lockfence.idle-ttl-ms", 100);
        let shifted = Shifted::start(small(with_aof(kind).arg("appendfsync", "no")));
        shifted.step(60); // past the restart floor: a record above it is not dropped
        let server = &shifted.server;
        let replica = small(Server::builder(kind)).start();
        replica.replicate_from(server);
        replica.wait_in_sync(server);
        let mut conn = server.connect();
        let mut use_names = |names: std::ops::Range<usize>| {
            for first in names.step_by(1000) {
                let take = |n: usize| args!["LOCK.ACQUIRE", format!("order:{n}"), "me", if n.is_multiple_of(2) { 2000 } else { 20 }];
                let give = |n: usize| args!["LOCK.RELEASE", format!("order:{n}"), "me"];
                let commands: Vec<_> = (first..first + 1000).flat_map(|n| [take(n), give(n)]).collect();
                conn.pipeline(&commands).iter().for_each(|reply| { reply.int(); });
            }
            wait_until("all records to go", SOON * 2, || dbsize(&mut conn), |size| *size == 0);
        };
        use_names(0..10_000);
        let before = [server.used_memory(), replica.used_memory()];
        use_names(10_000..NAMES);
        assert_eq!(stat(server, "idle_records_dropped_total"), NAMES as u64);
        assert_same_data(server, &replica);
        for (server, before) in [server, &replica].into_iter().zip(before) {
            // A record takes 100 bytes. The server's own buffers and tables shrink later.
            let back = |used: &u64| *used < before + 3_000_000;
            let what = format!("the memory to come back to {before}");
            wait_until(&what, SOON * 2, || server.used_memory(), back);
        }
        assert_eq!(dbsize(&mut crash(server)), 0);
    }

    fn a_record_in_use_is_not_dropped(kind: ServerKind) {
        let shifted = Shifted::start(Server::builder(kind).arg("lockfence.idle-ttl-ms", 1500));
        shifted.step(60);
        let mut conn = shifted.server.connect();
        let (began, mut rounds) = (Instant::now(), 0);
        while began.elapsed() < Duration::from_millis(2000) {
            use_once(&mut conn, "lock");
            rounds += 1;
        }
        assert_eq!(number(&mut conn, "lock", "grants"), rounds, "the same record all the time");
        wait_until("its end", SOON, || dbsize(&mut conn), |size| *size == 0);
    }

    /// Whether its database was swapped, or it was loaded from the AOF or an RDB file. Each was renamed, too.
    fn an_idle_record_is_dropped_wherever_it_came_from(kind: ServerKind) {
        let shifted = Shifted::start(with_aof(kind).arg("lockfence.idle-ttl-ms", 1500));
        let changes: [fn(&Shifted, i64); 3] = [
            |shifted, _| cmd!(shifted.server.connect(), "SWAPDB", 0, 1).ok(),
            |shifted, seconds| drop(shifted.crash_at(seconds)),
            |shifted, _| cmd!(shifted.server.connect(), "DEBUG", "RELOAD").ok(),
        ];
        for (change, seconds) in changes.into_iter().zip([60, 120, 180]) {
            shifted.step(seconds); // past the restart floor
            let mut conn = shifted.server.connect();
            hold(&mut conn, "old name", "me");
            cmd!(conn, "RENAME", "old name", "lock").ok();
            acquire(&mut conn, "lock", "me", 20);
            change(&shifted, seconds);
            let left = || shifted.server.info("keyspace").len();
            wait_until("its end", SOON, left, |left| *left == 0);
        }
    }

    fn an_idle_record_that_was_restored_is_dropped_without_any_command(kind: ServerKind) {
        let other = Server::start(kind);
        let mut conn = other.connect();
        use_once(&mut conn, "lock");
        let shifted = Shifted::start(Server::builder(kind).arg("lockfence.idle-ttl-ms", 100));
        shifted.step(60); // past the restart floor
        cmd!(shifted.server.connect(), "RESTORE", "lock", 0, cmd!(conn, "DUMP", "lock").bytes()).ok();
        wait_until("its end", SOON, || shifted.server.info("keyspace").len(), |left| *left == 0);
    }

    /// The server may not know all leases. Known holders keep their locks.
    fn the_quarantine_after_a_start_delays_grants(kind: ServerKind) {
        let server = with_aof(kind).arg("lockfence.quarantine-ms", 0).start();
        let token = hold(&mut server.connect(), "held", "me");
        let start_with_quarantine = |ms: &str| {
            server.config_set("lockfence.quarantine-ms", ms);
            cmd!(server.connect(), "CONFIG", "REWRITE").ok();
            let conn = crash(&server);
            (conn, ["free", "held"].map(|lock| asking(&server, lock, "next", "WAIT 0")))
        };
        let (mut conn, _waiting) = start_with_quarantine("600000");
        assert!(stat(&server, "quarantine_left_ms") > 0 && stat(&server, "waiters") == 2);
        server.config_set("lockfence.quarantine-ms", "0"); // only for the next start
        cmd!(conn, "LOCK.ACQUIRE", "other", "x", LONG_MS).assert_err_prefix("QUARANTINE ");
        cmd!(conn, "LOCK.ACQUIRE", "other", "x", LONG_MS, "WAIT", 30).assert_err_prefix("QUARANTINE ");
        assert_eq!(hold(&mut conn, "held", "me"), token);
        cmd!(conn, "FENCE.WRITE", "held", token, "data", "x").ok();
        assert_eq!(cmd!(conn, "FENCE.ADVANCE", "fence", 5).int(), 5);

        let began = Instant::now();
        let (mut conn, waiting) = start_with_quarantine("1500");
        release(&mut conn, "held", "me");
        for mut client in waiting.into_iter().rev() {
            client.recv(SOON).token();
            assert!(began.elapsed() >= Duration::from_millis(1500), "granted after {:?}", began.elapsed());
        }
    }

    fn a_promotion_begins_the_quarantine(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let token = hold(&mut primary.connect(), "held", "me");
        replica.wait_in_sync(&primary);
        replica.config_set("lockfence.quarantine-ms", "60000");
        replica.promote();
        let mut conn = replica.connect();
        cmd!(conn, "LOCK.ACQUIRE", "free", "x", LONG_MS).assert_err_prefix("QUARANTINE ");
        assert_eq!(hold(&mut conn, "held", "me"), token);
    }

    fn changes_of_the_clock_affect_neither_leases_nor_waits(kind: ServerKind) {
        let shifted = Shifted::start(Server::builder(kind));
        let server = &shifted.server;
        let mut conn = server.connect();
        hold(&mut conn, "held", "me");
        let began = Instant::now();
        acquire(&mut conn, "brief", "me", 4000);
        let mut next = asking(server, "brief", "next", "WAIT 0");
        let mut timed = asking(server, "held", "timed", "WAIT 4000");
        let before = server_wall_us(&mut conn);
        shifted.step(HOUR);
        assert!(acquire(&mut conn, "other", "me", 100) > before + 3_500_000_000, "the module has the server's clock");
        next.assert_silent(300);
        // The server's own timers are now two hours late.
        shifted.step(-HOUR);
        assert!(next.recv(SOON).token() > 0 && began.elapsed() >= Duration::from_millis(3900));
        timed.recv(SOON).nil();
        assert!(began.elapsed() < Duration::from_secs(12), "late: {:?}", began.elapsed());
        let left = number(&mut conn, "held", "ttl-ms");
        assert!((LONG_MS - 60_000..=LONG_MS).contains(&left), "{left} ms left of ten minutes");
    }

    fn a_restart_at_another_time_neither_prolongs_nor_revives_leases(kind: ServerKind) {
        let shifted = Shifted::start(with_aof(kind));
        let mut conn = shifted.server.connect();
        acquire(&mut conn, "over", "me", 50);
        wait_free(&mut conn, "over");
        hold(&mut conn, "held", "me");
        cmd!(conn, "BGREWRITEAOF").no_err();
        let saving = || shifted.server.info("persistence")["aof_rewrite_in_progress"].clone();
        wait_until("the AOF to be rewritten", SOON, saving, |saving| saving == "0");
        let mut conn = shifted.crash_at(-HOUR);
        assert_eq!((owner(&mut conn, "held").as_deref(), owner(&mut conn, "over")), (Some("me"), None));
        assert!(number(&mut conn, "held", "ttl-ms") <= LONG_MS);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "over", "me", LONG_MS).int(), 0);
        let mut conn = shifted.crash_at(HOUR);
        assert_eq!(owner(&mut conn, "held"), None, "its end has passed");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "held", "me", LONG_MS).int(), 0);
    }
}
