//! Work and memory do not outgrow the job: the timer keeps up with commands, and expired holders slow no command.

use std::time::Duration;

use crate::clock::Shifted;
use crate::common::{LONG_MS, number, owner, words};
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, encode, server_tests};

/// Far more than one run of the timer does by its own limits.
const BATCH: u64 = 6000;
const BATCHES: u64 = 3;

/// The client goes on only in a later turn of the server's loop, after the timers.
const NEXT_TURN: &str = "BLPOP nothing 0.001";

/// Sends `LOCK.ACQUIRE` for the locks from ARGV[1] to ARGV[2]. The other arguments follow the lock's name.
const ACQUIRE_MANY: &str = "for n = ARGV[1], ARGV[2] do redis.call('LOCK.ACQUIRE', n, unpack(ARGV, 3)) end";

fn acquire_many(first: u64, count: u64, rest: &str) -> Vec<Vec<u8>> {
    [args!["EVAL", ACQUIRE_MANY, 0, first, first + count - 1], words(rest)].concat()
}

/// A pipeline whose scripts need seconds of processor time in a debug build, and so far longer on a busy machine.
#[track_caller]
fn heavy_pipeline(conn: &mut Conn, commands: &[Vec<Vec<u8>>]) -> Vec<Reply> {
    const PATIENCE: Duration = Duration::from_secs(300);
    conn.send_raw(&commands.iter().flat_map(|command| encode(command)).collect::<Vec<_>>());
    commands.iter().map(|_| conn.recv(PATIENCE).no_err()).collect()
}

/// Makes a backlog for the timer, and then more such work in each turn of the server's loop. Returns the field of INFO before
/// each batch. All is sent at once, so the server is never idle.
fn progress_under_load(conn: &mut Conn, request: &str, field: &str) -> Vec<u64> {
    let mut commands = vec![acquire_many(0, BATCH * BATCHES, request), args!["DEBUG", "SLEEP", "0.4"]];
    for batch in BATCHES..2 * BATCHES {
        commands.extend([
            words(NEXT_TURN),
            args!["INFO", "lockfence"],
            acquire_many(batch * BATCH, BATCH, request),
        ]);
    }
    let replies = heavy_pipeline(conn, &commands).into_iter();
    let infos = replies.zip(&commands).filter(|(_, command)| command[0] == b"INFO");
    let number = |info: &str| info.lines().find_map(|line| line.strip_prefix(field)?.parse().ok()).unwrap();
    infos.map(|(info, _)| number(&info.text())).collect()
}

/// The server's processor time for each of many such commands, in µs.
fn cost_us(server: &Server, command: impl Fn(usize) -> String) -> f64 {
    const TIMES: usize = 500;
    let used = || {
        let cpu = server.info("cpu");
        cpu.iter()
            .filter(|(name, _)| name.ends_with("main_thread"))
            .map(|(_, s)| s.parse::<f64>().unwrap())
            .sum::<f64>()
    };
    let commands: Vec<_> = (0..TIMES).map(|n| words(&command(n))).collect();
    let before = used();
    server.connect().pipeline(&commands).into_iter().for_each(|reply| drop(reply.no_err()));
    (used() - before) * 1e6 / TIMES as f64
}

