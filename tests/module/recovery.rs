//! After a crash or an eviction, a stand-in holds each lease that the keyspace has lost.

use crate::common::{
    LONG_MS, SOON, acquire, assert_one_error, assert_same_data, crash, hold, holders, number, owner, pair,
    release, request, shorten, use_once, waiter,
};
use lockfence_testkit::{
    Cluster, Conn, Server, ServerKind, cmd, key_slot, on_servers_with, server_tests, wait_until,
};

/// A server that saves snapshots, with the module's default settings.
pub(crate) fn stock(kind: ServerKind) -> Server {
    Server::builder(kind).default_lease_file().config_line("save 3600 1").start()
}

#[track_caller]
pub(crate) fn assert_stand_in(conn: &mut Conn, lock: &str) {
    let holder = owner(conn, lock);
    assert!(holder.as_ref().is_some_and(|name| name.starts_with("stand-in/")), "{holder:?}");
    assert!(cmd!(conn, "LOCK.ACQUIRE", lock, "intruder", LONG_MS).is_nil());
}

/// Waits until the lease file has an entry with the lock's name.
#[track_caller]
pub(crate) fn wait_recorded(server: &Server, lock: &str) {
    let file = server.dir().join(format!("port-{}.lockfence-leases", server.port()));
    let has_name = || String::from_utf8_lossy(&std::fs::read(&file).unwrap_or_default()).contains(lock);
    wait_until("the lock to be in the file", SOON, has_name, |has| *has);
    // The server may be in the middle of that entry, but it finishes before it replies.
    cmd!(server.connect(), "PING").no_err();
}

/// Waits until the server's cron has set its clock to the next second. The module's cron runs with it.
#[track_caller]
pub(crate) fn wait_for_cron(server: &Server) {
    let clock = || server.info("server")["lru_clock"].clone();
    let before = clock();
    wait_until("the cron", SOON, clock, |now| *now != before);
}

#[track_caller]
fn wait_for_key(conn: &mut Conn, lock: &str) {
    wait_until("the lock's key", SOON, || cmd!(conn, "TYPE", lock).text(), |kind| kind == "lockfence");
}

/// Makes the server evict all its keys once.
#[track_caller]
fn evict_all(server: &Server) {
    let keys = cmd!(server.connect(), "DBSIZE").int();
    let evicted = || server.info("stats")["evicted_keys"].parse::<i64>().unwrap();
    let before = evicted();
    server.config_set("maxmemory", "1");
    wait_until("the evictions", SOON, evicted, |now| *now >= before + keys);
    server.config_set("maxmemory", "0");
}

/// Moves a slot with one held and one released lock, and then kills its new node.
fn crash_after_migration(kind: ServerKind, migrate: impl FnOnce(&Cluster, u16, usize, usize)) {
    let cluster = Cluster::builder(kind).primaries(2).start();
    let (slot, from) = (key_slot(b"s"), cluster.owner_index("s"));
    let mut conn = cluster.node(from).connect();
    hold(&mut conn, "{s}held", "ann");
    use_once(&mut conn, "{s}free");
    let to = 1 - from;
    migrate(&cluster, slot, from, to);
    // Valkey can otherwise forget the move, and the slot then stays on its old node.
    wait_until("the new owner", SOON, || cluster.owner_index("s"), |index| *index == to);
    cmd!(cluster.node(to).connect(), "CLUSTER", "SAVECONFIG").ok();
    let mut conn = crash(cluster.node(to));
    wait_until("the stand-in", SOON, || cmd!(conn, "DBSIZE").int(), |keys| *keys == 1);
    assert_stand_in(&mut conn, "{s}held");
    hold(&mut conn, "{s}free", "bob");
}

#[test]
#[ignore = "long: make test-all"]
fn a_node_records_the_leases_of_an_atomic_slot_migration() {
    let is_atomic = |kind: ServerKind| kind.valkey_at_least(9, 0) || kind.redis_at_least(8, 4);
    on_servers_with(is_atomic, |kind| {
        crash_after_migration(kind, |cluster, slot, from, to| {
            cluster.begin_atomic_move(slot, from, to);
            wait_recorded(cluster.node(to), "{s}held");
        });
    });
}

