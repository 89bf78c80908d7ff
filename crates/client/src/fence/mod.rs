//! Reads and writes that the server rejects once a later holder has the lock. They run in the caller's task.

pub(crate) mod data;
pub(crate) mod fenced;
pub(crate) mod tokens;
pub(crate) mod transaction;
