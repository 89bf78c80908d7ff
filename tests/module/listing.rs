//! `LOCK.LIST`.

use std::collections::BTreeSet;

use lockfence_testkit::{
    Cluster, Conn, Reply, Server, ServerKind, args, cmd, key_slot, server_tests, wait_until,
};

use crate::clock::Shifted;
use crate::common::{
    LONG_MS, SOON, acquire, asking, crash, hold, info, pair_of, request, use_once, wait_free, waiter,
    with_aof, words,
};
use crate::recovery::stock;

/// The entries of each reply of one listing with these options.
fn pages(conn: &mut Conn, options: &str) -> Vec<Vec<Reply>> {
    let (mut pages, mut cursor) = (Vec::new(), "0".to_owned());
    while pages.is_empty() || cursor != "0" {
        assert!(pages.len() < 10_000, "the listing does not end");
        let reply = conn.cmd([args!["LOCK.LIST", cursor], words(options)].concat()).no_err();
        cursor = reply.items()[0].text();
        pages.push(reply.items()[1].items().to_vec());
    }
    pages
}

/// The names in one listing, sorted, each as often as it came.
pub(crate) fn listed(conn: &mut Conn, options: &str) -> Vec<String> {
    let mut names: Vec<_> =
        pages(conn, options).concat().iter().map(|entry| entry.field("lock").text()).collect();
    names.sort();
    names
}

