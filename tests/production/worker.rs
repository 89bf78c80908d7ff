//! A client that sends every command in pipelines and in every form, and checks each reply.

use std::sync::RwLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use lockfence_testkit::{Conn, Random, Received, Reply, Server, args, cmd, encode, wait_until};

use crate::coverage::Coverage;
use crate::form::{Command, Form};
use crate::profile::{PASSWORD, USER};
use crate::{LONG_MS, PATIENCE};

const WAIT_MS: u64 = 200;
const PERMITS: u64 = 2;
/// How many commands a batch has, and how long their values are.
const BATCH: (usize, usize) = (250, 1);
/// As many bytes, for a server on which each command takes a round trip to the replica.
const HELD_BATCH: (usize, usize) = (20, 1000);
/// A busy machine can stall the replica for a second. The command may or may not have run.
const UNCONFIRMED: &str = "UNCONFIRMED ";
const JOBS: i64 = 3;
const CACHE_ENTRIES: u64 = 500;
const CACHE_ENTRY_BYTES_MAX: usize = 8000;
const REQUEUE: &str = "
    redis.call('FENCE.CHECK', KEYS[1], ARGV[1], 'RECEIPT')
    local job = redis.call('FENCE.CALL', KEYS[1], ARGV[1], 'LPOP', KEYS[2])
    return redis.call('FENCE.CALL', KEYS[1], ARGV[1], 'RPUSH', KEYS[2], job)";

/// Keys with one hash tag, and what their workers know about them.
pub(crate) struct Account<'a> {
    server: &'a Server,
    tag: String,
    holds_replies: bool,
    /// Held in the mode of the server's lock, and never waited for: a conflict is a second holder.
    last_token: RwLock<u64>,
    permits_in_use: AtomicU64,
    deposits: AtomicU64,
}

impl<'a> Account<'a> {
    pub(crate) fn open(server: &'a Server, tag: String) -> Self {
        let holds_replies = server.info("lockfence")["lockfence_replica_wait_ms"] != "0";
        let account = Self {
            server,
            tag,
            holds_replies,
            last_token: 1.into(),
            permits_in_use: 0.into(),
            deposits: 0.into(),
        };
        let mut conn = server.connect();
        cmd!(conn, "SET", account.key("balance"), 0).ok();
        let advance =
            || server.connect().try_cmd(args!["FENCE.ADVANCE", account.key("fence-at-2"), 2], PATIENCE);
        wait_until(
            "the first write",
            PATIENCE,
            advance,
            |got| matches!(got, Received::Reply(reply) if !reply.is_err()),
        );
        for job in 0..JOBS {
            cmd!(conn, "RPUSH", account.key("jobs"), job).int();
        }
        account
    }

    /// How many deposits the server has confirmed.
    pub(crate) fn deposits(&self) -> u64 {
        self.deposits.load(SeqCst)
    }

    pub(crate) fn audit(&self) {
        self.audit_on(&mut self.server.connect());
    }

    fn audit_on(&self, conn: &mut Conn) {
        let replies = conn.pipeline(&[args!["GET", self.key("balance")], args!["LLEN", self.key("jobs")]]);
        assert_eq!(
            replies[0].text(),
            self.deposits().to_string(),
            "a write was lost, or a stale one accepted"
        );
        assert_eq!(replies[1].int(), JOBS, "half of a transaction was applied");
    }

    /// Shows whether a missing reply is stuck in the module or in the server's buffers.
    fn server_state(&self) -> String {
        let replies = self.server.connect().pipeline(&[args!["CLIENT", "LIST"], args!["INFO", "lockfence"]]);
        replies.iter().map(Reply::text).collect()
    }

    fn key(&self, name: &str) -> String {
        format!("{}:{name}", self.tag)
    }
}

pub(crate) struct Worker<'a> {
    account: &'a Account<'a>,
    coverage: &'a Coverage,
    conn: Conn,
    random: Random,
}

impl<'a> Worker<'a> {
    pub(crate) fn new(account: &'a Account<'a>, coverage: &'a Coverage, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut conn = account.server.connect_as(USER, PASSWORD);
        cmd!(conn, "HELLO", random.pick(&[2, 3])).no_err();
        Self { account, coverage, conn, random }
    }

    pub(crate) fn step(&mut self) {
        match self.random.below(12) {
            0..=3 => self.with_lock("lock", &[], Self::write),
            4 => self.with_lock("lock", &args!["SHARED"], Self::read),
            5 => self.with_lock("permits", &args!["LIMIT", PERMITS], Self::use_permit),
            6 | 7 => self.with_lock("batch", &args!["SHARED"], Self::write_a_batch),
            8..=10 => self.disturb_short_leases(),
            _ => self.fill_cache(),
        }
    }

