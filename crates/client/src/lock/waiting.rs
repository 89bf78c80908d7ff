//! What only waiters need: requests with `KEEP`, `LOCK.INFO`, and what the client remembers between attempts.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lockfence_core::clock::Instant;

use super::link::Link;
use crate::clock;
use crate::quorum::{Command, Failure, FailureKind, Hints, KEEP_MS, NodeId, Reply};
use crate::transport::wire;

/// After this long, a node whose module lacked `KEEP` may have been upgraded.
const LACKS_KEEP_MS: u64 = 60_000;

/// For how many locks hints are kept. Then they start over, which costs each lock one round.
const HINTED_LOCKS_MAX: usize = 1_024;

/// What a client's waiters have learned.
#[derive(Debug, Default)]
pub(super) struct Learned {
    lacks_keep_until: Mutex<HashMap<NodeId, Instant>>,
    hints: Mutex<HashMap<Vec<u8>, Hints>>,
}

impl Learned {
    pub(super) fn hints(&self, lock: &[u8]) -> Hints {
        guard(&self.hints).get(lock).cloned().unwrap_or_default()
    }

    pub(super) fn set_hints(&self, lock: &[u8], hints: &Hints) {
        let mut all = guard(&self.hints);
        if all.len() >= HINTED_LOCKS_MAX {
            all.clear();
        }
        all.insert(lock.to_vec(), hints.clone());
    }

    fn lacks_keep(&self, node: NodeId) -> bool {
        guard(&self.lacks_keep_until).get(&node).is_some_and(|until| clock::mono() < *until)
    }
}

impl Link {
    /// As [`Self::ask`], with `KEEP` unless the node's module is too old for it.
    pub(super) async fn ask_keeping(
        &self,
        node: NodeId,
        command: Command,
        answer_by: Option<Instant>,
    ) -> Reply {
        let (learned, command) = (&self.client.learned, self.sliced(command));
        let mut keeps = !learned.lacks_keep(node);
        loop {
            let mut cmd = self.request.command(command);
            if let Some(cmd) = cmd.as_mut().filter(|_| keeps) {
                cmd.arg("KEEP").arg(KEEP_MS);
            }
            let reply = self.send(node, command, cmd, answer_by).await;
            if !(keeps && wire::lacks_keep(&reply)) {
                return reply;
            }
            guard(&learned.lacks_keep_until).insert(node, clock::mono().plus_ms(LACKS_KEEP_MS));
            keeps = false;
        }
    }

    /// Asks who holds the lock at `node`.
    pub(super) async fn look(&self, node: NodeId, answer_by: Instant) -> Reply {
        let Some(node) = self.client.servers.get(node.0) else {
            return Reply::Failed(Failure::new(FailureKind::Fatal, "not a node"));
        };
        let lock = self.request.lock.as_slice();
        wire::sole_holder(
            node.send(wire::command_of([b"LOCK.INFO", lock]), lock, clock::until(answer_by)).await,
        )
    }
}

fn guard<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
