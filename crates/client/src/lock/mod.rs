//! Drives the protocol of [`crate::quorum`] over the transport, and gives the program its handles.

pub(crate) mod client_state;
pub(crate) mod durable;
pub(crate) mod fenced;
pub(crate) mod held;
pub(crate) mod session;
