//! The memory of a held lock, compared with a plain key with a TTL: by `MEMORY USAGE`, and by the growth of the server's
//! memory with 100,000 keys. And the memory of a waiter, compared with a client in `BLPOP`.

use std::time::Duration;

use lockfence_testkit::{Server, ServerKind, cmd, wait_for};

use super::wire::{OWNER, PLAIN_OWNER, TTL_MS, Wire, encode};
use crate::results::{Goal, Row};

const KEYS: usize = 100_000;
const PIPELINE: usize = 1_000;
const WAITERS: usize = 1_000;

/// Bytes a key: by MEMORY USAGE, and by the growth of used_memory.
pub(super) struct Bytes {
    one: f64,
    pub(super) grown: f64,
}

fn key(number: usize) -> String {
    format!("lock:{{{number:010}}}")
}

pub(super) fn of_locks(server: &Server) -> Bytes {
    fill(server, |out, key| encode(out, &["LOCK.ACQUIRE", key, OWNER, TTL_MS]))
}

fn fill(server: &Server, words: impl Fn(&mut Vec<u8>, &str)) -> Bytes {
    let mut wire = Wire::to(server);
    let before = settled(server);
    for first in (0..KEYS).step_by(PIPELINE) {
        let mut bytes = Vec::new();
        (first..first + PIPELINE).for_each(|number| words(&mut bytes, &key(number)));
        wire.send(&bytes);
        wire.lines(PIPELINE);
    }
    let grown = (settled(server) - before) as f64 / KEYS as f64;
    let one = cmd!(server.connect(), "MEMORY", "USAGE", key(KEYS / 2)).int() as f64;
    Bytes { one, grown }
}

/// The server's memory when it no longer changes: the server resizes its tables in small steps.
fn settled(server: &Server) -> u64 {
    let mut last = 0;
    wait_for("used_memory to settle", Duration::from_secs(30), || {
        std::thread::sleep(Duration::from_millis(150)); // the server's own work is done ten times a second
        let now = server.used_memory();
        if now.abs_diff(std::mem::replace(&mut last, now)) < 4096 { Ok(now) } else { Err(now) }
    })
}

/// Bytes for each client that blocks with the command, its connection included.
fn block(kind: ServerKind, words: impl Fn(&mut Vec<u8>, &str)) -> f64 {
    let server = Server::start(kind);
    let mut control = Wire::to(&server);
    control.ask(&["LOCK.ACQUIRE", "lock", OWNER, TTL_MS]);
    // The server would shrink the buffers of idle clients after some seconds. The peak is what must fit.
    control.ask(&["DEBUG", "PAUSE-CRON", "1"]);
    let before = settled(&server);
    let mut waiters: Vec<Wire> = (0..WAITERS).map(|_| Wire::to(&server)).collect();
    for (number, waiter) in waiters.iter_mut().enumerate() {
        let mut bytes = Vec::new();
        words(&mut bytes, &format!("{number}{OWNER}"));
        waiter.send(&bytes);
    }
    server.wait_blocked_clients(WAITERS as u64);
    (server.used_memory() - before) as f64 / WAITERS as f64
}

pub(crate) fn measure(kind: ServerKind) -> Vec<Row> {
    let lock = of_locks(&Server::start(kind));
    let plain =
        fill(&Server::start(kind), |out, key| encode(out, &["SET", key, PLAIN_OWNER, "NX", "PX", TTL_MS]));
    let waiter = block(kind, |out, owner| encode(out, &["LOCK.ACQUIRE", "lock", owner, TTL_MS, "WAIT", "0"]));
    let popper = block(kind, |out, _| encode(out, &["BLPOP", "list", "0"]));
    vec![
        Row::new("a held lock, compared with a key with a TTL", "B", lock.grown, plain.grown)
            .goal(Goal::AtMost(1.5)),
        Row::new("the same by `MEMORY USAGE`", "B", lock.one, plain.one).goal(Goal::AtMost(1.5)),
        Row::new("a waiter with its connection, compared with a client in `BLPOP`", "B", waiter, popper),
    ]
}