    fn owner(&mut self) -> String {
        format!("worker/{:x}", self.random.number())
    }

    fn form(&mut self) -> Form {
        *self.random.pick(&Form::ALL)
    }

    /// Only a plain command waits in a queue or for the replica.
    fn ask_mostly_plainly(&mut self, calls: &[Command]) -> Vec<Reply> {
        if self.random.below(3) == 0 { self.ask(calls) } else { self.ask_in(Form::Plain, calls) }
    }

    fn ask(&mut self, calls: &[Command]) -> Vec<Reply> {
        let form = self.form();
        self.ask_in(form, calls)
    }

    fn ask_in(&mut self, form: Form, calls: &[Command]) -> Vec<Reply> {
        let replies = form.ask(Some(&self.account.key("fence-at-2")), calls, |pipeline| self.send(pipeline));
        self.coverage.note(form, calls, &replies);
        replies
    }

    /// Sends a pipeline.
    fn send(&mut self, calls: &[Command]) -> Vec<Reply> {
        self.conn.send_raw(&calls.iter().flat_map(|call| encode(call)).collect::<Vec<_>>());
        let mut replies = Vec::new();
        while replies.len() < calls.len() {
            match self.conn.receive(PATIENCE) {
                Received::Reply(reply) => replies.push(reply),
                other => panic!(
                    "{other:?} after {} of {} replies\n{}",
                    replies.len(),
                    calls.len(),
                    self.account.server_state()
                ),
            }
        }
        replies
    }

    fn with_lock(&mut self, name: &str, mode: &[Vec<u8>], work: fn(&mut Self, &str, u64)) {
        let (lock, owner) = (self.account.key(name), self.owner());
        let request = [&args!["LOCK.ACQUIRE", lock, owner, LONG_MS, "WAIT", WAIT_MS], mode].concat();
        let mut replies = self.ask_mostly_plainly(&[request]);
        if !replies[0].is_nil() && !is_excused(&replies[0]) {
            let token = replies[0].token();
            work(self, &lock, token);
            let form = self.form();
            replies = self.ask_in(
                form,
                &[
                    args!["LOCK.EXTEND", lock, owner, LONG_MS],
                    args!["FENCE.CHECK", lock, token],
                    args!["LOCK.RELEASE", lock, owner],
                ],
            );
            let is_good =
                |reply: &Reply| is_unconfirmed(reply) || form.lacked_memory(reply) || reply.int() > 0;
            assert!(replies.iter().all(is_good), "{owner} lost {lock}: {replies:?}");
        }
        if replies.iter().any(|reply| has_code(reply, UNCONFIRMED) || has_code(reply, "OOM ")) {
            cmd!(self.conn, "LOCK.RELEASE", lock, owner).int();
        }
    }

    fn write(&mut self, lock: &str, token: u64) {
        let account = self.account;
        let mut last_token = account.last_token.try_write().expect("no other holder");
        let stale = std::mem::replace(&mut *last_token, token);
        assert!(token > stale, "token {token} came after {stale}");
        let [balance, fence, notes] = ["balance", "fence", "notes"].map(|name| account.key(name));
        let forbidden = format!("private:{}", account.tag);
        let (calls, errors): (Vec<_>, Vec<_>) = [
            (args!["FENCE.WRITE", lock, token, balance, account.deposits() + 1, "GET"], None),
            (args!["FENCE.WRITE", lock, stale, balance, "stale"], Some("FENCED ")),
            (args!["FENCE.CALL", lock, stale, "DEL", balance], Some("FENCED ")),
            (args!["FENCE.CHECK", lock, stale], Some("FENCED ")),
            (args!["FENCE.ADVANCE", account.key("fence-at-2"), 1], Some("FENCED ")),
            (args!["FENCE.WRITE", lock, token, forbidden, "x"], Some("NOPERM ")),
            (args!["FENCE.CALL", lock, token, "MSET", balance, "x", forbidden, "x"], Some("NOPERM ")),
            (args!["FENCE.ADVANCE", fence, token], None),
            (args!["FENCE.CALL", lock, token, "HSET", notes, token % 200, token], None),
        ]
        .into_iter()
        .unzip();
        let replies = self.ask(&calls);
        for (reply, error) in replies.iter().zip(errors).filter(|(reply, _)| !is_excused(reply)) {
            assert!(error.map_or(!reply.is_err(), |code| has_code(reply, code)), "{reply:?} in {replies:?}");
        }
        let has_run = if has_code(&replies[0], UNCONFIRMED) {
            cmd!(self.conn, "GET", balance).text() != account.deposits().to_string()
        } else {
            !replies[0].is_err()
        };
        if has_run {
            account.deposits.fetch_add(1, SeqCst);
        }
        self.requeue(lock, token);
        account.audit_on(&mut self.conn);
    }

