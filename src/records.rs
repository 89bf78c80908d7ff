//! The values of the two data types, and how to read them from a key and store them there.

use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

use lockfence_core::fence::Fence;
use lockfence_core::lock::Lock;
use redis_module::raw;

use crate::ffi::{Key, Stored};

/// The internal command `LF.LOG key changes`: what happened to a lock or fence, for replicas and the AOF.
pub(crate) const LF_LOG: &CStr = c"LF.LOG";

static LOCK: AtomicPtr<raw::RedisModuleType> = AtomicPtr::new(std::ptr::null_mut());
static FENCE: AtomicPtr<raw::RedisModuleType> = AtomicPtr::new(std::ptr::null_mut());

/// Keeps the two data types after their registration. `false` if the server refused one.
pub(crate) fn set_types(lock: *mut raw::RedisModuleType, fence: *mut raw::RedisModuleType) -> bool {
    LOCK.store(lock, Ordering::Relaxed);
    FENCE.store(fence, Ordering::Relaxed);
    !lock.is_null() && !fence.is_null()
}

/// How many records have a holder, for INFO.
static HELD: AtomicU64 = AtomicU64::new(0);

/// The number of locks whose record has a holder.
pub(crate) fn held_locks() -> u64 {
    HELD.load(Ordering::Relaxed)
}

/// A lock's value.
#[derive(Debug, Default)]
pub(crate) struct LockRecord(Lock);

// The wrapper must add nothing to `Lock`, whose size is asserted in the core.
const _: () = assert!(size_of::<LockRecord>() == size_of::<Lock>());

impl LockRecord {
    pub(crate) fn new(lock: Lock) -> Self {
        let mut record = Self::default();
        record.change(|empty| *empty = lock);
        record
    }

    pub(crate) const fn lock(&self) -> &Lock {
        &self.0
    }

    /// Changes the lock, and keeps count of the locks that are held.
    pub(crate) fn change<R>(&mut self, work: impl FnOnce(&mut Lock) -> R) -> R {
        let was_held = self.0.holder_count() > 0;
        let result = work(&mut self.0);
        match (was_held, self.0.holder_count() > 0) {
            (false, true) => HELD.fetch_add(1, Ordering::Relaxed),
            (true, false) => HELD.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
        result
    }
}

impl Drop for LockRecord {
    fn drop(&mut self) {
        self.change(|lock| *lock = Lock::default());
    }
}

/// What is stored at a key.
pub(crate) enum Value<'k> {
    Nothing,
    Lock(&'k mut LockRecord),
    Fence(&'k mut Fence),
    /// Data of another type.
    Other,
}

/// What is stored at `key`.
pub(crate) fn value<'k>(key: &'k mut Key<'_>) -> Value<'k> {
    match key.stored() {
        Stored::Nothing => Value::Nothing,
        // SAFETY: a value of these types is a box that this module made. The borrow of the key is the only way to it on this
        // thread, which alone works on the keyspace.
        Stored::Module(kind, value) => unsafe {
            if kind == LOCK.load(Ordering::Relaxed) {
                Value::Lock(&mut *value.cast())
            } else if kind == FENCE.load(Ordering::Relaxed) {
                Value::Fence(&mut *value.cast())
            } else {
                Value::Other
            }
        },
        Stored::String | Stored::Other => Value::Other,
    }
}

pub(crate) fn store_lock(key: &mut Key<'_>, record: Box<LockRecord>) {
    // SAFETY: the value is of that type.
    unsafe { key.store(LOCK.load(Ordering::Relaxed), Box::into_raw(record).cast()) };
}

pub(crate) fn store_fence(key: &mut Key<'_>, fence: Fence) {
    // SAFETY: the value is of that type.
    unsafe { key.store(FENCE.load(Ordering::Relaxed), Box::into_raw(Box::new(fence)).cast()) };
}
