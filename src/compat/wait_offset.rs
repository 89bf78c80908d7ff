//! Makes a client's `WAIT` cover a retried command that changed nothing because the first attempt had already run.
//!
//! From version 7.2, `WAIT` covers only what the same connection has replicated, so it could count a replica
//! that lacks the first attempt. The retry therefore replicates an `LF.LOG` without changes.

use lockfence_core::codec::VERSION;

use crate::ffi::{Call, server_version};
use crate::records::LF_LOG;

/// Call this if a write has changed nothing.
#[cold]
pub(crate) fn cover_repeat(call: &Call<'_>) {
    if server_version() >= [7, 2, 0] {
        call.ctx.send_to_replicas(LF_LOG, &[call.key().bytes(), &[VERSION]]);
    }
}
