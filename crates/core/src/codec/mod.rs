//! How records and changes are written: in RDB files, in the AOF, on the replication link.
//!
//! The first byte is the format version, and every released version stays readable (see `tests/golden.rs`).
//! Decoding arbitrary bytes returns a valid value or [`Corrupt`], and allocates only in proportion to the input.

mod name;
mod record;
mod replication;

pub use crate::bytes::{Corrupt, Reader, VERSION, put_bytes, put_number};
pub use record::{has_floor, read_fence, read_highest, read_lock, write_fence, write_highest, write_lock};
pub use replication::{Change, Changes, FenceUpdate, read_changes};
