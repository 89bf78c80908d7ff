//! Drives the protocol of `lockfence-quorum` over the transport.
//!
//! [`life`] is a lock's task: [`acquire`] gets the lock, `life` renews it, and [`release`] ends it. Each of them lets [`run`]
//! drive its state machine. The application's handles reach the task through a [`holding::Holding`].

pub(crate) mod acquire;
pub(crate) mod client_state;
pub(crate) mod detached;
pub(crate) mod exit;
pub(crate) mod holding;
pub(crate) mod life;
pub(crate) mod lock;
pub(crate) mod minimum_hold;
pub(crate) mod resume;

mod commands;
mod durable;
mod gate;
mod hints;
mod queue;
mod release;
mod releases;
mod run;
mod state;
