//! The requests that only waiters send: those with `KEEP`, and `LOCK.INFO`.

use lockfence_core::clock::Instant;

use super::link::Link;
use crate::clock;
use crate::quorum::{Command, Failure, FailureKind, KEEP_MS, NodeId, Reply};
use crate::transport::wire;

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
            learned.note_lack_of_keep(node);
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
