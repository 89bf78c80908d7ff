//! The quorum protocol: what a client of N independent nodes sends, when it holds a lock, and until when.
//!
//! **This crate is unstable:** any release may change it. Applications use `lockfence-client`.
//!
//! Each state [`Machine`] gets replies and the time, and returns what to send and when to call it again:
//! - [`Attempt`] gets a lock. It asks all nodes at once (a [`Round`]); if the lock is taken it queues at one of them.
//! - [`Hold`] keeps the lock: it renews the lease, notices a loss and says why.
//! - [`Release`] ends the leases of a lock, or of a try that failed.
//! - [`Resume`] takes over a lock from another process.
//!
//! # Invariants
//! - No clock, no socket, no randomness of its own: the time and the random bits come with each call ([`Context`]).
//! - The caller times requests out, because only it knows how long connecting took. An unanswered round ends when its lease
//!   would.
//! - A lease counts from a reading of the clock *before* the request was sent.
//! - Each try has an owner of its own, so that a late RELEASE of one try never frees the next.
//! - Nodes issue tokens. The client can only propose one, and raise the tokens of other nodes to the one it got.
#![forbid(unsafe_code)]

mod attempt;
mod cause;
mod causes;
mod hold;
mod machine;
mod message;
mod nodes;
mod outcome;
mod owner;
mod release;
mod resume;
mod round;
mod settings;

pub use attempt::{Attempt, Hints, Plan};
pub use cause::CauseKind;
pub use hold::{Hold, Loss};
pub use machine::Machine;
pub use message::{Command, Contention, Effect, Failure, FailureKind, KEEP_MS, OwnerId, Reply, SendId};
pub use nodes::{NodeId, PerNode, order};
pub use outcome::{Outcome, WaitLimit};
pub use owner::Owner;
pub use release::{Release, Released};
pub use resume::Resume;
pub use round::{Grant, Round};
pub use settings::{Context, Settings};
