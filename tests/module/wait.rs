//! Waiting for a lock: first come, first served, with exactly one reply for each request. A client that has
//! disconnected does not keep the lock from others.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{
    LONG_MS, SOON, acquire, asking, hold, info, lock_state, ms, number, owner, queue, release, shorten, stat,
    wait_queue, waiter,
};
use lockfence_testkit::{
    Conn, Received, Reply, Server, ServerKind, Version, args, cmd, raise_open_files, send, server_tests,
    wait_for, wait_until,
};

/// A server on which `a` holds `lock`, and the holder's connection.
pub(crate) fn held(kind: ServerKind) -> (Server, Conn) {
    let server = Server::start(kind);
    let mut conn = server.connect();
    hold(&mut conn, "lock", "a");
    (server, conn)
}

/// `b` waits for `lock` as the first client; its connection and that connection's id.
fn first_in_line(server: &Server, conn: &mut Conn) -> (Conn, i64) {
    let mut client = server.connect();
    let id = client.id();
    send!(client, "LOCK.ACQUIRE", "lock", "b", LONG_MS, "WAIT", 0);
    wait_queue(conn, "lock", 1);
    (client, id)
}

/// `a` releases the lock, and in the same event loop iteration `end` stops the wait of `b`, the first client. Then either `b`
/// gets its grant, or the lock goes to `c`. `answers` are the possible results for `b`.
fn ended_right_after_its_grant(kind: ServerKind, end: impl Fn(i64) -> Vec<Vec<u8>>, answers: &[&str]) {
    let (server, mut conn) = held(kind);
    for round in 0..30 {
        let (mut b, id) = first_in_line(&server, &mut conn);
        let mut c = waiter(&server, "lock", "c", 2);
        let mut turn = vec![args!["LOCK.RELEASE", "lock", "a"], end(id)];
        if round % 2 == 0 {
            turn = [vec![args!["MULTI"]], turn, vec![args!["EXEC"]]].concat();
        }
        assert!(conn.pipeline(&turn).iter().all(|reply| !reply.is_err()));
        let mut reply_to_b = None;
        let token = wait_for("a grant for b or c", SOON, || {
            if let Received::Reply(reply) = b.receive(Duration::from_millis(10)) {
                if matches!(reply, Reply::Int(_)) {
                    release(&mut conn, "lock", "b");
                }
                assert!(reply_to_b.replace(reply).is_none(), "two replies");
            }
            c.try_recv_within(10).map(|reply| reply.token()).ok_or_else(|| reply_to_b.clone())
        });
        assert_eq!((owner(&mut conn, "lock"), number(&mut conn, "lock", "token")), (Some("c".into()), token));
        if reply_to_b.is_none()
            && let Received::Reply(reply) = b.receive(SOON)
        {
            reply_to_b = Some(reply); // it came just before that of `c`
        }
        let result = match reply_to_b {
            None => "nothing".to_owned(),
            Some(Reply::Int(_)) => "token".to_owned(),
            Some(Reply::Nil) => "null".to_owned(),
            Some(reply) => reply.err().to_owned(),
        };
        assert!(answers.iter().any(|answer| result.starts_with(answer)), "{result}");
        release(&mut conn, "lock", "c");
        hold(&mut conn, "lock", "a");
    }
    assert_eq!(stat(&server, "waiters"), 0);
}

/// Valkey does not let modules block a client that has a subscription, unless it has the fix valkey#4863.
fn cannot_block_subscribers(kind: ServerKind) -> bool {
    let Version { major, minor, patch } = kind.version();
    kind.is_valkey() && matches!((major, minor, patch), (8, 1, ..12) | (9, 0, ..8) | (9, 1, ..4))
}

