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
    fn start(kind: ServerKind, with_module: bool) -> Self {
        let builder = Server::builder(kind);
        let server = if with_module { builder.start() } else { builder.without_module().start() };
        let batches = COMMANDS.map(|command| (0..BATCHES).map(|batch| encoded(command, batch)).collect());
        Self { wire: Wire::to(&server), server, batches: batches.into() }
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

/// The fastest round of each server counts, and of all pairs the one in the middle.
pub(crate) fn measure(kind: ServerKind, effort: Effort) -> Vec<Row> {
    let mut pairs = [const { Vec::new() }; COMMANDS.len()];
    for pair in 0..effort.times(PAIRS) {
        let mut sides = [Side::start(kind, true), Side::start(kind, false)];
        let mut fastest = [[f64::INFINITY; 2]; COMMANDS.len()];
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
    pairs.into_iter().zip(COMMANDS).map(|(pairs, command)| row(pairs, command)).collect()
}

fn row(pairs: Vec<[f64; 2]>, command: &str) -> Row {
    let (with, without) = median_pair(pairs.into_iter().map(Into::into));
    let command = command.replace("k:#", "key").replace("n:#", "key");
    Row::new(format!("`{command}`"), "ns", with, without).goal(Goal::AtMost(1.03))
}
