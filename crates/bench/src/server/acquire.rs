//! Taking new locks: `LOCK.ACQUIRE` against `SET key owner NX PX`, pipelined and one by one.

use std::io;
use std::iter::zip;
use std::time::Instant;

use lockfence_testkit::{Server, ServerKind, Version};

use super::title;
use super::wire::{OWNER, PLAIN_OWNER, TTL_MS, Wire, cpu_ns, encode};
use crate::limits::{Bounds, confirmed};
use crate::results::{Column, Part, Row};
use crate::rounds::Effort;

/// Connections that keep the server busy in the pipelined rounds.
const CONNECTIONS: usize = 8;
/// Commands sent at once on each.
const PIPELINE: usize = 64;
/// Batches of each connection in a round.
const BATCHES: usize = 20;
/// Pairs of servers. One process can be up to a third faster than another of the same program, because of its memory layout:
/// one pair is not enough.
const PAIRS: usize = 12;
/// First rounds of a pair that do not count.
const WARM_UP: usize = 2;
/// Rounds of a pair that count.
const ROUNDS: usize = 3;
/// Commands of a round without pipelining.
const ONE_BY_ONE: usize = 1_000;

#[derive(Clone, Copy)]
enum Side {
    Lockfence,
    Set,
}

fn command(out: &mut Vec<u8>, side: Side, number: usize) {
    let key = format!("lock:{{{number:010}}}");
    match side {
        Side::Lockfence => encode(out, &["LOCK.ACQUIRE", &key, OWNER, TTL_MS]),
        Side::Set => encode(out, &["SET", &key, PLAIN_OWNER, "NX", "PX", TTL_MS]),
    }
}

/// The results of all rounds: operations per second, and processor time of the server per operation, in ns.
#[derive(Default)]
struct Seen {
    rates: Vec<f64>,
    cpu: Vec<f64>,
}

impl Seen {
    fn note(&mut self, server: &Server, count: usize, work: impl FnOnce()) {
        let (cpu, began) = (cpu_ns(server), Instant::now());
        work();
        let seconds = began.elapsed().as_secs_f64();
        self.rates.push(count as f64 / seconds);
        self.cpu.push((cpu_ns(server) - cpu) as f64 / count as f64);
    }
}

pub(crate) fn measure(kind: ServerKind, effort: Effort) -> io::Result<Column> {
    // On Redis 7.0, the module also checks ACL categories.
    let is_7_0 = matches!(kind.version(), Version { major: 7, minor: 0, .. });
    let bounds = if is_7_0 { Bounds::at_least(0.85, 0.54) } else { Bounds::shown(0.9) };
    let mut all = confirmed(Part::Acquire, || {
        let [rate, time] = rows("pipelined", pipelined(kind, &[], effort.times(PAIRS)));
        Ok(vec![bounds.on(rate), time])
    })?;
    let with_aof = pipelined(kind, &[("appendonly", "yes")], effort.times(PAIRS / 2));
    all.extend(rows("pipelined, with an AOF", with_aof));
    all.extend(rows("one by one", one_by_one(kind, effort.rounds())));
    Ok(Column { title: title(kind), rows: all })
}

/// Each lock has a new name, as in an application: names used again would find warm caches. Each side has its own servers, so
/// that a keyspace has only locks, or only plain keys with TTLs. `SET` runs without the module.
fn pipelined(kind: ServerKind, settings: &[(&str, &str)], pairs: usize) -> [Seen; 2] {
    let mut all = [Seen::default(), Seen::default()];
    for pair in 0..pairs {
        let mut sides = [Side::Lockfence, Side::Set].map(|side| Station::start(kind, settings, side));
        for round in 0..WARM_UP + ROUNDS {
            // The sides take turns at being first.
            let first = (pair + round) % 2;
            for side in [first, 1 - first] {
                let mut unseen = Seen::default();
                sides[side].round(if round < WARM_UP { &mut unseen } else { &mut all[side] });
            }
        }
    }
    all
}

