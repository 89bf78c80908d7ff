//! Gets a request to the right server and its answer back. The rest of the crate sees a [`server::Server`].

pub(crate) mod address;
pub(crate) mod connect;
pub(crate) mod identity;
pub(crate) mod pool;
pub(crate) mod request;
pub(crate) mod server;
pub(crate) mod tls;
pub(crate) mod wire;

mod cluster;
mod deferral;
mod greeting;
mod group_commit;
mod idle;
pub(crate) mod lookup;
mod query;
mod receipts;
mod sentinel;
mod shared;
mod slots;
