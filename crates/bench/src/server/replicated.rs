//! A primary with two replicas, and one client that writes under a lock.

use std::time::{Duration, Instant};

use lockfence_testkit::{Server, ServerKind, cmd, wait_for};

use super::wire::{OWNER, TTL_MS, Wire, encode};

pub(crate) const REPLICAS: usize = 2;
const START: Duration = Duration::from_secs(60);

/// How the client learns that the replicas have its write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// `lockfence.replica-wait-ms`
    Setting,
    /// `WAIT`, after the write's reply.
    Wait,
    /// `WAIT`, sent together with the write.
    PipelinedWait,
}

pub(crate) struct Replicated {
    wire: Wire,
    /// What is sent at once for one write, and how many replies that gets.
    batches: Vec<(Vec<u8>, usize)>,
    _servers: Vec<Server>,
}

impl Replicated {
    pub(crate) fn start(kind: ServerKind, fsync: bool, confirmation: Confirmation) -> Self {
        let start = |_| {
            let aof = if fsync { "yes" } else { "no" };
            Server::builder(kind).arg("appendonly", aof).arg("appendfsync", "always").start()
        };
        let servers: Vec<Server> = (0..=REPLICAS).map(start).collect();
        let (primary, replicas) = servers.split_first().expect("a primary");
        replicas.iter().for_each(|replica| replica.replicate_from(primary));
        replicas.iter().for_each(|replica| replica.wait_in_sync(primary));
        let token = cmd!(primary.connect(), "LOCK.ACQUIRE", "lock", OWNER, TTL_MS).token().to_string();
        if confirmation == Confirmation::Setting {
            hold_replies(primary);
        }

        let (mut write, mut wait) = (Vec::new(), Vec::new());
        encode(&mut write, &["FENCE.WRITE", "lock", &token, "data", "value"]);
        encode(&mut wait, &["WAIT", &REPLICAS.to_string(), "0"]);
        let batches = match confirmation {
            Confirmation::Setting => vec![(write, 1)],
            Confirmation::Wait => vec![(write, 1), (wait, 1)],
            Confirmation::PipelinedWait => vec![([write, wait].concat(), 2)],
        };
        let mut replicated = Self { wire: Wire::to(primary), batches, _servers: servers };
        replicated.write(); // a new replica takes up to a second for its first acknowledgement
        replicated
    }

    /// Writes for that long, and returns the mean time of a write.
    pub(crate) fn latency_us(&mut self, length: Duration) -> f64 {
        let (began, mut writes) = (Instant::now(), 0.0);
        while began.elapsed() < length {
            self.write();
            writes += 1.0;
        }
        began.elapsed().as_secs_f64() * 1e6 / writes
    }

    fn write(&mut self) {
        for (bytes, replies) in &self.batches {
            self.wire.send(bytes);
            self.wire.lines(*replies);
        }
    }
}

pub(crate) fn hold_replies(primary: &Server) {
    cmd!(primary.connect(), "CONFIG", "SET", "lockfence.replica-wait-ms", 15_000).ok();
    await_counted_replicas(primary);
}

pub(crate) fn await_counted_replicas(primary: &Server) {
    wait_for("the replicas to count", START, || {
        let info = primary.info("lockfence");
        let are_counted = info["lockfence_replicas_counted"] == REPLICAS.to_string();
        if are_counted && info["lockfence_replica_wait_state"] == "ok" {
            Ok(())
        } else {
            Err(format!("{info:?}"))
        }
    });
}