server_tests! {
    fn thousands_of_clients_get_the_lock_in_order(kind: ServerKind) {
        // Two such tests may run at once, each with both ends of a connection for each waiter.
        let count = 2_000.min(raise_open_files().saturating_sub(1_000) / 4);
        let server = Server::builder(kind).arg("maxclients", count + 100).start();
        let mut conn = server.connect();
        let mut last = hold(&mut conn, "lock", "a");
        let mut waiting: Vec<Conn> = (0..count).map(|_| server.connect()).collect();
        for (n, client) in (1..).zip(&mut waiting) {
            send!(client, "LOCK.ACQUIRE", "lock", n, LONG_MS, "WAIT", 0);
            while number(&mut conn, "lock", "waiters") != n {}
        }
        cmd!(conn, "LOCK.ACQUIRE", "lock", "more", LONG_MS).nil();
        release(&mut conn, "lock", "a");
        for (n, client) in (1..=count).zip(&mut waiting) {
            let token = client.recv(SOON).token();
            assert!(token > last, "{token} after {last}");
            last = token;
            assert_eq!(cmd!(client, "LOCK.RELEASE", "lock", n).int(), 1, "a second reply would come before this");
        }
        assert_eq!((stat(&server, "handovers_total"), stat(&server, "waiters")), (count, 0));
    }

    /// The request waits for longer than its lease lasts.
    fn a_lease_begins_at_its_grant(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let began = Instant::now();
        acquire(&mut conn, "lock", "a", 600);
        let reply = cmd!(conn, "LOCK.ACQUIRE", "lock", "b", 500, "WAIT", 60_000, "WITHINFO");
        assert_eq!((reply.field("granted").int(), reply.field("ttl-ms").int()), (1, 500));
        cmd!(conn, "LOCK.ACQUIRE", "lock", "c", 1000, "WAIT", 60_000).token();
        assert!(began.elapsed() >= Duration::from_millis(600 + 500), "both leases lasted {:?}", began.elapsed());
    }

    fn a_wait_times_out_with_null_and_wait_0_never_does(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut endless = waiter(&server, "lock", "endless", 1);
        let began = Instant::now();
        let mut waiting = [900, 300, 600].map(|wait_ms| (wait_ms, asking(&server, "lock", "b", &format!("WAIT {wait_ms}"))));
        waiting.sort_by_key(|(wait_ms, _)| *wait_ms);
        for (wait_ms, client) in &mut waiting {
            client.recv(SOON).nil();
            let waited = ms(began.elapsed());
            assert!((*wait_ms..*wait_ms + 3_000).contains(&waited), "WAIT {wait_ms} took {waited} ms");
        }
        assert_eq!(queue(&mut conn, "lock"), ["endless"]);
        release(&mut conn, "lock", "a");
        endless.recv(SOON).token();
        assert_eq!(stat(&server, "wait_timeouts_total"), 3);
    }

    /// No place in the queue, no lease, and no memory.
    fn a_client_that_stops_waiting_leaves_nothing_behind(kind: ServerKind) {
        type Leave = fn(&mut Conn, Conn, i64);
        let ways: [(&str, Leave); 2] = [
            ("disconnect", |_, client, _| client.close()),
            ("CLIENT KILL", |conn, mut client, id| {
                assert_eq!(cmd!(conn, "CLIENT", "KILL", "ID", id).int(), 1);
                client.assert_closed(SOON);
            }),
        ];
        let (server, mut conn) = held(kind);
        for (name, leave) in ways {
            let mut settled = 0;
            for round in 0..400 {
                let (client, id) = first_in_line(&server, &mut conn);
                leave(&mut conn, client, id);
                wait_queue(&mut conn, "lock", 0);
                if round == 100 {
                    settled = server.used_memory();
                }
            }
            let back = |used: &u64| *used < settled + 64 * 1024;
            wait_until(&format!("the memory after {name}"), SOON, || server.used_memory(), back);
        }
        release(&mut conn, "lock", "a");
        assert_eq!((owner(&mut conn, "lock"), stat(&server, "handovers_total")), (None, 0));
    }

    fn clients_that_stopped_waiting_are_skipped(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let disconnected = waiter(&server, "lock", "b", 1);
        let mut timed_out = asking(&server, "lock", "c", "WAIT 300");
        let mut next = asking(&server, "lock", "d", "WAIT 0");
        timed_out.recv(SOON).nil();
        disconnected.close();
        wait_queue(&mut conn, "lock", 1);
        release(&mut conn, "lock", "a");
        next.recv(SOON).token();
    }

    /// Not with RELEASE and ACQUIRE in one packet, transaction or script, and not when a lease expires.
    fn no_request_overtakes_the_queue(kind: ServerKind) {
        let both = [args!["LOCK.RELEASE", "lock", "a"], args!["LOCK.ACQUIRE", "lock", "a", LONG_MS]];
        let script = "return {redis.call('LOCK.RELEASE', KEYS[1], 'a'), redis.call('LOCK.ACQUIRE', KEYS[1], 'a', '9999')}";
        for way in ["pipeline", "MULTI", "EVAL"] {
            let (server, mut conn) = held(kind);
            let mut b = waiter(&server, "lock", "b", 1);
            let replies = match way {
                "pipeline" => conn.pipeline(&both),
                "MULTI" => {
                    let all = [&[args!["MULTI"]], &both[..], &[args!["EXEC"]]].concat();
                    conn.pipeline(&all)[3].items().to_vec()
                }
                _ => cmd!(conn, "EVAL", script, 1, "lock").items().to_vec(),
            };
            assert!(replies[0].int() == 1 && replies[1].is_nil(), "{way}: {replies:?}");
            b.recv(SOON).token();
            let mut c = waiter(&server, "lock", "c", 1);
            shorten(&mut conn, "lock", "b", 100);
            while owner(&mut conn, "lock").as_deref() != Some("c") {
                cmd!(conn, "LOCK.ACQUIRE", "lock", "barger", LONG_MS).nil();
            }
            c.recv(SOON).token();
        }
    }

    fn a_client_that_releases_and_asks_again_waits_behind_the_others(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut queue = [waiter(&server, "lock", "b", 1), waiter(&server, "lock", "c", 2)];
        send!(conn, "LOCK.RELEASE", "lock", "a");
        send!(conn, "LOCK.ACQUIRE", "lock", "a", LONG_MS, "WAIT", 0);
        assert_eq!(conn.recv(SOON).int(), 1);
        let mut other = server.connect();
        for (client, name) in queue.iter_mut().zip(["b", "c"]) {
            client.recv(SOON).token();
            release(&mut other, "lock", name);
        }
        conn.recv(SOON).token();
    }

    fn wait_is_ignored_in_transactions_scripts_and_functions(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let library = "#!lua name=waits\n\
            redis.register_function('ask', function(keys, argv) \
            return redis.call('LOCK.ACQUIRE', keys[1], argv[1], '600000', 'WAIT', '60000') end)";
        cmd!(conn, "FUNCTION", "LOAD", library).no_err();
        let script = "return redis.call('LOCK.ACQUIRE', KEYS[1], ARGV[1], '600000', 'WAIT', '60000')";
        let before = lock_state(&mut conn, "lock");
        for mut client in [server.connect(), server.connect_resp3()] {
            for way in ["MULTI", "EVAL", "FCALL"] {
                let mut ask = |lock: &str| match way {
                    "MULTI" => {
                        let request = args!["LOCK.ACQUIRE", lock, "b", LONG_MS, "WAIT", 0];
                        client.pipeline(&[args!["MULTI"], request, args!["EXEC"]])[2].items()[0].clone()
                    }
                    "EVAL" => cmd!(client, "EVAL", script, 1, lock, "b"),
                    _ => cmd!(client, "FCALL", "ask", 1, lock, "b"),
                };
                ask("lock").nil();
                ask("free").token();
            }
        }
        assert_eq!(lock_state(&mut conn, "lock"), before);
    }

    fn a_subscribed_client_waits_unless_the_server_cannot_block_it(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut client = server.connect_resp3();
        send!(client, "SUBSCRIBE", "channel");
        assert!(client.recv_push(SOON).is_some());
        send!(client, "LOCK.ACQUIRE", "lock", "b", LONG_MS, "WAIT", 0);
        if cannot_block_subscribers(kind) {
            client.recv(SOON).nil();
        } else {
            wait_queue(&mut conn, "lock", 1);
            assert_eq!(cmd!(conn, "PUBLISH", "channel", "x").int(), 1);
            assert!(client.recv_push(SOON).is_some(), "messages arrive while it waits");
            release(&mut conn, "lock", "a");
            client.recv(SOON).token();
        }
        assert_eq!(stat(&server, "waiters"), 0);
    }

    /// A client that lost its connection asks again while its old request still waits.
    fn requests_of_one_owner_get_one_grant_with_the_longest_ttl(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut first = waiter(&server, "lock", "b", 1);
        let mut other = waiter(&server, "lock", "c", 2);
        let mut second = server.connect();
        send!(second, "LOCK.ACQUIRE", "lock", "b", 3 * LONG_MS, "WAIT", 0);
        wait_queue(&mut conn, "lock", 3);
        release(&mut conn, "lock", "a");
        let token = first.recv(SOON).token();
        assert_eq!(second.recv(SOON).token(), token);
        assert_eq!((number(&mut conn, "lock", "grants"), queue(&mut conn, "lock")), (2, vec!["c".to_owned()]));
        assert!(number(&mut conn, "lock", "ttl-ms") > 2 * LONG_MS);
        release(&mut conn, "lock", "b");
        other.recv(SOON).token();
    }

    /// Three clients take turns without pause: no request times out, and no two clients hold the lock at
    /// once.
    fn no_wake_up_is_lost(kind: ServerKind) {
        const ROUNDS: usize = 2_000;
        let server = Server::start(kind);
        let (inside, tokens) = (AtomicBool::new(false), Mutex::new(Vec::new()));
        thread::scope(|scope| {
            for name in ["one", "two", "three"] {
                let (server, inside, tokens) = (&server, &inside, &tokens);
                scope.spawn(move || {
                    let mut conn = server.connect();
                    for _ in 0..ROUNDS {
                        let token = cmd!(conn, "LOCK.ACQUIRE", "lock", name, LONG_MS, "WAIT", ms(SOON)).token();
                        assert!(!inside.swap(true, Ordering::SeqCst), "two are inside");
                        tokens.lock().unwrap().push(token);
                        inside.store(false, Ordering::SeqCst);
                        release(&mut conn, "lock", name);
                    }
                });
            }
        });
        let tokens = tokens.into_inner().unwrap();
        assert_eq!(tokens.len(), 3 * ROUNDS);
        assert!(tokens.is_sorted_by(|before, after| before < after), "tokens rise in the order of the grants");
    }

    fn a_grant_to_a_client_that_is_killed_at_once_goes_to_the_next(kind: ServerKind) {
        ended_right_after_its_grant(kind, |id| args!["CLIENT", "KILL", "ID", id], &["nothing"]);
    }

    /// Redis 7.0 can lose the reply here, and Redis 7.2 can crash.
    fn client_unblock_right_after_a_grant_gives_one_reply(kind: ServerKind) {
        ended_right_after_its_grant(kind, |id| args!["CLIENT", "UNBLOCK", id], &["token"]);
        ended_right_after_its_grant(kind, |id| args!["CLIENT", "UNBLOCK", id, "ERROR"], &["token", "UNBLOCKED "]);
    }

    fn client_unblock_ends_a_wait(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut unblocked = |reason: &str| {
            let (mut client, id) = first_in_line(&server, &mut conn);
            assert_eq!(cmd!(conn, "CLIENT", "UNBLOCK", id, reason).int(), 1);
            let reply = client.recv(SOON);
            assert_eq!(number(&mut client, "lock", "waiters"), 0);
            reply
        };
        unblocked("TIMEOUT").nil();
        unblocked("ERROR").assert_err_prefix("UNBLOCKED ");
    }

    fn killed_clients_are_skipped_at_the_hand_over(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut turn = vec![args!["MULTI"], args!["LOCK.RELEASE", "lock", "a"]];
        let mut doomed = Vec::new();
        for n in 1..=30 {
            let mut client = server.connect();
            turn.push(args!["CLIENT", "KILL", "ID", client.id()]);
            send!(client, "LOCK.ACQUIRE", "lock", n, LONG_MS, "WAIT", 0);
            wait_queue(&mut conn, "lock", n);
            doomed.push(client);
        }
        let mut last = waiter(&server, "lock", "last", 31);
        turn.push(args!["EXEC"]);
        conn.pipeline(&turn);
        last.recv(SOON).token();
        assert_eq!(number(&mut conn, "lock", "waiters"), 0);
    }

    /// The owner's waiting connection is killed at the hand-over. Before the grant can be revoked (the server
    /// refuses writes until then), another connection of that owner learns that it holds the lock.
    fn a_grant_that_the_owner_knows_of_is_not_revoked(kind: ServerKind) {
        for confirm in [
            args!["LOCK.ACQUIRE", "lock", "b", LONG_MS],
            args!["LOCK.EXTEND", "lock", "b", LONG_MS],
        ] {
            let (server, mut conn) = held(kind);
            let (_gone, id) = first_in_line(&server, &mut conn);
            let mut next = waiter(&server, "lock", "c", 2);
            let refuse = |replicas: u32| args!["CONFIG", "SET", "min-replicas-to-write", replicas];
            let end = args!["CLIENT", "KILL", "ID", id];
            conn.pipeline(&[args!["MULTI"], args!["LOCK.RELEASE", "lock", "a"], end, refuse(1), args!["EXEC"]]);
            let replies = conn.pipeline(&[refuse(0), confirm]);
            assert!(replies[1].int() > 0, "{replies:?}");
            next.assert_silent(400);
            release(&mut conn, "lock", "b");
            next.recv(SOON).token();
        }
    }

    fn a_command_sent_during_a_wait_is_answered_after_it(kind: ServerKind) {
        let (server, mut conn) = held(kind);
        let mut b = waiter(&server, "lock", "b", 1);
        send!(b, "ECHO", "next");
        b.assert_silent(50);
        release(&mut conn, "lock", "a");
        b.recv(SOON).token();
        assert_eq!(b.recv(SOON).text(), "next");
    }

    fn a_full_queue_refuses_requests_until_a_client_leaves(kind: ServerKind) {
        let server = Server::builder(kind)
            .arg("lockfence.max-waiters-per-lock", 2)
            .arg("lockfence.max-waiters", 3)
            .start();
        let mut conn = server.connect();
        for lock in ["one", "two"] {
            hold(&mut conn, lock, "a");
        }
        let mut ask = |lock: &str| cmd!(conn, "LOCK.ACQUIRE", lock, "more", LONG_MS, "WAIT", 5);
        let _first = waiter(&server, "one", "w1", 1);
        let second = waiter(&server, "one", "w2", 2);
        assert!(ask("one").assert_err_prefix("QUEUEFULL ").contains("max-waiters-per-lock"));
        let _third = waiter(&server, "two", "w3", 1);
        assert!(!ask("two").assert_err_prefix("QUEUEFULL ").contains("max-waiters-per-lock"));
        ask("free").token();
        second.close();
        wait_until("a free place", SOON, || ask("one"), Reply::is_nil);
        assert_eq!(info(&mut server.connect(), "one").field("waiters").int(), 1);
    }
}
