//! Leases under `maxmemory`: after a crash, and on a server that evicts locks.

use crate::common::{LONG_MS, SOON, hold, stat};
use crate::recovery::{assert_stand_in, stock, wait_for_cron};
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, server_tests, wait_until};

fn acquire_many(conn: &mut Conn, locks: u32) -> Vec<Reply> {
    let request = |n| args!["LOCK.ACQUIRE", format!("lock:remind:{n}"), format!("{n:032x}"), LONG_MS];
    let batch = |first| conn.pipeline(&(first..first + 100).map(request).collect::<Vec<_>>());
    (0..locks).step_by(100).flat_map(batch).collect()
}

fn evicted(server: &Server) -> u64 {
    server.info("stats")["evicted_keys"].parse().unwrap()
}

fn cache(kind: ServerKind) -> Server {
    let server = Server::builder(kind).arg("maxmemory-policy", "allkeys-lru").start();
    server.config_set("maxmemory", &(server.used_memory() + 2_000_000).to_string());
    server
}

server_tests! {
    fn a_server_fits_into_its_memory_again_after_a_crash(kind: ServerKind) {
        for is_saved in [true, false] {
            let server = stock(kind);
            let mut conn = server.connect();
            assert!(acquire_many(&mut conn, 20_000).iter().all(|reply| !reply.is_err()));
            if is_saved {
                cmd!(conn, "SAVE").ok();
            }
            server.config_set("maxmemory", &(server.used_memory() * 10 / 9).to_string());
            cmd!(conn, "CONFIG", "REWRITE").ok();
            server.kill9();
            server.restart();
            let mut conn = server.connect();
            for _ in 0..3 {
                cmd!(conn, "SET", "key", 1).ok();
                wait_for_cron(&server);
            }
            assert_eq!(cmd!(conn, "LOCK.ACQUIRE", "lock:remind:77", "bob", LONG_MS), Reply::Nil);
        }
    }

    fn a_burst_of_locks_leaves_a_cache_usable_and_quiet(kind: ServerKind) {
        let server = cache(kind);
        let mut conn = server.connect();
        let replies = acquire_many(&mut conn, 30_000);
        replies.last().unwrap().assert_err_prefix("OOM locks take half of 'maxmemory'");
        server.config_set("maxmemory", &(server.used_memory() - 500_000).to_string());
        let evictions_in_a_second = || {
            wait_for_cron(&server);
            let before = evicted(&server);
            cmd!(conn, "SET", "hot", 1).ok();
            wait_for_cron(&server);
            (evicted(&server) - before, cmd!(conn, "EXISTS", "hot").int())
        };
        wait_until("the evictions to end", SOON, evictions_in_a_second, |seen| *seen == (0, 1));
        server.config_set("maxmemory", "100mb");
        hold(&mut conn, "new", "bob");
        assert!(cmd!(conn, "LOCK.ACQUIRE", "lock:remind:0", "bob", LONG_MS).is_nil());
    }

    fn expired_locks_make_room_for_new_ones(kind: ServerKind) {
        let server = cache(kind);
        let mut conn = server.connect();
        for round in 0..8 {
            let request = |n| args!["LOCK.ACQUIRE", format!("lock:remind:{round}:{n}"), "ann", 1];
            conn.pipeline(&(0..2000).map(request).collect::<Vec<_>>());
            wait_until("a grant", SOON, || conn.cmd(request(0)), |reply| !reply.is_err());
            wait_for_cron(&server);
        }
        assert!(evicted(&server) > 0);
    }

    fn a_replica_gets_the_stand_ins_of_as_many_locks_as_a_cache_grants(kind: ServerKind) {
        let server = cache(kind);
        let mut conn = server.connect();
        let granted = acquire_many(&mut conn, 10_000).iter().filter(|reply| !reply.is_err()).count() as u64;
        server.config_set("repl-backlog-size", "16kb");
        server.config_set("maxmemory", &(server.used_memory() + 2_500_000).to_string());
        let replica = Server::start(kind);
        replica.replicate_from(&server);
        replica.wait_in_sync(&server);
        server.config_set("lockfence.replica-wait-ms", "600000");
        server.config_set("maxmemory-policy", "allkeys-random");
        let value = "v".repeat(5000);
        (0..300).for_each(|n| _ = cmd!(conn, "SET", n, &value));
        server.config_set("maxmemory", &(server.used_memory() - 500_000).to_string());
        wait_until("evictions", SOON, || evicted(&server), |keys| *keys > 100);
        wait_until("the stand-ins", SOON, || stat(&replica, "held_locks"), |held| *held == granted);
    }

    /// Its replicas have deleted the lock too, and one of them may be promoted.
    fn a_full_cache_still_stores_the_stand_ins_of_a_few_locks(kind: ServerKind) {
        let server = cache(kind);
        server.config_set("maxmemory-policy", "allkeys-random");
        let mut conn = server.connect();
        hold(&mut conn, "lock", "ann");
        let value = "v".repeat(20_000);
        let fill = |n| {
            cmd!(conn, "SET", n, &value).ok();
            cmd!(conn, "EXISTS", "lock").int() == 0
        };
        assert!((0..100_000).any(fill), "the lock was never evicted");
        wait_until("the stand-in", SOON, || stat(&server, "held_locks"), |held| *held == 1);
        assert_stand_in(&mut conn, "lock");
    }
}