    /// Sends transactions of two writes, behind a reply that the server may hold.
    fn requeue(&mut self, lock: &str, token: u64) {
        let jobs = self.account.key("jobs");
        let replies = self.send(&[
            args!["FENCE.CALL", lock, token, "LSET", jobs, 0, token],
            args!["EVAL", REQUEUE, 2, lock, jobs, token],
            args!["MULTI"],
            args!["FENCE.CHECK", lock, token, "RECEIPT"],
            args!["FENCE.CALL", lock, token, "LPOP", jobs],
            args!["FENCE.CALL", lock, token, "RPUSH", jobs, token],
            args!["EXEC"],
        ]);
        assert!(replies.iter().all(|reply| !reply.is_err() || is_excused(reply)), "{replies:?}");
    }

    fn read(&mut self, _lock: &str, token: u64) {
        let last_token = self.account.last_token.try_read().expect("no writer beside a reader");
        assert!(token > *last_token, "token {token} came after {last_token}");
        self.account.audit_on(&mut self.conn);
    }

    fn use_permit(&mut self, lock: &str, _token: u64) {
        assert!(self.account.permits_in_use.fetch_add(1, SeqCst) < PERMITS, "too many holders");
        let form = self.form();
        let info = &self.ask_in(form, &[args!["LOCK.INFO", lock, "FULL"]])[0];
        if !form.lacked_memory(info) {
            match form {
                Form::Plain | Form::Multi => assert!(info.field("holders").token() <= PERMITS),
                Form::Script | Form::Function => assert!(info.int() > 0),
            }
        }
        self.account.permits_in_use.fetch_sub(1, SeqCst);
    }

    /// Keeps an I/O thread parsing fenced commands while the main thread runs those of other clients.
    fn write_a_batch(&mut self, lock: &str, token: u64) {
        let (count, bytes) = if self.account.holds_replies { HELD_BATCH } else { BATCH };
        let (key, value) = (self.account.key("imported"), "x".repeat(bytes));
        let pair = [
            args!["FENCE.WRITE", lock, token, key, value],
            args!["FENCE.CALL", lock, token, "SET", key, value],
        ];
        let calls: Vec<_> = pair.into_iter().cycle().take(count).collect();
        self.ask_mostly_plainly(&calls).iter().filter(|reply| !is_excused(reply)).for_each(Reply::ok);
    }

    /// Leases expire, waiters disconnect, and keys are deleted, replaced and left idle.
    fn disturb_short_leases(&mut self) {
        let lock = self.account.key("short");
        let idle = self.account.key(&format!("idle:{}", self.random.number()));
        let request = |owner| args!["LOCK.ACQUIRE", lock, owner, 5, "WAIT", 10, "WITHINFO"];
        if self.random.below(20) == 0 {
            self.account.server.connect_as(USER, PASSWORD).send(request(self.owner()));
        }
        let disturbances = [
            args!["LOCK.BREAK", lock],
            args!["DEL", lock],
            args!["UNLINK", lock, self.account.key("fence"), self.account.key("notes")],
            args!["PEXPIRE", lock, 1],
            args!["DUMP", lock],
            args!["MEMORY", "USAGE", lock],
            args!["LOCK.ACQUIRE", idle, self.owner(), 1],
            args!["FENCE.ADVANCE", idle, 1, "PX", 20],
        ];
        let calls = [request(self.owner()), self.random.pick(&disturbances).clone(), request(self.owner())];
        for reply in self.ask(&calls) {
            assert!(!reply.is_err() || is_excused(&reply) || has_code(&reply, "LOCKLOST "), "{reply:?}");
        }
    }

    /// Keys that the server may evict. Their sizes differ, which fragments its memory.
    fn fill_cache(&mut self) {
        let calls = [(); 4].map(|()| {
            let key = self.account.key(&format!("cache:{}", self.random.below(CACHE_ENTRIES)));
            args!["SET", key, "x".repeat(self.random.index(CACHE_ENTRY_BYTES_MAX)), "PX", LONG_MS]
        });
        self.ask(&calls).iter().filter(|reply| !is_excused(reply)).for_each(Reply::ok);
    }
}

fn has_code(reply: &Reply, code: &str) -> bool {
    reply.is_err() && reply.err().starts_with(code)
}

/// The server is out of memory, or waits for its replica. `EXEC` is aborted after an error of a queued command, which is checked
/// by itself.
fn is_excused(reply: &Reply) -> bool {
    has_code(reply, "OOM ") || has_code(reply, "EXECABORT ") || is_unconfirmed(reply)
}

fn is_unconfirmed(reply: &Reply) -> bool {
    has_code(reply, "NOREPLICAS ") || has_code(reply, UNCONFIRMED)
}
