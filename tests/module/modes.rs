//! SHARED and LIMIT n: several holders of one lock, each with a lease and a token of its own.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crate::common::{
    LONG_MS, SOON, asking, assert_same_data, hold, holders, info, ms, number, owner, pair, queue, release,
    request, shorten, stat, wait_queue, waiter, waiter_with,
};
use lockfence_testkit::{Conn, Server, ServerKind, args, cmd, server_tests, wait_until};

/// The most holders that a lock can have.
const MOST: u64 = 4_100;

/// A grant with these options; its token.
#[track_caller]
fn take(conn: &mut Conn, lock: &str, owner: &str, options: &str) -> u64 {
    conn.cmd(request(lock, owner, options)).token()
}

#[track_caller]
fn assert_refused(conn: &mut Conn, lock: &str, options: &[&str]) {
    for options in options {
        conn.cmd(request(lock, "another", options)).nil();
    }
}

fn owners(conn: &mut Conn, lock: &str) -> Vec<String> {
    holders(conn, lock).into_iter().map(|(owner, _)| owner).collect()
}

server_tests! {
    fn a_semaphores_grant_tells_how_many_slots_are_available(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for (owner, available) in [("a", 2), ("b", 1), ("b", 1), ("c", 0)] {
            assert_eq!(conn.cmd(request("free", owner, "LIMIT 3 WITHINFO")).field("available").int(), available);
        }

        take(&mut conn, "lock", "writer", "");
        let mut first = waiter_with(&server, "lock", "first", "LIMIT 5 WAIT 0 WITHINFO", 1);
        let mut second = waiter_with(&server, "lock", "second", "LIMIT 5 WAIT 0 WITHINFO", 2);
        release(&mut conn, "lock", "writer");
        assert_eq!(first.recv(SOON).field("available").int(), 0, "the second waiter was still queued");
        assert_eq!(second.recv(SOON).field("available").int(), 3);
    }

    fn shared_holders_exclude_the_other_modes(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let tokens = ["a", "b", "c"].map(|owner| take(&mut conn, "lock", owner, "SHARED"));
        assert!(tokens.is_sorted_by(|low, high| low < high), "{tokens:?}");
        for owner in ["a", "b", "c"] {
            assert_refused(&mut conn, "lock", &["", "LIMIT 100"]);
            release(&mut conn, "lock", owner);
        }
        assert!(hold(&mut conn, "lock", "writer") > tokens[2]);
        assert_refused(&mut conn, "lock", &["SHARED", "LIMIT 100"]);
    }

    fn each_limit_request_counts_by_its_own_n(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for (owner, limit) in [("a", 1), ("b", 2), ("c", 4_096), ("d", 4)] {
            take(&mut conn, "lock", owner, &format!("LIMIT {limit}"));
            assert_refused(&mut conn, "lock", &["LIMIT 1", "", "SHARED"]);
        }
        release(&mut conn, "lock", "a");
        assert_refused(&mut conn, "lock", &["LIMIT 3"]);
        take(&mut conn, "lock", "e", "LIMIT 4");
        assert_eq!(owners(&mut conn, "lock"), ["b", "c", "d", "e"]);
    }

    fn a_semaphore_has_thousands_of_holders(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let options = format!("LIMIT {MOST}");
        let requests: Vec<_> = (0..MOST).map(|n| request("lock", &n.to_string(), &options)).collect();
        for part in requests.chunks(512) {
            conn.pipeline(part).iter().for_each(|reply| { reply.token(); });
        }
        cmd!(conn, "DEBUG", "RELOAD").ok();
        assert_refused(&mut conn, "lock", &[&options]);
        let mut next = waiter_with(&server, "lock", "next", &format!("{options} WAIT 0"), 1);
        release(&mut conn, "lock", "17");
        next.recv(SOON).token();
        assert_eq!(number(&mut conn, "lock", "holders"), MOST);
        take(&mut conn, "lock", "one more", "LIMIT 1000000");
    }

    fn an_owner_that_asks_in_another_mode_gets_an_error(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let modes = [("exclusive", ""), ("shared", "SHARED"), ("limit", "LIMIT 3")];
        for (name, options) in modes {
            let token = take(&mut conn, name, "me", options);
            for (other, options) in modes {
                let reply = conn.cmd(request(name, "me", options));
                if name == other {
                    assert_eq!(reply.token(), token);
                } else {
                    let line = format!("ERR this owner already holds lock \"{name}\" in mode {name}");
                    assert_eq!(reply.err(), line);
                }
            }
        }
        assert_eq!(take(&mut conn, "limit", "me", "LIMIT 1"), number(&mut conn, "limit", "token"), "another n is none");
    }

    fn a_reader_that_has_waited_passes_only_later_waiters(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        let long_ago = format!("SHARED WAITED {LONG_MS}");
        take(&mut conn, "lock", "first", "SHARED");
        let mut writer = waiter(&primary, "lock", "writer", 1);
        thread::sleep(Duration::from_millis(20));
        assert_refused(&mut conn, "lock", &["SHARED", "SHARED WAITED 0", "SHARED WAITED 19"]);
        conn.cmd(request("lock", "second", "SHARED KEEP 60000")).nil();
        let token = take(&mut conn, "lock", "second", &long_ago);
        assert_eq!(number(&mut conn, "lock", "waiters"), 1, "the reader has left the queue");
        assert_same_data(&primary, &replica);

        release(&mut conn, "lock", "first");
        release(&mut conn, "lock", "second");
        assert!(writer.recv(SOON).token() > token);
        assert_refused(&mut conn, "lock", &[&long_ago]);
    }

    fn a_readers_blocked_request_passes_with_it(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let least = take(&mut conn, "lock", "first", "SHARED") + 900_000;
        let _writer = waiter(&server, "lock", "writer", 1);
        let options = format!("SHARED WAIT 0 KEEP 60000 MINTOKEN {least}");
        let mut blocked = waiter_with(&server, "lock", "second", &options, 2);
        let token = take(&mut conn, "lock", "second", &format!("SHARED WAITED {LONG_MS}"));
        assert!(token >= least);
        assert_eq!(blocked.recv(SOON).token(), token);
    }

    /// Requests behind one that must wait also wait, even if they would fit.
    fn the_queue_is_served_in_order_across_modes(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "w0");
        let requests = [
            ("r1", "SHARED"), ("r2", "SHARED"), ("w1", ""), ("r3", "SHARED"), ("l1", "LIMIT 2"), ("l2", "LIMIT 2"),
            ("l3", "LIMIT 2"), ("l4", "LIMIT 1"),
        ];
        let mut waiting: Vec<_> = requests
            .iter()
            .zip(1..)
            .map(|((owner, options), place)| {
                (*owner, waiter_with(&server, "lock", owner, &format!("{options} WAIT 0"), place))
            })
            .collect();
        let mut last = 0;
        for (run, leaves) in [
            (&["w0"][..], &["w0"][..]),
            (&["r1", "r2"], &["r2", "r1"]),
            (&["w1"], &["w1"]),
            (&["r3"], &["r3"]),
            (&["l1", "l2"], &["l1"]),
            (&["l2", "l3"], &["l2", "l3"]),
            (&["l4"], &["l4"]),
        ] {
            assert_eq!(owners(&mut conn, "lock"), run);
            for owner in run {
                if let Some(at) = waiting.iter().position(|(waits, _)| waits == owner) {
                    let token = waiting.remove(at).1.recv(SOON).token();
                    assert!(token > last, "{owner}: {token} after {last}");
                    last = token;
                }
            }
            if !waiting.is_empty() {
                assert_refused(&mut conn, "lock", &["", "SHARED", "LIMIT 100"]);
            }
            leaves.iter().for_each(|owner| release(&mut conn, "lock", owner));
        }
        assert_eq!(stat(&server, "handovers_total"), 8);
    }

    /// RELEASE, EXTEND, a renewal and MINTOKEN act on one lease; no two holders ever have the same token.
    fn each_holder_has_a_lease_and_a_token_of_its_own(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut conn = server.connect();
        let [a, b, _] = ["a", "b", "c"].map(|owner| take(&mut conn, "lock", owner, "SHARED"));
        release(&mut conn, "lock", "c");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", "b", 3 * LONG_MS).int(), 1);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", "c", LONG_MS).int(), 0);
        let full = cmd!(conn, "LOCK.INFO", "lock", "FULL");
        let left: Vec<_> = full.field("holder-list").items().iter().map(|held| held.field("ttl-ms").int()).collect();
        assert!(left[0] <= LONG_MS.cast_signed() && left[1] > 2 * LONG_MS.cast_signed(), "{left:?}");
        assert_eq!(take(&mut conn, "lock", "b", "SHARED"), b);
        let raised = take(&mut conn, "lock", "a", &format!("SHARED MINTOKEN {b}"));
        assert!(raised > b, "b has that token");
        assert_eq!(holders(&mut conn, "lock"), [("b".to_owned(), b), ("a".to_owned(), raised)], "by their tokens");
        cmd!(conn, "FENCE.CHECK", "lock", a).assert_err_prefix("FENCED ");
        assert_same_data(&server, &replica);
        assert_eq!(holders(&mut replica.connect(), "lock"), holders(&mut conn, "lock"));
    }

    /// Even if other holders have higher tokens. After a release, only the latest token still counts.
    fn the_token_of_each_live_holder_is_accepted(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let tokens = ["a", "b", "c"].map(|owner| take(&mut conn, "lock", owner, "LIMIT 3"));
        for token in tokens {
            cmd!(conn, "FENCE.WRITE", "lock", token, "data", token).ok();
            assert_eq!(cmd!(conn, "FENCE.CHECK", "lock", token).token(), tokens[2]);
        }
        release(&mut conn, "lock", "b");
        release(&mut conn, "lock", "c");
        cmd!(conn, "FENCE.WRITE", "lock", tokens[1], "data", "late").assert_err_prefix("FENCED ");
        cmd!(conn, "FENCE.WRITE", "lock", tokens[2], "data", "the latest").ok();
        take(&mut conn, "lock", "d", "LIMIT 3");
        cmd!(conn, "FENCE.CHECK", "lock", tokens[2]).assert_err_prefix("FENCED ");
        cmd!(conn, "FENCE.CHECK", "lock", tokens[0]).token();
    }

    /// A LIMIT request waits for one lease to expire, an exclusive request for all.
    fn an_expired_lease_among_several_makes_room(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        take(&mut conn, "limit", "long", "LIMIT 2");
        take(&mut conn, "limit", "short", "LIMIT 2");
        let mut next = waiter_with(&server, "limit", "next", "LIMIT 2 WAIT 0", 1);
        shorten(&mut conn, "limit", "short", 100);
        next.recv(SOON).token();
        assert_eq!(owners(&mut conn, "limit"), ["long", "next"]);
        for (owner, ttl_ms) in [("r1", 300), ("r2", 900), ("r3", 600)] {
            cmd!(conn, "LOCK.ACQUIRE", "shared", owner, ttl_ms, "SHARED").token();
        }
        take(&mut conn, "shared", "w", "WAIT 0");
        assert_eq!(owners(&mut conn, "shared"), ["w"]);
    }

    fn readers_join_when_the_writer_before_them_stops_waiting(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for way in ["timeout", "disconnect", "release"] {
            take(&mut conn, way, "r1", "SHARED");
            let mut writer = asking(&server, way, "w", if way == "timeout" { "WAIT 500" } else { "WAIT 0" });
            let mut reader = asking(&server, way, "r2", "SHARED WAIT 0");
            if way != "timeout" {
                assert_eq!(queue(&mut conn, way), ["w", "r2"]);
            }
            match way {
                "timeout" => writer.recv(SOON).nil(),
                "disconnect" => writer.close(),
                _ => assert_eq!(cmd!(conn, "LOCK.RELEASE", way, "w").int(), 0),
            }
            reader.recv(SOON).token();
            assert_eq!(owners(&mut conn, way), ["r1", "r2"], "{way}");
        }
    }

    /// Thousands of grants in one command would stall the server.
    fn many_waiting_readers_are_served_in_turns(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        take(&mut conn, "lock", "writer", "");
        let mut readers: Vec<_> =
            (1..=100).map(|n| waiter_with(&server, "lock", &format!("r{n}"), "SHARED WAIT 0", n)).collect();
        let turn = [args!["MULTI"], args!["LOCK.RELEASE", "lock", "writer"], args!["LOCK.INFO", "lock"], args!["EXEC"]];
        let replies = conn.pipeline(&turn);
        let info = &replies[3].items()[1];
        assert_eq!((info.field("holders").int(), info.field("waiters").int()), (32, 68));
        let tokens: Vec<u64> = readers.iter_mut().map(|reader| reader.recv(SOON).token()).collect();
        assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
    }

    fn break_ends_all_holders_or_those_up_to_a_token(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut conn = server.connect();
        let tokens = ["a", "b", "c", "d"].map(|owner| take(&mut conn, "lock", owner, "SHARED"));
        let mut next = waiter(&server, "lock", "next", 1);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock", "MAXTOKEN", tokens[1]).int(), 2);
        assert_eq!(number(&mut conn, "lock", "counter"), tokens[3], "no token is used up");
        for (token, live) in tokens.into_iter().zip([false, false, true, true]) {
            assert_eq!(cmd!(conn, "FENCE.CHECK", "lock", token).is_err(), !live);
        }
        assert_same_data(&server, &replica);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock").int(), 2);
        assert!(next.recv(SOON).token() > tokens[3] + 1, "BREAK uses up a token");
        assert_same_data(&server, &replica);
    }

    fn info_lists_several_holders(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let tokens: Vec<u64> = (0..12).map(|n| take(&mut conn, "shared", &format!("r{n}"), "SHARED")).collect();
        for (owner, limit) in [("a", "LIMIT 5"), ("b", "LIMIT 7"), ("c", "LIMIT 6")] {
            take(&mut conn, "limit", owner, limit);
        }
        let shared = info(&mut conn, "shared");
        assert_eq!((shared.field("mode").text(), shared.field("owner").text()), ("shared".into(), "r0".into()));
        shared.field("limit").nil();
        assert_eq!((shared.field("token").token(), shared.field("counter").token()), (tokens[0], tokens[11]));
        assert_eq!(shared.field("holders").int(), 12);
        let limit = info(&mut conn, "limit");
        assert_eq!((limit.field("mode").text(), limit.field("limit").int()), ("limit".into(), 6), "of the latest grant");
        for (options, listed) in [(args![], 10), (args!["COUNT", 3], 3), (args!["COUNT", 0], 12)] {
            let full = conn.cmd([args!["LOCK.INFO", "shared", "FULL"], options].concat());
            assert_eq!(full.field("holder-list").items().len(), listed);
        }
    }

    /// The first mode gets the lock, the other one an error.
    fn an_owner_that_waits_in_two_modes_gets_one(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "w");
        let mut reads = [1, 2].map(|place| waiter_with(&server, "lock", "me", "SHARED WAIT 0", place));
        let mut writes = waiter(&server, "lock", "me", 3);
        release(&mut conn, "lock", "w");
        assert_eq!(reads[0].recv(SOON).token(), reads[1].recv(SOON).token());
        writes.recv(SOON).assert_err_prefix("ERR this owner already holds lock \"lock\" in mode shared");
        assert_eq!(queue(&mut conn, "lock"), Vec::<String>::new());
    }

    fn one_undelivered_grant_among_several_goes_to_the_next_client(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for round in 0..10 {
            let lock = format!("lock{round}");
            hold(&mut conn, &lock, "w");
            let mut stays = waiter_with(&server, &lock, "stays", "LIMIT 2 WAIT 0", 1);
            let mut goes = server.connect();
            let id = goes.id();
            goes.send(request(&lock, "goes", "LIMIT 2 WAIT 0"));
            wait_queue(&mut conn, &lock, 2);
            let mut behind = waiter_with(&server, &lock, "behind", "LIMIT 2 WAIT 0", 3);
            let kill = args!["CLIENT", "KILL", "ID", id];
            conn.pipeline(&[args!["MULTI"], args!["LOCK.RELEASE", lock, "w"], kill, args!["EXEC"]]);
            stays.recv(SOON).token();
            behind.recv(SOON).token();
            assert_eq!(owners(&mut conn, &lock), ["stays", "behind"]);
        }
    }

    fn clients_in_all_modes_take_turns_and_never_overlap(kind: ServerKind) {
        const TURNS: usize = 100;
        let (server, replica) = pair(kind);
        let inside = Mutex::new(Vec::new());
        let modes = ["SHARED", "SHARED", "SHARED", "", "LIMIT 2", "LIMIT 2", "LIMIT 2", ""];
        thread::scope(|scope| {
            for (n, mode) in modes.into_iter().enumerate() {
                let (server, inside) = (&server, &inside);
                scope.spawn(move || {
                    let mut conn = server.connect();
                    for turn in 0..TURNS {
                        let owner = format!("{n}:{turn}");
                        take(&mut conn, "lock", &owner, &format!("{mode} WAIT {}", ms(SOON)));
                        {
                            let mut inside = inside.lock().unwrap();
                            inside.push(mode);
                            let most = match mode { "SHARED" => 3, "LIMIT 2" => 2, _ => 1 };
                            let fine = inside.len() <= most && inside.iter().all(|other| *other == mode);
                            assert!(fine, "inside at the same time: {inside:?}");
                        }
                        thread::yield_now();
                        let mut inside = inside.lock().unwrap();
                        let at = inside.iter().position(|other| *other == mode).unwrap();
                        inside.swap_remove(at);
                        drop(inside);
                        release(&mut conn, "lock", &owner);
                    }
                });
            }
        });
        assert_eq!(stat(&server, "grants_total"), (TURNS * modes.len()) as u64);
        assert_same_data(&server, &replica);
    }

    fn expired_leases_do_not_count_for_limit(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for n in 0..3 {
            cmd!(conn, "LOCK.ACQUIRE", "lock", n, 20, "LIMIT", 4).token();
        }
        take(&mut conn, "lock", "stays", "LIMIT 4");
        wait_until("their end", SOON, || number(&mut conn, "lock", "holders"), |holders| *holders == 1);
        for owner in ["a", "b", "c"] {
            take(&mut conn, "lock", owner, "LIMIT 4");
        }
        assert_refused(&mut conn, "lock", &["LIMIT 4"]);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", 1, LONG_MS).int(), 0);
        assert_eq!(owner(&mut conn, "lock").as_deref(), Some("stays"));
    }
}
