//! Fenced writes at `maxmemory`. The server does not see the command inside FENCE.CALL, so it cannot keep a transaction from
//! removing an item and then failing to store it.

use redis_module::raw;

use super::internal::began_out_of_memory;
use crate::ffi::{Ctx, IN_TRANSACTION};
use crate::reply::Failure;
use crate::state;

const IN_MULTI: &str = "OOM command not allowed when used memory > 'maxmemory'. To free memory, send FENCE.CALL outside of MULTI";

/// How the limit applies to one command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryLimit {
    /// As without the fence.
    Applies,
    /// It applies. If the command runs nevertheless, the rest of its script runs too, as without the fence.
    DecidesScript,
    /// The script has written already.
    Lifted,
}

impl MemoryLimit {
    /// For a command that writes. In MULTI all of them are refused: a later one may need memory.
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

    /// The limit has let the command through.
    pub(super) fn note_write(self, ctx: Ctx) {
        if self == Self::DecidesScript {
            let script = ctx.command_began_us();
            state::with(|state| state.script_that_wrote = script);
        }
    }
}
