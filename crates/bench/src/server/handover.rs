//! The time from the holder's `LOCK.RELEASE` to the reply of the next waiting client. Compared with `RPUSH` and as many
//! clients in `BLPOP`, on the same server.

use std::time::Instant;

use lockfence_testkit::{Server, ServerKind};

use super::wire::{TTL_MS, Wire, encode};
use crate::results::{Goal, Row};
use crate::rounds::{Effort, in_turns, median};

const WAITERS: [usize; 3] = [2, 256, 2_000];
/// Hand-overs in a round.
const PASSES: usize = 50;

/// Clients that get the lock in turn. After its turn, a client waits at the end of the queue again.
struct Ring {
    wires: Vec<Wire>,
    /// The command by which each client waits.
    waits: Vec<Vec<u8>>,
    /// The command that ends each client's turn. Sent on the control connection.
    ends: Vec<Vec<u8>>,
    /// The last bytes of the reply to a client that gets its turn.
    reply_end: &'static [u8],
    turn: usize,
}

impl Ring {
    fn of_lock(server: &Server, control: &mut Wire, waiters: usize) -> Self {
        let owners: Vec<String> = (0..=waiters).map(|index| format!("{index:032}")).collect();
        let wait = |owner: &String| encoded(&["LOCK.ACQUIRE", "lock", owner, TTL_MS, "WAIT", "0"]);
        let release = |owner: &String| encoded(&["LOCK.RELEASE", "lock", owner]);
        let (waits, ends) = (owners.iter().map(wait).collect(), owners.iter().map(release).collect());
        Self::begin(server, control, waits, ends, b"\r\n")
    }

    fn of_list(server: &Server, control: &mut Wire, waiters: usize) -> Self {
        let push = encoded(&["RPUSH", "list", "token"]);
        control.send(&push);
        control.lines(1);
        let wait = encoded(&["BLPOP", "list", "0"]);
        Self::begin(server, control, vec![wait; waiters + 1], vec![push; waiters + 1], b"token\r\n")
    }

    /// Client 0 gets its turn at once, the others queue.
    fn begin(
        server: &Server,
        control: &mut Wire,
        waits: Vec<Vec<u8>>,
        ends: Vec<Vec<u8>>,
        reply_end: &'static [u8],
    ) -> Self {
        let wires = waits.iter().map(|_| Wire::to(server)).collect();
        let mut ring = Self { wires, waits, ends, reply_end, turn: 0 };
        for index in 0..ring.wires.len() {
            ring.queue(control, index);
        }
        ring.wires[0].until(reply_end);
        ring
    }

    /// Queues a client. The reply to PING shows that the server has read the request.
    fn queue(&mut self, control: &mut Wire, index: usize) {
        self.wires[index].send(&self.waits[index]);
        control.ask(&["PING"]);
    }

    /// Measures the time from the end of one client's turn to the reply of the next client.
    fn pass(&mut self, control: &mut Wire) -> f64 {
        let (before, next) = (self.turn, (self.turn + 1) % self.wires.len());
        let began = Instant::now();
        control.send(&self.ends[before]);
        self.wires[next].until(self.reply_end);
        let time_us = began.elapsed().as_secs_f64() * 1e6;
        control.lines(1);
        self.queue(control, before);
        self.turn = next;
        time_us
    }

    fn round(&mut self, control: &mut Wire) -> Vec<f64> {
        (0..PASSES).map(|_| self.pass(control)).collect()
    }
}

fn encoded(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out, words);
    out
}

pub(crate) fn measure(kind: ServerKind, effort: Effort) -> Vec<Row> {
    let row = |waiters| {
        let server = Server::start(kind);
        let mut control = Wire::to(&server);
        let mut rings = [Ring::of_lock, Ring::of_list].map(|ring| ring(&server, &mut control, waiters));
        // The first round warms up.
        let times = in_turns(rings.len(), 1 + effort.rounds(), |side| rings[side].round(&mut control));
        let [ours, theirs] = [0, 1].map(|side| median(times[side][1..].concat()));
        Row::new(format!("{waiters} waiting"), "µs", ours, theirs).goal(Goal::AtMost(1.2))
    };
    WAITERS.map(row).into()
}
