//! Tells one `EXEC`, script or function from the next.
//!
//! The time at which a command began cannot do that: the server renews it during a slow script, and two scripts can share it.

use std::ffi::c_void;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use redis_module::raw;

use super::{Ctx, Filter, IN_TRANSACTION, server_flags};

/// The ID of the running transaction, or of the next one.
static ID: AtomicU64 = AtomicU64::new(0);
/// Whether a transaction has been given `ID`, and its end has not been seen yet.
static IS_OPEN: AtomicBool = AtomicBool::new(false);

impl Ctx {
    /// An ID that all commands of the running transaction or script share with no others. A script in `MULTI` is part of
    /// that transaction. `None` outside of them.
    pub(crate) fn transaction_id(self) -> Option<u64> {
        if self.flags() & IN_TRANSACTION == 0 || !(IS_OPEN.load(Relaxed) || self.watch_for_end()) {
            return None;
        }
        IS_OPEN.store(true, Relaxed);
        Some(ID.load(Relaxed))
    }

    /// Has [`close`] called before the next transaction begins. Returns `false` if the server refuses, as a replica does.
    fn watch_for_end(self) -> bool {
        static FILTER: Once = Once::new();
        // SAFETY: the static is copied out. The context is valid while its callback runs, and the job takes no data.
        unsafe {
            if let Some(add_job) = raw::RedisModule_AddPostNotificationJob {
                return add_job(self.raw(), Some(unit_ended), std::ptr::null_mut(), None) as isize
                    == raw::REDISMODULE_OK;
            }
        }
        // Redis 7.0 has no such jobs, but it shows every command to the filters, even one that it had postponed.
        FILTER.call_once(|| _ = Filter::register(self, command_arrived));
        true
    }
}

fn close() {
    IS_OPEN.store(false, Relaxed);
    ID.fetch_add(1, Relaxed);
}

/// The server calls this after its outermost command.
unsafe extern "C" fn unit_ended(_ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    close();
}

unsafe extern "C" fn command_arrived(_command: *mut raw::RedisModuleCommandFilterCtx) {
    if IS_OPEN.load(Relaxed) && server_flags() & IN_TRANSACTION == 0 {
        close();
    }
}
