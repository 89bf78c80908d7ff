//! Replication, failovers and other changes of role.

use std::time::{Duration, Instant};

use crate::common::{
    LONG_MS, SOON, acquire, assert_same_data, hold, info, number, owner, pair, release, shorten,
    shorten_and_send, stat, wait_free, wait_queue, waiter, waiter_with,
};
use lockfence_testkit::{
    Conn, Direction, Proxy, Received, ReplicationStream, Reply, Server, ServerKind, cmd, send, server_tests,
    wait_until,
};

const EFFECT: &str = "LF.LOG";

/// A command in one string, as arguments; `T` is the token of `lock`.
fn words(conn: &mut Conn, command: &str) -> Vec<Vec<u8>> {
    let token =
        if command.contains(" T ") { number(conn, "lock", "counter").to_string() } else { String::new() };
    let word = |word: &str| if word == "T" { token.clone() } else { word.to_owned() }.into_bytes();
    command.split(' ').map(word).collect()
}

/// A client that waits at a server that becomes a replica gets an error or is disconnected, unless it got the
/// lock before.
#[track_caller]
fn assert_dismissed(mut client: Conn) {
    match client.receive(SOON) {
        Received::Reply(Reply::Int(_)) | Received::Closed(_) => {}
        Received::Reply(reply) => {
            // READONLY if the server had not read the request before.
            let line = reply.err();
            assert!(["UNBLOCKED ", "READONLY "].iter().any(|code| line.starts_with(code)), "{line}");
        }
        Received::Nothing => panic!("it still waits at a replica"),
    }
    assert!(!matches!(client.receive(Duration::from_millis(20)), Received::Reply(_)), "a second reply");
}

/// Many locks, so that a snapshot takes a while.
fn many_locks(conn: &mut Conn) {
    let script = "for i = 1, 5000 do redis.call('LOCK.ACQUIRE', 'many:' .. i, 'me', '600000') end";
    cmd!(conn, "EVAL", script, 0).no_err();
}

