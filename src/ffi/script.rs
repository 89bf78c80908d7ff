//! Runs a closure while the server runs a script.

use std::sync::atomic::{AtomicPtr, Ordering};

use super::Ctx;

/// Points to a `&mut dyn FnMut()` on the stack of [`Ctx::inside_script`], or is null.
static PENDING: AtomicPtr<()> = AtomicPtr::new(std::ptr::null_mut());

impl Ctx {
    /// Runs `work` inside `script`, which must invoke a command that calls [`run_pending`].
    /// Arguments and results bypass Lua, which would round numbers and reorder maps.
    pub(crate) fn inside_script<R>(self, script: &str, work: impl Fn() -> R) -> Result<R, String> {
        let mut result = None;
        let mut run: &mut dyn FnMut() = &mut || result = Some(work());
        PENDING.store((&raw mut run).cast(), Ordering::Relaxed);
        // E: errors as replies. !: what `work` replicates is replicated.
        let reply = self.call_with(c"E!", c"EVAL", &[script.as_bytes(), b"0"]);
        PENDING.store(std::ptr::null_mut(), Ordering::Relaxed);
        result.ok_or_else(|| reply.error().unwrap_or_default())
    }
}

/// Runs the closure of [`Ctx::inside_script`]. `false` if there is none.
pub(crate) fn run_pending() -> bool {
    let pending = PENDING.swap(std::ptr::null_mut(), Ordering::Relaxed);
    // SAFETY: the pointer is set only while `inside_script` waits for its script, on this thread, and is taken once.
    unsafe { pending.cast::<&mut dyn FnMut()>().as_mut() }.map(|run| run()).is_some()
}
