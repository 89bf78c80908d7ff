//! The interface that all state machines share.

use lockfence_core::clock::Instant;

use crate::message::{Effect, Reply, SendId};
use crate::settings::Context;

/// A state machine of the protocol.
///
/// Its driver carries out all effects, waits for a reply or the deadline, passes that on, and repeats. Each machine has its
/// own method for its outcome.
pub trait Machine {
    /// The next thing to do.
    fn effect(&mut self) -> Option<Effect>;

    /// When to call [`Self::on_time`]; `None` if nothing is left to wait for.
    fn deadline(&self) -> Option<Instant>;

    /// Takes the reply to the request `id`.
    fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply);

    /// Does what is due.
    fn on_time(&mut self, cx: &mut Context<'_>);
}