server_tests! {
    fn a_crash_gives_no_second_holder_and_withholds_no_free_lock(kind: ServerKind) {
        let (server, long) = (stock(kind), "x".repeat(2000));
        let mut conn = server.connect();
        let token = hold(&mut conn, "held", "ann");
        for lock in [long.as_str(), "deleted", "broken", "expired"] {
            hold(&mut conn, lock, "ann");
        }
        cmd!(conn, "DEL", "deleted").int();
        cmd!(conn, "LOCK.BREAK", "broken").int();
        shorten(&mut conn, "expired", "ann", 1);
        use_once(&mut conn, "released");
        for _ in 0..2 {
            conn = crash(&server);
            assert_stand_in(&mut conn, "held");
            assert_stand_in(&mut conn, &long);
        }
        assert!(number(&mut conn, "held", "token") > token && number(&mut conn, "held", "ttl-ms") > LONG_MS / 2);
        cmd!(conn, "FENCE.WRITE", "held", token, "data", 1).assert_err_prefix("FENCED ");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "held", "ann", LONG_MS).int(), 0);
        for lock in ["deleted", "broken", "expired", "released", "new"] {
            hold(&mut conn, lock, "bob");
        }
        cmd!(conn, "SELECT", 1).ok();
        hold(&mut conn, "held", "bob");
    }

    fn a_stand_in_ends_with_its_lease_its_holder_a_break_or_a_flush(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        let [token, ..] = ["again", "released", "broken", "flushed", "ends"].map(|lock| hold(&mut conn, lock, "ann"));
        shorten(&mut conn, "ends", "ann", 1500);
        let mut conn = crash(&server);
        cmd!(conn, "LOCK.ACQUIRE", "ends", "bob", LONG_MS, "WAIT", 20_000).token();
        assert!(hold(&mut conn, "again", "ann") > token);
        assert_eq!(owner(&mut conn, "again").as_deref(), Some("ann"));
        let mut next = waiter(&server, "released", "bob", 1);
        assert_eq!(cmd!(conn, "LOCK.RELEASE", "released", "ann").int(), 0, "she had lost it");
        next.recv(SOON).token();
        assert_eq!(cmd!(conn, "LOCK.BREAK", "broken").int(), 1);
        hold(&mut conn, "broken", "bob");
        cmd!(conn, "FLUSHALL").ok();
        hold(&mut crash(&server), "flushed", "bob");
    }

    /// The libraries end a lock with a minimum hold time in this way, and resume a detached one with `OWNER`.
    fn the_real_holder_still_decides_when_its_stand_in_ends(kind: ServerKind) {
        let server = stock(kind);
        for lock in ["longer", "shorter", "resumed"] {
            hold(&mut server.connect(), lock, "ann");
        }
        let mut conn = crash(&server);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "longer", "ann", LONG_MS * 4).int(), 0, "she has lost it");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "longer", "bob", 1).int(), 0);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "shorter", "ann", 1).int(), 0);
        for worker in ["first", "second"] {
            assert_eq!(cmd!(conn, "LOCK.EXTEND", "resumed", "ann", LONG_MS, "OWNER", worker).int(), 0);
        }
        let mut conn = crash(&server);
        assert!(number(&mut conn, "longer", "ttl-ms") > LONG_MS * 3);
        cmd!(conn, "LOCK.ACQUIRE", "shorter", "bob", LONG_MS, "WAIT", 20_000).token();
        for other in ["ann", "second"] {
            cmd!(conn, "LOCK.RELEASE", "resumed", other).int();
            assert_stand_in(&mut conn, "resumed");
        }
        cmd!(conn, "LOCK.RELEASE", "resumed", "first").int();
        hold(&mut conn, "resumed", "bob");
    }

    fn readers_and_semaphores_keep_only_the_room_that_they_took(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        for name in ["ann", "carol"] {
            conn.cmd(request("read", name, "SHARED")).token();
            conn.cmd(request("slots", name, "LIMIT 3")).token();
        }
        let mut conn = crash(&server);
        conn.cmd(request("slots", "ann", "LIMIT 3")).token();
        assert_eq!(holders(&mut conn, "slots").len(), 2, "she has replaced her stand-in");
        conn.cmd(request("slots", "bob", "LIMIT 3")).token();
        assert!(conn.cmd(request("slots", "dave", "LIMIT 3")).is_nil());
        conn.cmd(request("read", "bob", "SHARED")).token();
        release(&mut conn, "read", "bob");
        cmd!(conn, "LOCK.RELEASE", "read", "ann").int();
        assert_stand_in(&mut conn, "read");
        cmd!(conn, "LOCK.RELEASE", "read", "carol").int();
        hold(&mut conn, "read", "writer");
    }

    fn a_snapshot_keeps_its_holders_unless_they_were_broken_or_replaced(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        let kept = acquire(&mut conn, "kept", "ann", LONG_MS / 4);
        let [broken, replaced] = ["broken", "replaced"].map(|lock| hold(&mut conn, lock, "ann"));
        cmd!(conn, "SAVE").ok();
        shorten(&mut conn, "kept", "ann", LONG_MS);
        cmd!(conn, "LOCK.BREAK", "broken").int();
        release(&mut conn, "replaced", "ann");
        hold(&mut conn, "replaced", "bob");
        let mut conn = crash(&server);
        cmd!(conn, "FENCE.CHECK", "broken", broken).assert_err_prefix("FENCED ");
        cmd!(conn, "FENCE.WRITE", "replaced", replaced, "data", 1).assert_err_prefix("FENCED ");
        cmd!(conn, "FENCE.WRITE", "kept", kept, "data", 1).ok();
        assert!(number(&mut conn, "kept", "ttl-ms") > LONG_MS / 2, "the renewal was not lost");
        assert_stand_in(&mut conn, "replaced");
        hold(&mut conn, "broken", "bob");
    }

    /// `lockfence ls` uses this SCAN.
    fn a_stand_in_reaches_the_keyspace_and_the_replicas_without_being_used(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        cmd!(conn, "SELECT", 3).ok();
        hold(&mut conn, "lock", "ann");
        let mut conn = crash(&primary);
        cmd!(conn, "SELECT", 3).ok();
        wait_for_key(&mut conn, "lock");
        assert_eq!(cmd!(conn, "SCAN", 0, "TYPE", "lockfence").items()[1].items()[0].text(), "lock");
        assert_same_data(&primary, &replica);
        replica.promote();
        let mut conn = replica.connect();
        cmd!(conn, "SELECT", 3).ok();
        assert_stand_in(&mut conn, "lock");
        cmd!(conn, "LOCK.RELEASE", "lock", "ann").int();
        hold(&mut conn, "lock", "bob");
    }

    fn a_cluster_node_stores_its_stand_ins_once_the_cluster_is_up(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let server = cluster.owner("lock");
        hold(&mut server.connect(), "lock", "ann");
        let mut conn = crash(server);
        let listed = || cmd!(conn, "DBSIZE").int();
        wait_until("the stand-in", SOON, listed, |keys| *keys == 1);
        assert_stand_in(&mut conn, "lock");
    }

    fn a_node_records_the_leases_that_migrate_brings(kind: ServerKind) {
        crash_after_migration(kind, Cluster::move_slot);
    }

    fn a_promoted_replica_records_the_leases_that_it_inherits(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        hold(&mut primary.connect(), "inherited", "ann");
        replica.wait_in_sync(&primary);
        replica.promote();
        wait_recorded(&replica, "inherited");
        assert_stand_in(&mut crash(&replica), "inherited");
    }

    fn a_demoted_primary_forgets_its_leases(kind: ServerKind) {
        let (old, new) = pair(kind);
        hold(&mut old.connect(), "lock", "ann");
        new.wait_in_sync(&old);
        new.promote();
        release(&mut new.connect(), "lock", "ann");
        old.replicate_from(&new);
        old.wait_in_sync(&new);
        old.promote();
        hold(&mut crash(&old), "lock", "bob");
    }

    fn leases_follow_swapdb(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "swapped", "ann");
        cmd!(server.connect(), "SWAPDB", 0, 1).ok();
        wait_recorded(&server, "swapped");
        let mut conn = crash(&server);
        hold(&mut conn, "swapped", "bob");
        cmd!(conn, "SELECT", 1).ok();
        assert_stand_in(&mut conn, "swapped");
    }

    fn an_evicted_lock_gets_a_stand_in_even_without_a_file(kind: ServerKind) {
        let server = Server::builder(kind).default_lease_file().start();
        server.config_set("maxmemory-policy", "allkeys-random");
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "ann");
        let mut waiting = waiter(&server, "lock", "bob", 1);
        hold(&mut conn, "deleted", "ann");
        cmd!(conn, "DEL", "deleted").int();
        for _ in 0..2 {
            evict_all(&server);
            wait_for_key(&mut conn, "lock");
            assert_stand_in(&mut conn, "lock");
        }
        assert_one_error(&mut waiting, "LOCKLOST ");
        cmd!(conn, "FENCE.CHECK", "lock", token).assert_err_prefix("FENCED ");
        hold(&mut conn, "deleted", "bob");
        cmd!(conn, "LOCK.RELEASE", "lock", "ann").int();
        assert!(hold(&mut conn, "lock", "bob") > token);
    }

    fn an_evicted_lease_survives_a_crash(kind: ServerKind) {
        let server = Server::builder(kind).arg("maxmemory-policy", "allkeys-lru").start();
        hold(&mut server.connect(), "lock", "ann");
        evict_all(&server);
        assert_stand_in(&mut crash(&server), "lock");
    }

    /// Evicting a held lock frees nearly nothing, so `maxmemory` must end the grants.
    fn evicted_leases_take_bounded_memory(kind: ServerKind) {
        let server = Server::builder(kind).default_lease_file().arg("maxmemory-policy", "allkeys-lru").start();
        let (mut conn, name) = (server.connect(), "x".repeat(900));
        let limit = server.used_memory() + 500_000;
        server.config_set("maxmemory", &limit.to_string());
        let mut replies = (0..2000).map(|n| cmd!(conn, "LOCK.ACQUIRE", format!("{n}{name}"), "ann", LONG_MS));
        replies.find(|reply| reply.is_err()).expect("a refusal").assert_err_prefix("OOM ");
        assert!(server.used_memory() < limit + 2_000_000);
        cmd!(conn, "FLUSHALL").ok();
        wait_until("room", SOON, || cmd!(conn, "SET", "key", 1), |reply| !reply.is_err());
    }
}