server_tests! {
    fn idle_records_go_as_fast_as_new_ones_come(kind: ServerKind) {
        let shifted = Shifted::start(Server::builder(kind).arg("lockfence.idle-ttl-ms", 100));
        shifted.step(60); // past the restart floor
        let dropped = progress_under_load(&mut shifted.server.connect(), "me 1", "lockfence_idle_records_dropped_total:");
        assert!(dropped.last() >= Some(&((BATCHES - 1) * BATCH)), "{dropped:?}");
    }

    fn one_run_drops_only_a_few_records_with_many_holders(kind: ServerKind) {
        const READERS: &str = "for lock = 1, 30 do for n = 1, 500 do redis.call('LOCK.ACQUIRE', lock, n, 600000, 'SHARED') end end
            for lock = 1, 30 do for n = 1, 500 do redis.call('LOCK.EXTEND', lock, n, 1) end end";
        let shifted = Shifted::start(Server::builder(kind).arg("lockfence.idle-ttl-ms", 100));
        shifted.step(60); // past the restart floor
        let commands = [args!["EVAL", READERS, 0], args!["DEBUG", "SLEEP", "0.4"], words(NEXT_TURN), args!["DBSIZE"]];
        let left = heavy_pipeline(&mut shifted.server.connect(), &commands)[3].int();
        assert!((15..30).contains(&left), "{left} records are left");
    }

    #[ignore = "long: make test-all"]
    fn a_reader_past_the_limit_gets_an_error(kind: ServerKind) {
        const READERS: &str = "for n = ARGV[1], ARGV[1] + 49999 do redis.call('LOCK.ACQUIRE', 'doc', n, 3600000, 'SHARED') end";
        let server = Server::builder(kind).arg("lockfence.lease-file", "no").start();
        let mut conn = server.connect();
        (0..20).for_each(|batch| cmd!(conn, "EVAL", READERS, 0, batch * 50_000).nil());
        for request in ["LOCK.ACQUIRE doc late 1000 SHARED", "LOCK.ACQUIRE doc late 1000 SHARED WAIT 1000"] {
            conn.cmd(words(request)).assert_err_prefix("ERR lock \"doc\" has reached the limit of 1000000 readers");
        }
        cmd!(conn, "LOCK.ACQUIRE", "doc", "writer", LONG_MS).nil();
        cmd!(conn, "LOCK.ACQUIRE", "doc", 7, LONG_MS, "SHARED").token();
    }

    fn places_end_as_fast_as_new_ones_come(kind: ServerKind) {
        let server = Server::builder(kind).arg("lockfence.max-waiters", 100_000).start();
        let mut conn = server.connect();
        heavy_pipeline(&mut conn, &[acquire_many(0, 2 * BATCHES * BATCH, &format!("holder {LONG_MS}"))])[0].nil();
        let ended = progress_under_load(&mut conn, "me 1000 KEEP 1", "lockfence_wait_timeouts_total:");
        assert!(ended.last() >= Some(&((BATCHES - 1) * BATCH)), "{ended:?}");
    }

    /// Processor time does not depend on other processes. Reading all holders takes a hundred times as long.
    fn expired_holders_slow_no_command(kind: ServerKind) {
        const EXPIRED: usize = 20_000;
        let server = Server::start(kind);
        let mut conn = server.connect();
        let for_readers = |conn: &mut Conn, command: &str| {
            let script = format!("for n = 1, {EXPIRED} do redis.call({command}) end");
            heavy_pipeline(conn, &[args!["EVAL", script, 0]])[0].nil();
        };
        for_readers(&mut conn, &format!("'LOCK.ACQUIRE', 'lock', n, {LONG_MS}, 'SHARED'"));
        cmd!(conn, "LOCK.ACQUIRE", "lock", "survivor", LONG_MS, "SHARED").token();
        let commands = [
            "LOCK.ACQUIRE lock writer 1000",
            "LOCK.ACQUIRE lock writer 1000 WITHINFO",
            "LOCK.INFO lock",
            "LOCK.INFO lock FULL",
            "LOCK.BREAK lock MAXTOKEN 1",
        ];
        let costs = || commands.map(|command| cost_us(&server, |_| command.to_owned()));
        let joining = |name: &str| cost_us(&server, |n| format!("LOCK.ACQUIRE lock {name}{n} {LONG_MS} SHARED"));
        let (live, joining_live) = (costs(), joining("early"));
        for_readers(&mut conn, "'LOCK.EXTEND', 'lock', n, 1");
        cmd!(conn, "DEBUG", "SLEEP", "0.01").ok();
        assert_eq!(owner(&mut conn, "lock").as_deref(), Some("survivor"));
        for ((command, live), expired) in commands.iter().zip(live).zip(costs()) {
            assert!(expired < 10.0 * live, "{command}: {expired} µs, against {live} µs");
        }
        let joining_expired = joining("late");
        assert!(joining_expired < 10.0 * joining_live, "{joining_expired} µs, against {joining_live} µs");
        assert_eq!(number(&mut conn, "lock", "holders"), 1001);
    }
}