/// One side of the comparison, with its server.
struct Station {
    side: Side,
    server: Server,
    wires: Vec<Wire>,
    next: usize,
}

impl Station {
    fn start(kind: ServerKind, settings: &[(&str, &str)], side: Side) -> Self {
        let builder = Server::builder(kind);
        let builder = if matches!(side, Side::Set) { builder.without_module() } else { builder };
        let server =
            settings.iter().fold(builder, |builder, (name, value)| builder.arg(name, *value)).start();
        let wires = (0..CONNECTIONS).map(|_| Wire::to(&server)).collect();
        Self { side, server, wires, next: 0 }
    }

    fn round(&mut self, seen: &mut Seen) {
        let batches = new_batches(self.side, &mut self.next);
        let wires = &mut self.wires;
        seen.note(&self.server, batches.len() * PIPELINE, || {
            for batch in batches.chunks(CONNECTIONS) {
                wires.iter_mut().zip(batch).for_each(|(wire, bytes)| wire.send(bytes));
                wires.iter_mut().for_each(|wire| wire.lines(PIPELINE));
            }
        });
    }
}

fn new_batches(side: Side, next: &mut usize) -> Vec<Vec<u8>> {
    let mut batch = |_| {
        let mut bytes = Vec::new();
        for _ in 0..PIPELINE {
            command(&mut bytes, side, *next);
            *next += 1;
        }
        bytes
    };
    (0..BATCHES * CONNECTIONS).map(&mut batch).collect()
}

fn one_by_one(kind: ServerKind, rounds: usize) -> [Seen; 2] {
    let server = Server::start(kind);
    let mut wire = Wire::to(&server);
    let commands = |side| {
        let one = |number| {
            let mut bytes = Vec::new();
            command(&mut bytes, side, number);
            bytes
        };
        (0..ONE_BY_ONE).map(one).collect::<Vec<_>>()
    };
    let (ours, theirs) = (commands(Side::Lockfence), commands(Side::Set));
    let (mut lockfence, mut set) = (Seen::default(), Seen::default());
    let mut run = |seen: &mut Seen, commands: &[Vec<u8>]| {
        wire.ask(&["FLUSHALL", "SYNC"]);
        seen.note(&server, ONE_BY_ONE, || {
            for bytes in commands {
                wire.send(bytes);
                wire.lines(1);
            }
        });
    };
    for round in 0..rounds {
        if round % 2 == 0 {
            run(&mut lockfence, &ours);
            run(&mut set, &theirs);
        } else {
            run(&mut set, &theirs);
            run(&mut lockfence, &ours);
        }
    }
    [lockfence, set]
}

/// Both rows come from the round with the median ratio of rates, because a machine's speed can differ tenfold between rounds.
fn rows(how: &str, [ours, theirs]: [Seen; 2]) -> [Row; 2] {
    let mut rounds: Vec<_> = zip(zip(ours.rates, theirs.rates), zip(ours.cpu, theirs.cpu)).collect();
    let ratio = |(ours, theirs): (f64, f64)| ours / theirs;
    rounds.sort_by(|(one, _), (other, _)| ratio(*one).total_cmp(&ratio(*other)));
    let (rates, cpu) = rounds[rounds.len() / 2];
    let row = |what: &str, unit, (ours, theirs)| Row::new(format!("{how}: {what}"), unit, ours, theirs);
    [row("locks", "/s", rates), row("processor time", "ns", cpu)]
}

#[cfg(test)]
mod tests {
    use super::{Seen, rows};

    #[test]
    fn a_rate_and_its_processor_time_come_from_one_round() {
        let ours = Seen { rates: vec![80.0, 900.0, 100.0], cpu: vec![11.0, 1.2, 10.0] };
        let theirs = Seen { rates: vec![100.0, 1000.0, 100.0], cpu: vec![10.0, 1.0, 10.0] };
        let [rate, time] = rows("one by one", [ours, theirs]);
        assert_eq!([(rate.ours, rate.theirs), (time.ours, time.theirs)], [(900.0, 1000.0), (1.2, 1.0)]);
    }
}