server_tests! {
    fn replicas_get_the_result_of_each_command_and_have_the_same_data(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut stream = ReplicationStream::attach(&server);
        let mut conn = server.connect();
        // From version 7.2, a client's WAIT covers a repeat only if the repeat is replicated.
        let repeat = if kind.is_valkey() || kind.redis_at_least(7, 2) { &[EFFECT][..] } else { &[] };
        for (command, sent) in [
            ("LOCK.ACQUIRE lock a 600000", &[EFFECT][..]),
            ("LOCK.ACQUIRE lock a 900000", &[EFFECT]),
            ("LOCK.ACQUIRE lock b 600000", &[]),
            ("LOCK.ACQUIRE lock b 600000 WAIT 10", &[]),
            ("LOCK.EXTEND lock a 600000", &[EFFECT]),
            ("LOCK.EXTEND lock b 600000", &[]),
            ("LOCK.RELEASE lock b", repeat),
            ("LOCK.BREAK lock", &[EFFECT]),
            ("LOCK.ACQUIRE lock a 600000 SHARED", &[EFFECT]),
            ("LOCK.ACQUIRE lock b 600000 SHARED", &[EFFECT]),
            ("LOCK.BREAK lock MAXTOKEN 1", repeat),
            ("LOCK.RELEASE lock a", &[EFFECT]),
            ("FENCE.ADVANCE fence 10", &[EFFECT]),
            ("FENCE.ADVANCE fence 10", repeat),
            ("FENCE.ADVANCE fence 10 PX 600000", &[EFFECT]),
            ("FENCE.WRITE lock T data x", &["SET data x"]),
            ("RENAME lock other", &["RENAME lock other"]),
            ("MOVE other 1", &["MOVE other 1"]),
            ("DEL fence", &["DEL fence"]),
        ] {
            let command_words = words(&mut conn, command);
            conn.cmd(command_words).no_err();
            let lines = stream.lines_until_now(&server);
            let lines: Vec<_> = lines.iter().filter(|line| !line.starts_with("SELECT")).collect();
            let same = lines.len() == sent.len()
                && lines.iter().zip(sent).all(|(line, sent)| line.to_uppercase().starts_with(&sent.to_uppercase()));
            assert!(same, "{command} sent {lines:?}");
            assert_same_data(&server, &replica);
        }
        let script = "local t = redis.call('LOCK.ACQUIRE', KEYS[1], 'me', '60000') redis.call('SET', KEYS[2], t) \
             return redis.call('LOCK.RELEASE', KEYS[1], 'me')";
        cmd!(conn, "EVAL", script, 2, "script", "data").int();
        let lines = stream.lines_until_now(&server);
        assert!(lines.contains(&"MULTI".to_owned()) && lines.last().unwrap() == "EXEC", "not one unit: {lines:?}");
        assert_same_data(&server, &replica);
    }

    fn grants_to_waiting_clients_survive_a_failover(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        let stale = hold(&mut conn, "released", "first");
        hold(&mut conn, "ended", "first");
        let mut next = ["released", "ended"].map(|lock| waiter(&primary, lock, "second", 1));
        release(&mut conn, "released", "first");
        shorten(&mut conn, "ended", "first", 1);
        let tokens = next.each_mut().map(|client| client.recv(SOON).token());
        replica.wait_in_sync(&primary);
        primary.kill9();
        replica.promote();
        let mut conn = replica.connect();
        for (lock, token) in ["released", "ended"].into_iter().zip(tokens) {
            assert_eq!((owner(&mut conn, lock).as_deref(), number(&mut conn, lock, "token")), (Some("second"), token));
            assert!((LONG_MS - 60_000..=LONG_MS).contains(&number(&mut conn, lock, "ttl-ms")));
            assert_eq!(hold(&mut conn, lock, "second"), token, "its holder goes on");
        }
        cmd!(conn, "FENCE.WRITE", "released", stale, "data", "late").assert_err_prefix("FENCED ");
    }

    fn a_lease_expires_in_time_after_a_failover_to_a_replica_that_lagged(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        replica.pause();
        let granted = Instant::now();
        acquire(&mut primary.connect(), "lock", "me", 4000);
        std::thread::sleep(Duration::from_millis(1000)); // the fault itself
        replica.resume();
        replica.wait_in_sync(&primary);
        replica.promote();
        assert!(number(&mut replica.connect(), "lock", "ttl-ms") <= 3000);
        cmd!(replica.connect(), "LOCK.ACQUIRE", "lock", "next", LONG_MS, "WAIT", 0).token();
        let after = granted.elapsed();
        assert!(after >= Duration::from_millis(3990) && after < Duration::from_secs(12), "granted after {after:?}");
    }

    /// While its primary is stopped it grants no lock and drops no record, but shows that the lease has
    /// expired.
    fn a_replica_makes_no_decisions(kind: ServerKind) {
        let primary = Server::start(kind);
        let replica = Server::builder(kind).arg("lockfence.idle-ttl-ms", 100).start();
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "lock", "me");
        let mut next = waiter(&primary, "lock", "next", 1);
        // Until the primary is stopped, too few replicas keep the lock from the waiter.
        shorten_and_send(&mut conn, "lock", "me", 100, "CONFIG SET min-replicas-to-write 2");
        conn.recv(SOON).ok();
        replica.wait_in_sync(&primary);
        primary.pause();
        let mut there = replica.connect();
        wait_free(&mut there, "lock");
        there.assert_silent(500);
        let seen = info(&mut there, "lock");
        assert_eq!((seen.field("ttl-ms").int(), seen.field("counter").token()), (0, token));
        primary.resume();
        primary.config_set("min-replicas-to-write", "0");
        assert!(next.recv(SOON).token() > token);
        assert_same_data(&primary, &replica);
    }

    fn a_full_sync_replaces_all_locks_and_ends_waits(kind: ServerKind) {
        for load in ["disabled", "swapdb"] {
            let primary = Server::start(kind);
            let replica = Server::builder(kind).arg("repl-diskless-load", load).start();
            let token = hold(&mut primary.connect(), "both", "theirs");
            let mut own = replica.connect();
            hold(&mut own, "own", "me");
            hold(&mut own, "both", "me");
            let waiting = waiter(&replica, "both", "w", 1);
            shorten(&mut own, "both", "me", 1500);
            replica.replicate_from(&primary);
            assert_dismissed(waiting);
            assert_same_data(&primary, &replica);
            // The old lease would expire now.
            own.assert_silent(1600);
            assert_eq!(number(&mut own, "both", "token"), token);
            assert_eq!(cmd!(own, "EXISTS", "own").int(), 0);
        }
    }

    fn a_full_sync_recovers_from_lost_connections(kind: ServerKind) {
        for load in ["disabled", "swapdb", "on-empty-db"] {
            let primary = Server::builder(kind).arg("rdb-key-save-delay", 50).start();
            let replica = Server::builder(kind).arg("repl-diskless-load", load).start();
            many_locks(&mut primary.connect());
            let link = Proxy::to(&primary);
            cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).ok();
            for _ in 0..2 {
                let before = link.stats().bytes_to_client;
                // A piece at a time, so that the snapshot is not complete before the cut.
                let sent = || {
                    link.hold_after(Direction::ToClient, 1);
                    link.stats().bytes_to_client - before
                };
                wait_until("a part of the snapshot", SOON, sent, |bytes| *bytes > 100_000);
                link.cut();
            }
            link.pass();
            assert_same_data(&primary, &replica);
            replica.assert_alive();
        }
    }

    fn a_partial_sync_brings_the_missed_changes(kind: ServerKind) {
        let (primary, replica) = (Server::start(kind), Server::start(kind));
        let link = Proxy::to(&primary);
        cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).ok();
        replica.wait_in_sync(&primary);
        let full = primary.info("stats")["sync_full"].clone();
        let mut conn = primary.connect();
        for fault in [Proxy::refuse, |link: &Proxy| link.hold(Direction::ToClient)] {
            fault(&link);
            acquire(&mut conn, "lock", "first", 100);
            let token = cmd!(conn, "LOCK.ACQUIRE", "lock", "second", LONG_MS, "WAIT", 0).token();
            cmd!(conn, "FENCE.WRITE", "lock", token, "data", "second").ok();
            link.pass();
            assert_same_data(&primary, &replica);
            release(&mut conn, "lock", "second");
        }
        assert_eq!(primary.info("stats")["sync_full"], full, "no further full sync");
    }

    fn a_demotion_ends_waits_and_grants_nothing(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "lock", "me");
        let mut waiting: Vec<Conn> = (1..=3).map(|place| waiter(&primary, "lock", &format!("w{place}"), place)).collect();
        if kind.is_valkey() {
            // Valkey does not unblock clients that can follow a redirect.
            let mut client = primary.connect();
            cmd!(client, "CLIENT", "CAPA", "REDIRECT").ok();
            send!(client, "LOCK.ACQUIRE", "lock", "w", LONG_MS, "WAIT", 0);
            wait_queue(&mut conn, "lock", 4);
            waiting.push(client);
        }
        replica.wait_in_sync(&primary);
        replica.promote();
        primary.replicate_from(&replica);
        waiting.into_iter().for_each(assert_dismissed);
        let grants = stat(&primary, "grants_total");
        release(&mut replica.connect(), "lock", "me");
        assert!(hold(&mut replica.connect(), "lock", "you") > token);
        assert_same_data(&replica, &primary);
        assert_eq!((stat(&primary, "grants_total"), stat(&primary, "waiters")), (grants, 0));
    }

    fn the_failover_command_keeps_leases_and_ends_waits(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "lock", "me");
        let waiting = waiter(&primary, "lock", "w", 1);
        // Each lease that expires is a chance to write while FAILOVER forbids it.
        let mut clients: Vec<Conn> = (0..30).map(|_| primary.connect()).collect();
        for (n, client) in (0..).zip(&mut clients) {
            acquire(&mut conn, n, "me", 100 + 10 * n);
            send!(client, "LOCK.ACQUIRE", n, "w", LONG_MS, "WAIT", 0);
        }
        cmd!(conn, "FAILOVER").ok();
        let role = |server: &Server| server.info("replication")["role"].clone();
        wait_until("the old primary to follow", SOON, || role(&primary), |role| role == "slave");
        wait_until("the replica to lead", SOON, || role(&replica), |role| role == "master");
        assert_dismissed(waiting);
        clients.into_iter().for_each(assert_dismissed);
        assert_same_data(&replica, &primary);
        let mut conn = replica.connect();
        assert_eq!(number(&mut conn, "lock", "token"), token);
        release(&mut conn, "lock", "me");
        assert!(hold(&mut conn, "lock", "you") > token);
    }

    fn two_servers_can_change_roles_again_and_again(kind: ServerKind) {
        let (first, second) = pair(kind);
        let mut last = 0;
        for round in 0..6 {
            let (primary, replica) = if round % 2 == 0 { (&first, &second) } else { (&second, &first) };
            let mut conn = primary.connect();
            let token = hold(&mut conn, "lock", "me");
            assert!(token > last, "{token} after {last}");
            let mut waiting = vec![waiter(primary, "lock", "w1", 1), waiter_with(primary, "lock", "w2", "WAIT 9999", 2)];
            acquire(&mut conn, "brief", "me", 30);
            for n in 0..5 {
                let mut client = primary.connect();
                send!(client, "LOCK.ACQUIRE", "brief", n, 20, "WAIT", 0);
                waiting.push(client);
            }
            replica.wait_in_sync(primary);
            replica.promote();
            primary.replicate_from(replica);
            waiting.into_iter().for_each(assert_dismissed);
            assert_same_data(replica, primary);
            let mut conn = replica.connect();
            cmd!(conn, "LOCK.BREAK", "brief").int();
            cmd!(conn, "LOCK.BREAK", "lock").int();
            last = number(&mut conn, "lock", "counter");
        }
    }

    fn a_replica_of_a_replica_has_the_same_data_also_after_a_crash(kind: ServerKind) {
        let (primary, last) = (Server::start(kind), Server::start(kind));
        let middle = crate::common::with_aof(kind).start();
        middle.replicate_from(&primary);
        middle.wait_in_sync(&primary);
        last.replicate_from(&middle);
        last.wait_in_sync(&middle);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "lock", "me");
        cmd!(conn, "FENCE.ADVANCE", "fence", 5).int();
        middle.wait_in_sync(&primary);
        assert_same_data(&middle, &last);
        let digest = primary.digest();
        primary.kill9();
        middle.kill9();
        middle.restart();
        assert_eq!(middle.digest(), digest);
        middle.promote();
        assert!(hold(&mut middle.connect(), "fresh", "me") > token);
    }

    /// With `redis.set_repl`, which elsewhere affects only the server's own commands (redis#15695).
    fn a_script_can_turn_off_replication_of_locks_only_from_redis_8_12(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let script = "redis.set_repl(redis.REPL_NONE) return redis.call('LOCK.ACQUIRE', KEYS[1], 'me', 600000)";
        let token = cmd!(primary.connect(), "EVAL", script, 1, "lock").token();
        if kind.redis_at_least(8, 12) {
            replica.wait_in_sync(&primary);
            assert_eq!(cmd!(replica.connect(), "EXISTS", "lock").int(), 0);
        } else {
            assert_same_data(&primary, &replica);
            assert_eq!(number(&mut replica.connect(), "lock", "token"), token);
        }
    }
}
