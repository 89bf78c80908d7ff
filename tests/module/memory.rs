//! Memory: the size of a lock, lazy freeing, defragmentation, eviction of clients.

use std::time::Duration;

use crate::common::{LONG_MS, SOON, hold, number, release, stat, waiter};
use lockfence_testkit::{
    Conn, Received, Server, ServerKind, args, cmd, on_servers_with, send, server_tests, wait_for, wait_until,
};

const MANY: usize = 50_000;

/// Sends many commands in pipelines. All must succeed.
fn in_lots(conn: &mut Conn, count: usize, command: impl Fn(usize) -> Vec<Vec<u8>>) {
    for start in (0..count).step_by(1000) {
        let lot: Vec<_> = (start..count.min(start + 1000)).map(&command).collect();
        conn.pipeline(&lot).into_iter().for_each(|reply| drop(reply.no_err()));
    }
}

/// An owner that a record keeps in memory of its own.
fn long_owner(index: usize) -> String {
    format!("a thread of worker {index} on a machine far away")
}

/// By how many bytes the server's memory grows with each of many keys.
fn bytes_each(kind: ServerKind, lease_file: &str, command: impl Fn(usize) -> Vec<Vec<u8>>) -> u64 {
    let server = Server::builder(kind).module_args(["lease-file", lease_file]).start();
    let settled = || {
        let mut last = 0;
        wait_for("used_memory to settle", SOON, || {
            std::thread::sleep(Duration::from_millis(150)); // the server's own work is done ten times a second
            let now = server.used_memory();
            if now.abs_diff(std::mem::replace(&mut last, now)) < 4096 { Ok(now) } else { Err(now) }
        })
    };
    let before = settled();
    in_lots(&mut server.connect(), MANY, command);
    (settled() - before) / MANY as u64
}

server_tests! {
    fn a_deleted_lock_keeps_no_memory_for_its_long_name(kind: ServerKind) {
        let (server, name) = (Server::start(kind), "x".repeat(10_000_000));
        let before = server.used_memory();
        for delete in [args!["DEL", name], args!["FLUSHDB"]] {
            hold(&mut server.connect(), &name, "me");
            server.connect().cmd(delete).no_err();
            wait_until("the memory", SOON, || server.used_memory(), |used| *used < before + 5_000_000);
        }
    }

    #[ignore = "long: make test-all"]
    fn a_held_lock_takes_at_most_half_more_memory_than_a_plain_key(kind: ServerKind) {
        let name = |index: usize| format!("lock:{{order:{index:010}}}");
        for owner in [
            |index: usize| format!("9f3c51d0a72b71e88c04d1f6{index:08x}"),
            |index: usize| format!("c56a4180-65aa-42ec-a945-5fd2{index:08x}"),
        ] {
            let plain = bytes_each(kind, "no", |index| args!["SET", name(index), owner(index), "NX", "PX", LONG_MS]);
            let held = bytes_each(kind, "no", |index| args!["LOCK.ACQUIRE", name(index), owner(index), LONG_MS]);
            assert!(2 * held <= 3 * plain, "{held} bytes for a lock, {plain} for a plain key");
        }
    }

    fn the_lease_file_adds_at_most_70_bytes_to_a_held_lock(kind: ServerKind) {
        let [without, with] = ["no", "yes"]
            .map(|setting| bytes_each(kind, setting, |index| args!["LOCK.ACQUIRE", index, "me", LONG_MS]));
        assert!((without + 1..=without + 70).contains(&with), "{with} bytes with the file, {without} without");
    }

    fn memory_usage_includes_the_owner(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "short", "a");
        hold(&mut conn, "large", &"a".repeat(512));
        let mut usage = |lock: &str| cmd!(conn, "MEMORY", "USAGE", lock).int();
        let (short, large) = (usage("short"), usage("large"));
        assert!(short > 48 && large >= short + 400, "{short} and {large} bytes");
    }

    #[ignore = "long: make test-all"]
    fn locks_can_be_freed_in_the_background_while_clients_wait(kind: ServerKind) {
        let server = Server::start(kind);
        for name in ["server-del", "user-del", "user-flush"] {
            server.config_set(&format!("lazyfree-lazy-{name}"), "yes");
        }
        let mut conn = server.connect();
        let mut highest = 0;
        for way in ["FLUSHALL ASYNC", "UNLINK"] {
            in_lots(&mut conn, MANY, |n| args!["LOCK.ACQUIRE", n, long_owner(n), LONG_MS]);
            let mut waiting: Vec<Conn> = (0..20).map(|_| server.connect()).collect();
            for (n, client) in waiting.iter_mut().enumerate() {
                send!(client, "LOCK.ACQUIRE", n, "w", LONG_MS, "WAIT", 0);
            }
            server.wait_blocked_clients(20);
            highest = stat(&server, "highest_token").max(highest);
            if way == "UNLINK" {
                in_lots(&mut conn, MANY / 100, |lot| {
                    let keys = (0..100).map(|n| (lot * 100 + n).to_string().into_bytes());
                    std::iter::once(way.into()).chain(keys).collect()
                });
            } else {
                cmd!(conn, "FLUSHALL", "ASYNC").ok();
            }
            waiting.iter_mut().for_each(|client| { client.recv(SOON).assert_err_prefix("LOCKLOST "); });
            let token = hold(&mut conn, 7, "next");
            assert!(token > highest, "{way}: {token} after {highest}");
            assert_eq!((cmd!(conn, "DBSIZE").int(), stat(&server, "waiters")), (1, 0));
            release(&mut conn, 7, "next");
        }
    }

    /// By `maxmemory-clients`.
    fn a_waiting_client_that_the_server_evicts_leaves_the_queue(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "me");
        let mut fat = waiter(&server, "lock", "fat", 1);
        let mut slim = waiter(&server, "lock", "slim", 2);
        fat.send_raw(&vec![b'x'; 2_000_000]);
        server.config_set("maxmemory-clients", "1000000");
        assert!(matches!(fat.receive(SOON), Received::Closed(_)), "the fat client was not evicted");
        release(&mut conn, "lock", "me");
        slim.recv(SOON).token();
    }
}

