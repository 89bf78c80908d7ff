//! Runs the workers beside an operator and a subscriber for each primary, and checks what they leave.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lockfence_testkit::{Conn, Reply, Server, args, cmd, wait_until};

use crate::coverage::Coverage;
use crate::form::{Form, load_function};
use crate::worker::{Account, Worker};
use crate::{LONG_MS, PATIENCE, profile};

const ACCOUNTS: usize = 6;
const DEPOSITS_MIN: u64 = 10;
const WORKERS: usize = 24;
/// The policy, how far `maxmemory` is above the memory in use, and for how many pauses. The limit follows the memory in
/// use because the servers' own buffers differ by megabytes.
const MEMORY_PHASES: [(&str, i64, u32); 4] = [
    ("noeviction", 0, 2),
    ("noeviction", -100_000, 1),
    ("volatile-lru", -100_000, 1),
    ("volatile-lru", 1 << 20, 10),
];
const OPERATOR_PAUSE: Duration = Duration::from_millis(100);
const NO_LISTING_IN_MULTI: &str = "ERR in a cluster, LOCK.LIST cannot run inside MULTI";

pub(crate) struct Shard<'a> {
    pub(crate) primary: &'a Server,
    pub(crate) replica: &'a Server,
}

/// Ends the load when its thread ends, also by a panic.
struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn repeat(ended: &AtomicBool, mut step: impl FnMut()) {
    let _end = EndOnDrop(ended);
    while !ended.load(Ordering::Relaxed) {
        step();
    }
}

pub(crate) fn run<'a>(shards: &[Shard<'a>], primary_of: impl Fn(&str) -> &'a Server) {
    let length = Duration::from_secs(lockfence_testkit::by_length(5, 5, 600));
    let tags = (0..ACCOUNTS).map(|number| format!("{{acct:{number}}}"));
    let accounts: Vec<_> = tags.map(|tag| Account::open(primary_of(&tag), tag)).collect();
    shards.iter().for_each(|shard| load_function(shard.primary));
    let coverage = &Coverage::new(shards[0].primary);
    let (ended, began) = (&AtomicBool::new(false), Instant::now());
    thread::scope(|scope| {
        let _end = EndOnDrop(ended);
        for shard in shards {
            // Before the operator lowers `maxmemory`, because Redis 8.8 then refuses to subscribe.
            let mut subscriber = subscribe(shard.primary);
            scope.spawn(move || repeat(ended, || drop(subscriber.try_recv_within(100))));
            scope.spawn(|| operate(shard, coverage, ended));
        }
        for (seed, account) in (0..).zip(accounts.iter().cycle().take(WORKERS)) {
            let mut worker = Worker::new(account, coverage, seed);
            scope.spawn(move || repeat(ended, || worker.step()));
        }
        // A slow machine gets more time, until all that the profile is there for has happened.
        while !ended.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_secs(1));
            if began.elapsed() < length {
                continue;
            }
            let mut missing = coverage.missing();
            missing.extend(shards.iter().flat_map(|shard| missing_signs(shard.primary)));
            let deposits: Vec<_> = accounts.iter().map(Account::deposits).collect();
            if missing.is_empty() && deposits.iter().all(|count| *count >= DEPOSITS_MIN) {
                break;
            }
            assert!(
                began.elapsed() < length + PATIENCE,
                "too few deposits in {deposits:?}, or no {missing:?}"
            );
        }
    });
    let deposits: u64 = accounts.iter().map(Account::deposits).sum();
    println!("{deposits} deposits in {:.0?}", began.elapsed());
    shards.iter().for_each(compare_copies);
    accounts.iter().for_each(Account::audit);
}

fn missing_signs(server: &Server) -> Vec<String> {
    let info = server.info("everything");
    profile::signs(server)
        .into_iter()
        .filter(|sign| info.get(sign).is_none_or(|value| value == "0"))
        .collect()
}

/// Keeps the primary near its memory limit, rewrites its AOF, and watches both servers.
fn operate(shard: &Shard<'_>, coverage: &Coverage, ended: &AtomicBool) {
    let mut conns = [shard.primary.connect(), shard.replica.connect()];
    let queries = [
        args!["INFO", "everything"],
        args!["LOCK.LOG"],
        args!["LOCK.TOP"],
        args!["LOCK.LIST", 0],
        args!["SCAN", 0, "TYPE", "lockfence"],
    ];
    repeat(ended, || {
        cmd!(conns[0], "BGREWRITEAOF"); // refused while one is under way
        for (policy, headroom, pauses) in MEMORY_PHASES {
            let memory = shard.primary.info("memory");
            let bytes = |field: &str| memory[field].parse::<i64>().unwrap();
            let limit = bytes("used_memory") - bytes("mem_not_counted_for_evict") + headroom;
            cmd!(conns[0], "CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy).ok();
            thread::sleep(OPERATOR_PAUSE * pauses);
        }
        for reply in conns.iter_mut().flat_map(|conn| conn.pipeline(&queries)) {
            reply.no_err();
        }
        for form in Form::ALL {
            let replies = form.ask(None, &queries, |pipeline| conns[0].pipeline(pipeline));
            let is_expected = |reply: &Reply| {
                !reply.is_err() || form.lacked_memory(reply) || reply.err() == NO_LISTING_IN_MULTI
            };
            assert!(replies.iter().all(is_expected), "{form:?}: {replies:?}");
            coverage.note(form, &queries, &replies);
        }
    });
}

fn subscribe(server: &Server) -> Conn {
    let mut conn = server.connect();
    cmd!(conn, "PSUBSCRIBE", "__keyspace@0__:*:balance", "__keyspace@0__:*:lock").no_err();
    conn
}

/// The primary, its replica and its AOF have the same data.
fn compare_copies(&Shard { primary, replica }: &Shard<'_>) {
    let info = primary.info("everything");
    let figures = [
        "total_commands_processed",
        "lockfence_grants_total",
        "evicted_keys",
        "errorstat_OOM",
        "aof_rewrites",
    ];
    println!("{primary}: {}", figures.map(|name| format!("{name} {}", info[name])).join(", "));

    let mut conn = primary.connect();
    cmd!(conn, "CONFIG", "SET", "maxmemory", 0, "lockfence.idle-ttl-ms", LONG_MS).ok();
    let wait_for_zero = |field: &str| {
        wait_until(field, PATIENCE, || primary.info("everything")[field].clone(), |value| value == "0");
    };
    wait_for_zero("lockfence_waiters");
    wait_for_zero("aof_rewrite_scheduled");
    wait_for_zero("aof_rewrite_in_progress");
    let digests = || (primary.digest(), replica.digest());
    wait_until("the replica to have the primary's data", PATIENCE, digests, |(one, other)| one == other);
    cmd!(conn, "DEBUG", "LOADAOF").ok();
    wait_until("the AOF to have the replica's data", PATIENCE, digests, |(one, other)| one == other);
    for server in [primary, replica] {
        assert_eq!(server.info("lockfence")["lockfence_unapplied_changes"], "0", "{server}");
        let log = server.log();
        let alarms = ["BUG REPORT", "CRITICAL", "panicked at"];
        assert!(!alarms.iter().any(|alarm| log.contains(alarm)), "{server}:\n{log}");
    }
}
