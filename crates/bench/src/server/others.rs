//! Commands that do not use locks: processor time on a server with the module, compared with one without it.

use lockfence_testkit::{Server, ServerKind};

use super::wire::{Wire, cpu_ns, encode};
use crate::results::{Goal, Row};
use crate::rounds::{Effort, median_pair};

/// Pairs of servers: one process can be faster than another of the same program.
const PAIRS: usize = 15;
/// Rounds of each pair.
const ROUNDS: usize = 4;
/// Commands sent at once, and batches in a round.
const PIPELINE: usize = 500;
const BATCHES: usize = 20;

/// Each with the number of a key.
const COMMANDS: [&str; 6] =
    ["SET k:# value", "SET k:# value PX 600000", "EXPIRE k:# 600", "GET k:#", "INCR n:#", "DEL k:#"];

/// One server, and the processor time that each command took in it, in ns.
struct Side {
    server: Server,
    wire: Wire,
    batches: Vec<Vec<Vec<u8>>>,
}

impl Side {
    fn new(server: Server, commands: &[&str]) -> Self {
        let batches =
            commands.iter().map(|command| (0..BATCHES).map(|batch| encoded(command, batch)).collect());
        Self { wire: Wire::to(&server), server, batches: batches.collect() }
    }

    fn run(&mut self, command: usize) -> f64 {
        let before = cpu_ns(&self.server);
        for batch in &self.batches[command] {
            self.wire.send(batch);
            self.wire.replies(PIPELINE);
        }
        (cpu_ns(&self.server) - before) as f64 / (BATCHES * PIPELINE) as f64
    }
}

fn encoded(command: &str, batch: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in batch * PIPELINE..(batch + 1) * PIPELINE {
        let command = command.replace('#', &number.to_string());
        encode(&mut bytes, &command.split(' ').collect::<Vec<_>>());
    }
    bytes
}

pub(crate) fn measure(kind: ServerKind, effort: Effort) -> Vec<Row> {
    let start = |side| {
        let builder = Server::builder(kind);
        if side == 0 { builder.start() } else { builder.without_module().start() }
    };
    let row = |(command, (with, without)): (&&str, _)| {
        let command = command.replace("k:#", "key").replace("n:#", "key");
        Row::new(format!("`{command}`"), "ns", with, without).goal(Goal::AtMost(1.03))
    };
    COMMANDS.iter().zip(compare(start, &COMMANDS, effort)).map(row).collect()
}

/// The time of each command on the servers of side 0 and side 1. The fastest round of each server counts, and of all pairs
/// the one in the middle.
pub(super) fn compare(start: impl Fn(usize) -> Server, commands: &[&str], effort: Effort) -> Vec<(f64, f64)> {
    let mut pairs = vec![Vec::new(); commands.len()];
    for pair in 0..effort.times(PAIRS) {
        let mut sides = [0, 1].map(|side| Side::new(start(side), commands));
        let mut fastest = vec![[f64::INFINITY; 2]; commands.len()];
        for round in 0..ROUNDS {
            for (command, fastest) in fastest.iter_mut().enumerate() {
                // Each side is first in turn.
                let first = (pair + round) % 2;
                for side in [first, 1 - first] {
                    fastest[side] = fastest[side].min(sides[side].run(command));
                }
            }
        }
        pairs.iter_mut().zip(fastest).for_each(|(pairs, fastest)| pairs.push(fastest));
    }
    pairs.into_iter().map(|pairs| median_pair(pairs.into_iter().map(Into::into))).collect()
}