#[test]
#[ignore = "long: make test-all"]
fn defragmentation_keeps_every_record() {
    on_servers_with(ServerKind::can_defragment, defragment);
}

/// A server that defragments eagerly once `activedefrag` is on. It has no lease file, whose index the server cannot move.
fn defragmenting(kind: ServerKind) -> Server {
    let server = Server::builder(kind).module_args(["lease-file", "no"]).start();
    let settings =
        [("ignore-bytes", "1"), ("threshold-lower", "1"), ("threshold-upper", "2"), ("cycle-min", "50")];
    settings.iter().for_each(|(name, value)| server.config_set(&format!("active-defrag-{name}"), value));
    server
}

fn defragment(kind: ServerKind) {
    let server = defragmenting(kind);
    let mut conn = server.connect();
    in_lots(&mut conn, 2 * MANY, |n| args!["LOCK.ACQUIRE", n, long_owner(n), LONG_MS]);
    in_lots(&mut conn, MANY, |n| args!["FENCE.ADVANCE", format!("fence:{n}"), n + 1]);
    in_lots(&mut conn, MANY, |n| args!["DEL", 2 * n]);
    let mut next = waiter(&server, "1", "w", 1);
    let before = server.digest();
    server.config_set("activedefrag", "yes");
    let hits = || server.info("stats")["active_defrag_key_hits"].parse::<u64>().unwrap();
    wait_until("records to be moved", SOON * 2, hits, |hits| *hits > 10_000);
    assert_eq!(server.digest(), before);
    let token = number(&mut conn, 1, "token");
    release(&mut conn, 1, &long_owner(1));
    assert!(next.recv(SOON).token() > token);
    in_lots(&mut conn, MANY - 1, |n| args!["LOCK.EXTEND", 2 * n + 3, long_owner(2 * n + 3), LONG_MS]);
    cmd!(conn, "FLUSHALL").ok();
}

#[test]
#[ignore = "long: make test-all"]
fn defragmentation_moves_the_lists_and_names_of_holders() {
    on_servers_with(ServerKind::can_defragment, |kind| {
        const LOCKS: usize = 6_000;
        let server = defragmenting(kind);
        let mut conn = server.connect();
        let owner = |n: usize| format!("{n:/>300}");
        in_lots(&mut conn, 5 * LOCKS, |n| args!["LOCK.ACQUIRE", n / 5, owner(n), LONG_MS, "SHARED"]);
        in_lots(&mut conn, LOCKS, |n| if n % 3 == 0 { args!["PING"] } else { args!["DEL", n] });
        let wasted = || server.info("memory")["allocator_frag_bytes"].parse::<usize>().unwrap();
        // The deleted locks leave gaps of 6 MB between names, and 2.5 MB between lists.
        wait_until("the gaps", SOON, wasted, |bytes| *bytes > 7_000_000);
        let digest = server.digest();
        server.config_set("activedefrag", "yes");
        wait_until("the gaps to close", SOON * 2, wasted, |bytes| *bytes < 2_000_000);
        assert_eq!(server.digest(), digest);
    });
}
