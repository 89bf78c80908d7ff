//! How records and changes are written: in RDB files, in the AOF, on the replication link.
//!
//! The first byte is the version. Decoding any bytes gives a value within all bounds or [`Corrupt`], and takes no more memory
//! than the input warrants. Released versions are read forever (see tests/golden.rs).

mod name;
mod record;
mod replication;

pub use crate::bytes::{Corrupt, Reader, VERSION, put_bytes, put_number};
pub use record::{has_floor, read_fence, read_highest, read_lock, write_fence, write_highest, write_lock};
pub use replication::{Change, Changes, FenceUpdate, read_changes};
