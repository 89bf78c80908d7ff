//! The rule for where a task runs: on the thread that woke it, as soon as that thread holds no mutex of the library.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;

thread_local! {
    static HAS_TURN: Cell<bool> = const { Cell::new(false) };
    static WOKEN: RefCell<VecDeque<Arc<dyn Job>>> = const { RefCell::new(VecDeque::new()) };
}

pub(super) trait Job {
    fn run(self: Arc<Self>);
}

/// The tasks that this thread wakes from now on run when this is dropped, so hold no mutex by then. Outside a turn, a task
/// that is woken runs on the keeper's thread.
#[must_use = "the turn ends as soon as this is dropped"]
pub(crate) struct Turn {
    is_outermost: bool,
    /// A turn belongs to its thread, and must not span an `await`.
    _not_send: PhantomData<*const ()>,
}

impl Turn {
    pub(crate) fn begin() -> Self {
        Self { is_outermost: !HAS_TURN.replace(true), _not_send: PhantomData }
    }

    /// Whether this thread is running the library's tasks, and so must not wait for one.
    pub(crate) fn is_under_way() -> bool {
        HAS_TURN.get()
    }

    /// Runs `job` at the end of this thread's turn. Returns `false` if it has none, or is destroying its local variables.
    pub(super) fn add(job: Arc<dyn Job>) -> bool {
        Self::is_under_way() && WOKEN.try_with(|woken| woken.borrow_mut().push_back(job)).is_ok()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if !self.is_outermost {
            return;
        }
        while let Ok(Some(job)) = WOKEN.try_with(|woken| woken.borrow_mut().pop_front()) {
            job.run();
        }
        HAS_TURN.set(false);
    }
}
