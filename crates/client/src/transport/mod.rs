//! Gets a request to the right server and its answer back. The rest of the crate sees a [`node::Node`].

pub(crate) mod address;
pub(crate) mod checks;
pub(crate) mod connect;
pub(crate) mod identity;
pub(crate) mod lookup;
pub(crate) mod node;
pub(crate) mod request;
pub(crate) mod seat;
pub(crate) mod server;
pub(crate) mod slots;
pub(crate) mod tls;
pub(crate) mod wire;

mod backlog;
mod cluster;
mod confirm;
mod connection;
mod deferral;
mod errors;
mod group_commit;
mod idle;
mod multiplexer;
mod pump;
mod query;
mod receipts;
mod sentinel;
mod stream;