server_tests! {
    fn it_lists_the_held_and_awaited_locks_of_the_selected_database(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut conn, long) = (server.connect(), "x".repeat(5000));
        for lock in ["", "held", "awaited", "replaced", &long] {
            hold(&mut conn, lock, "me/1");
        }
        let _waiting = waiter(&server, "awaited", "you/1", 1);
        use_once(&mut conn, "released");
        acquire(&mut conn, "expired", "me/1", 1);
        wait_free(&mut conn, "expired");
        conn.pipeline(&[words("SET replaced data"), words("FENCE.ADVANCE fence 1")]);
        for options in ["", "COUNT 1", "count 1000000 match *"] {
            assert_eq!(listed(&mut conn, options), ["", "awaited", "held", &long], "{options}");
        }
        assert_eq!(listed(&mut conn, "MATCH [g-i]e?d*"), ["held"]);
        cmd!(conn, "SELECT", 1).ok();
        assert!(listed(&mut conn, "").is_empty());
    }

    fn an_entry_has_the_name_and_the_fields_of_lock_info(kind: ServerKind) {
        let server = Server::start(kind);
        server.connect().cmd(request("lock", "me/1", "LIMIT 1")).token();
        let _waiting = waiter(&server, "lock", "you/1", 1);
        for (mut conn, is_resp3) in [(server.connect(), false), (server.connect_resp3(), true)] {
            let (entry, info) = (pages(&mut conn, "").concat().remove(0), info(&mut conn, "lock"));
            assert_eq!(matches!(entry, Reply::Map(_)), is_resp3);
            let (fields, expected) = (entry.fields(), info.fields());
            assert_eq!((fields[0].0.text(), fields.len()), ("lock".to_owned(), 1 + expected.len()));
            for (field, expected) in fields[1..].iter().zip(expected) {
                assert_eq!(field.0, expected.0);
                assert!(field.1 == expected.1 || field.0.text().ends_with("-ms"), "{field:?}");
            }
        }
    }

    fn a_lock_without_a_record_is_listed_if_it_is_awaited(kind: ServerKind) {
        let server = Server::builder(kind).arg("lockfence.quarantine-ms", LONG_MS).start();
        let _waiting = ["a", "b", "c"].map(|lock| asking(&server, lock, "me", "WAIT 0"));
        assert_eq!(listed(&mut server.connect(), "COUNT 1"), ["a", "b", "c"]);
    }

    fn the_number_of_calls_depends_on_the_locks_and_not_on_other_keys(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        cmd!(conn, "DEBUG", "POPULATE", 50_000).ok();
        hold(&mut conn, "lock:0", "me");
        assert_eq!(pages(&mut conn, "").len(), 1);
        cmd!(conn, "EVAL", "for i = 1, 4999 do redis.call('LOCK.ACQUIRE', 'lock:' .. i, 'me', 600000) end", 0).no_err();
        let counts = || ["keyspace_hits", "keyspace_misses"].map(|name| server.info("stats")[name].clone());
        let before = counts();
        assert!(pages(&mut conn, "COUNT 1000000").iter().map(Vec::len).eq([500; 10]));
        assert!(pages(&mut conn, "MATCH other").iter().map(Vec::len).eq([0; 3]));
        assert_eq!(BTreeSet::from_iter(listed(&mut conn, "")).len(), 5000);
        assert_eq!(counts(), before);
    }

    fn held_locks_are_listed_although_their_idle_checks_pass_between_two_calls(kind: ServerKind) {
        let shifted = Shifted::start(Server::builder(kind).arg("lockfence.idle-ttl-ms", 100));
        // No check is due before the clock has passed the first tokens.
        shifted.step(3600);
        let mut conn = shifted.server.connect();
        // The first, short lease brings a lock's check forward.
        let script = "for _, lock in ipairs(KEYS) do
            redis.call('LOCK.ACQUIRE', lock, 'me', 1)
            redis.call('LOCK.ACQUIRE', lock, 'me', ARGV[1])
        end
        redis.call('LOCK.ACQUIRE', 'dropped', 'me', 300)
        return redis.call('LOCK.LIST', 0, 'MATCH', '?', 'COUNT', 1)";
        let first = cmd!(conn, "EVAL", script, 3, "a", "b", "c", LONG_MS);
        wait_until("the idle checks", SOON, || cmd!(conn, "EXISTS", "dropped").int(), |count| *count == 0);
        let rest = cmd!(conn, "LOCK.LIST", first.items()[0].text());
        let entries = [&first, &rest].into_iter().flat_map(|reply| reply.items()[1].items());
        let names: BTreeSet<_> = entries.map(|entry| entry.field("lock").text()).collect();
        assert!(names.iter().eq(["a", "b", "c"]) && rest.items()[0].text() == "0", "{names:?} {rest:?}");
    }

    fn it_follows_the_commands_that_move_keys(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for lock in ["kept", "renamed", "moved"] {
            hold(&mut conn, lock, "me");
        }
        let dump = cmd!(conn, "DUMP", "kept");
        cmd!(conn, "RESTORE", "restored", 0, dump.bytes()).ok();
        conn.pipeline(&[words("RENAME renamed new"), words("MOVE moved 1")]);
        assert_eq!(listed(&mut conn, ""), ["kept", "restored"]);
        hold(&mut conn, "new", "me");
        cmd!(conn, "SWAPDB", 0, 1).ok();
        hold(&mut conn, "moved", "me");
        assert_eq!(listed(&mut conn, ""), ["moved"]);
        conn.pipeline(&[words("FLUSHDB")]);
        assert!(listed(&mut conn, "").is_empty());
        conn.pipeline(&[words("SELECT 1"), words("DEBUG RELOAD")]);
        assert_eq!(listed(&mut conn, ""), ["kept", "new", "restored"]);
    }

    fn it_lists_the_locks_that_a_restart_has_brought_back(kind: ServerKind) {
        for server in [with_aof(kind).start(), stock(kind)] {
            hold(&mut server.connect(), "lock", "me");
            let mut conn = crash(&server);
            wait_until("the lock", SOON, || listed(&mut conn, ""), |names| names == &["lock"]);
        }
    }

    fn it_works_on_a_replica_after_each_kind_of_sync(kind: ServerKind) {
        for load in ["disabled", "swapdb"] {
            let (primary, replica) = pair_of(Server::builder(kind).arg("repl-diskless-load", load));
            hold(&mut primary.connect(), "streamed", "me");
            replica.wait_in_sync(&primary);
            assert_eq!(listed(&mut replica.connect(), ""), ["streamed"]);
            cmd!(replica.connect(), "REPLICAOF", "NO", "ONE").ok();
            hold(&mut replica.connect(), "discarded", "me");
            hold(&mut primary.connect(), "loaded", "me");
            replica.replicate_from(&primary);
            replica.wait_in_sync(&primary);
            assert_eq!(listed(&mut replica.connect(), ""), ["loaded", "streamed"], "{load}");
        }
    }

    fn each_node_of_a_cluster_lists_its_own_locks(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(2).start();
        // The last two have the same node, but not the same slot.
        let locks = ["{a}lock", "{b}lock", "{c}lock"];
        locks.iter().for_each(|lock| _ = hold(&mut cluster.connect_for(lock), lock, "me"));
        let of_node = |index| listed(&mut cluster.node(index).connect(), "");
        let (from, to) = (cluster.owner_index("b"), cluster.owner_index("a"));
        assert_eq!([of_node(to), of_node(from)], [&locks[..1], &locks[1..]]);
        let script = "#!lua flags=no-writes\nreturn #redis.call('LOCK.LIST', 0)[2]";
        let mut conn = cluster.node(from).connect();
        assert_eq!([cmd!(conn, "EVAL", script, 0).int(), cmd!(conn, "EVAL", script, 1, "b").int()], [2, 2]);
        let replies = conn.pipeline(&["MULTI", "GET b", "LOCK.LIST 0", "EXEC"].map(words));
        replies[3].items()[1].assert_err_prefix("ERR in a cluster, LOCK.LIST cannot run inside MULTI");
        cluster.move_slot(key_slot(b"b"), from, to);
        assert_eq!([of_node(to), of_node(from)], [&locks[..2], &locks[2..]]);
        if kind.valkey_at_least(9, 0) || kind.redis_at_least(8, 4) {
            cluster.begin_atomic_move(key_slot(b"c"), from, to);
            wait_until("the move", SOON, || [of_node(to), of_node(from)], |seen| *seen == [&locks[..], &[]]);
        }
    }
}
