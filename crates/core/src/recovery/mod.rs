//! Keeps a lock from getting a second holder when the keyspace loses its lease, in a crash or through eviction.
//!
//! Each transaction reports the leases that it changed as [`Memo`]s, which the [`Ledger`] stores in a file. After a start or an
//! eviction, the lock's next transaction gives each lease that the keyspace lacks to a *stand-in*: an ordinary holder named
//! `stand-in/…`, whose token no client has. The real holder is not restored, because its writes may be lost too.
//! The stand-in of a [finished](crate::owner::FINISHED) job has the same mark before its name.

mod format;
mod ledger;
mod memo;
mod missing;
mod storage;
mod sweep;
mod table;

pub use format::Doubt;
pub use ledger::Ledger;
pub use memo::{Memo, OwnerId, Status};
pub(crate) use memo::{StandInName, is_stand_in};
pub use storage::Storage;
