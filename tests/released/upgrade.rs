//! The rolling upgrade of docs/upgrading.md from the previous release, and the way back, while clients hold locks, wait and write.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;

use lockfence_testkit::{
    Received, Reply, Server, ServerKind, args, cmd, module, previous_release, released_module, server_tests,
    wait_for, wait_until,
};

use crate::{LONG_MS, PATIENCE};

const WORKERS: usize = 4;
const DEPOSITS_BETWEEN_STEPS: u64 = 20;

struct Pair {
    servers: [Server; 2],
    /// Held with the server's lock, and never waited for: a conflict is a second holder.
    last_token: Mutex<u64>,
    deposits: AtomicU64,
}

impl Pair {
    /// Repeats a command, which must be idempotent, until a primary answers it.
    fn ask(&self, command: &[Vec<u8>]) -> Reply {
        let not_now = ["READONLY ", "UNBLOCKED ", "LOADING ", "NOREPLICAS ", "UNCONFIRMED "];
        let answer = |server: &Server| match server.try_connect().ok()?.try_cmd(command, PATIENCE) {
            Received::Reply(Reply::Error(line)) if not_now.iter().any(|code| line.starts_with(code)) => None,
            Received::Reply(reply) => Some(reply),
            Received::Closed(_) => None,
            Received::Nothing => panic!("{server} does not answer"),
        };
        wait_for("a primary", PATIENCE, || self.servers.iter().find_map(answer).ok_or("none"))
    }

    fn deposit(&self, owner: usize) {
        let token = self.ask(&args!["LOCK.ACQUIRE", "account", owner, LONG_MS, "WAIT", 0]).token();
        let mut last_token = self.last_token.try_lock().expect("no other holder");
        assert!(token > *last_token, "token {token} came after {last_token}");
        self.ask(&args!["FENCE.WRITE", "account", *last_token, "balance", 0]).assert_err_prefix("FENCED ");
        let deposits = self.deposits.fetch_add(1, SeqCst);
        let balance = self.ask(&args!["FENCE.CALL", "account", token, "GET", "balance"]);
        assert_eq!(balance.text(), deposits.to_string(), "a write was lost");
        self.ask(&args!["FENCE.WRITE", "account", token, "balance", deposits + 1]).ok();
        *last_token = token;
        drop(last_token);
        self.ask(&args!["LOCK.RELEASE", "account", owner]).no_err();
    }

    fn wait_for_deposits(&self) {
        let wanted = self.deposits.load(SeqCst) + DEPOSITS_BETWEEN_STEPS;
        wait_until("more deposits", PATIENCE, || self.deposits.load(SeqCst), |done| *done >= wanted);
    }

    /// Restarts the replica with the other module and fails over to it; then the same for the other server.
    fn replace_module(&self, from: &Path, to: &Path) {
        let [first, second] = &self.servers;
        for (primary, replica) in [(first, second), (second, first)] {
            self.wait_for_deposits();
            replica.restart_with_module(from, to);
            replica.wait_in_sync(primary);
            self.wait_for_deposits();
            let mut conn = primary.connect();
            let waiters = || cmd!(conn, "LOCK.INFO", "exclusive").field("waiters").int();
            wait_until("the waiter", PATIENCE, waiters, |waiters| *waiters == 1);
            let fail_over = || cmd!(conn, "FAILOVER", "TO", "127.0.0.1", replica.port());
            wait_until("the primary to see its replica online", PATIENCE, fail_over, |reply| !reply.is_err());
            primary.wait_in_sync(replica);
        }
        self.wait_for_deposits();
    }

    fn turn_the_setting_on(&self) {
        self.servers.iter().for_each(|server| server.config_set("lockfence.replica-wait-ms", "15000"));
        let held = || self.servers[0].info("lockfence")["lockfence_replies_held_total"].clone();
        wait_until("a held reply", PATIENCE, held, |held| held != "0");
        self.wait_for_deposits();
    }
}

/// The operator does `work` on servers that start with `old_module`.
fn assert_nothing_is_lost(kind: ServerKind, old_module: &Path, work: impl FnOnce(&Pair) + Send) {
    let servers = [(); 2].map(|()| Server::builder(kind).module(old_module).start());
    servers[1].replicate_from(&servers[0]);
    servers[1].wait_in_sync(&servers[0]);
    let pair = &Pair { servers, last_token: 1.into(), deposits: 0.into() };
    pair.ask(&args!["SET", "balance", 0]).ok();
    let modes = [("exclusive", Vec::new()), ("shared", args!["SHARED"]), ("limit", args!["LIMIT", 2])];
    let held = modes.map(|(lock, mode)| {
        (lock, pair.ask(&[args!["LOCK.ACQUIRE", lock, "holder", LONG_MS], mode].concat()).token())
    });

    thread::scope(|scope| {
        let wait = |lock| pair.ask(&args!["LOCK.ACQUIRE", lock, "waiter", LONG_MS, "WAIT", 0]).token();
        let waiters = held.map(|(lock, _)| scope.spawn(move || wait(lock)));
        let operator = scope.spawn(|| work(pair));
        thread::scope(|scope| {
            let operator = &operator;
            for owner in 0..WORKERS {
                scope.spawn(move || {
                    while !operator.is_finished() {
                        pair.deposit(owner);
                    }
                });
            }
        });
        for ((lock, token), waiter) in held.into_iter().zip(waiters) {
            assert!(!waiter.is_finished(), "the wait for {lock} has ended");
            pair.ask(&args!["FENCE.WRITE", lock, token, "data", lock]).ok();
            assert_eq!(pair.ask(&args!["LOCK.RELEASE", lock, "holder"]).int(), 1);
            assert!(waiter.join().unwrap() > token);
        }
    });
    let [primary, replica] = &pair.servers;
    replica.wait_in_sync(primary);
    assert_eq!(primary.digest(), replica.digest());
}

server_tests! {
    #[ignore = "long: make test-all"]
    fn with_the_setting_on_an_upgrade_and_the_way_back_lose_nothing(kind: ServerKind) {
        let old = released_module(previous_release());
        assert_nothing_is_lost(kind, &old, |pair| {
            pair.turn_the_setting_on();
            pair.replace_module(&old, &module());
            pair.replace_module(&module(), &old);
        });
    }
}
