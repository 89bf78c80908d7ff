//! Applies `maxmemory` to fenced writes. The server cannot see the command inside `FENCE.CALL`, so it would let
//! a transaction run in part, such as removing an item and then failing to store it.

use redis_module::raw;

use super::internal::began_out_of_memory;
use crate::ffi::{Ctx, IN_TRANSACTION};
use crate::reply::Failure;
use crate::state;

const IN_MULTI: &str = "OOM command not allowed when used memory > 'maxmemory'. To free memory, send FENCE.CALL outside of MULTI";

/// How the limit applies to one command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryLimit {
    /// The limit applies as it would to an unfenced command.
    Applies,
    /// The first write of a script that began out of memory.
    /// If the server allows it, the limit is lifted for the rest of the script, as it is for unfenced commands.
    DecidesScript,
    /// The limit does not apply, because the script has already written.
    Lifted,
}

impl MemoryLimit {
    /// Decides how the limit applies to a write. A `MULTI` that began out of memory has all its fenced writes
    /// refused, even those that free memory, because a later one may need memory.
    pub(super) fn of_write(ctx: Ctx) -> Result<Self, Failure> {
        let flags = ctx.flags();
        let has_limit = flags & raw::REDISMODULE_CTX_FLAGS_MAXMEMORY != 0;
        if !has_limit || flags & IN_TRANSACTION == 0 || !began_out_of_memory(ctx) {
            return Ok(Self::Applies);
        }
        if flags & raw::REDISMODULE_CTX_FLAGS_MULTI != 0 {
            return Err(Failure::Line(IN_MULTI.to_owned()));
        }
        let script = ctx.command_began_us();
        let has_written = script.is_some() && state::with(|state| state.script_that_wrote == script);
        Ok(if has_written { Self::Lifted } else { Self::DecidesScript })
    }

    /// Records that a write passed the limit, so that the rest of its script may write too.
    pub(super) fn note_write(self, ctx: Ctx) {
        if self == Self::DecidesScript {
            let script = ctx.command_began_us();
            state::with(|state| state.script_that_wrote = script);
        }
    }
}
