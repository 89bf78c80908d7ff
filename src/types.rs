//! The two data types: `lockfence`, a lock, and `fencemark`, a fence. How the server frees, measures, moves and compares
//! their values.
//!
//! A value is plain data that owns its memory: the server may free it on another thread.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::ManuallyDrop;

use lockfence_core::defrag::Mover;
use lockfence_core::fence::Fence;
use lockfence_core::ids::Mode;
use redis_module::raw;

use crate::ffi::{Ctx, api, guard};
use crate::persistence;
use crate::records::{LockRecord, set_types};

/// Registers both types. `unlinked` is called with a lock's value when it leaves its key.
pub(crate) fn register(
    ctx: Ctx,
    unlinked: unsafe extern "C" fn(*mut raw::RedisModuleKeyOptCtx, *const c_void),
) -> bool {
    let mut lock = raw::RedisModuleTypeMethods {
        rdb_load: Some(persistence::load_lock),
        rdb_save: Some(persistence::save_lock),
        aof_rewrite: Some(persistence::rewrite_lock),
        digest: Some(digest_lock),
        free: Some(free_lock),
        unlink2: Some(unlinked),
        mem_usage2: Some(lock_memory),
        defrag: Some(defrag_lock),
        aux_load: Some(persistence::load_aux),
        // With `aux_save`, Redis 7.0 would write AUX data into every RDB file, making it unreadable without the module.
        aux_save2: Some(persistence::save_aux),
        aux_save_triggers: (raw::REDISMODULE_AUX_BEFORE_RDB | raw::REDISMODULE_AUX_AFTER_RDB) as c_int,
        ..no_methods()
    };
    let mut fence = raw::RedisModuleTypeMethods {
        rdb_load: Some(persistence::load_fence),
        rdb_save: Some(persistence::save_fence),
        aof_rewrite: Some(persistence::rewrite_fence),
        digest: Some(digest_fence),
        free: Some(free_fence),
        mem_usage2: Some(fence_memory),
        defrag: Some(defrag_value),
        ..no_methods()
    };
    let create = |name: &CStr, methods: &mut raw::RedisModuleTypeMethods| {
        // SAFETY: the server copies the methods; the name has nine characters.
        unsafe {
            api!(RedisModule_CreateDataType(
                ctx.raw(),
                name.as_ptr(),
                persistence::VERSION,
                &raw mut *methods
            ))
        }
    };
    set_types(create(c"lockfence", &mut lock), create(c"fencemark", &mut fence))
}

/// An empty method table. `copy` stays unset so that the server refuses `COPY`, which would duplicate a lock's token and owner.
fn no_methods() -> raw::RedisModuleTypeMethods {
    // SAFETY: the structure holds numbers and optional functions; all zeros is "none of them".
    let mut methods: raw::RedisModuleTypeMethods = unsafe { std::mem::zeroed() };
    methods.version = u64::from(raw::REDISMODULE_TYPE_METHOD_VERSION);
    methods
}

// ---- memory

unsafe extern "C" fn free_lock(value: *mut c_void) {
    // SAFETY: the server frees each value once; it was boxed by this module.
    guard(|| drop(unsafe { Box::from_raw(value.cast::<LockRecord>()) }));
}

unsafe extern "C" fn free_fence(value: *mut c_void) {
    // SAFETY: as above.
    guard(|| drop(unsafe { Box::from_raw(value.cast::<Fence>()) }));
}

unsafe extern "C" fn lock_memory(
    _ctx: *mut raw::RedisModuleKeyOptCtx,
    value: *const c_void,
    _samples: usize,
) -> usize {
    // SAFETY: the server passes a value of this type.
    size_of::<LockRecord>() + unsafe { &*value.cast::<LockRecord>() }.lock().heap_bytes()
}

unsafe extern "C" fn fence_memory(
    _ctx: *mut raw::RedisModuleKeyOptCtx,
    _value: *const c_void,
    _samples: usize,
) -> usize {
    size_of::<Fence>()
}

/// Moves a value out of a fragmented page. Nothing else points at it: records are found by their key.
unsafe extern "C" fn defrag_value(
    ctx: *mut raw::RedisModuleDefragCtx,
    _key: *mut raw::RedisModuleString,
    value: *mut *mut c_void,
) -> c_int {
    // SAFETY: the server passes a live value.
    unsafe { *value = Defrag(ctx).moved_allocation(*value) };
    0
}

/// Like `defrag_value`, but also moves the allocations of the lock's holders.
unsafe extern "C" fn defrag_lock(
    ctx: *mut raw::RedisModuleDefragCtx,
    key: *mut raw::RedisModuleString,
    value: *mut *mut c_void,
) -> c_int {
    // SAFETY: the server passes a live value of this type, to which nothing else points.
    unsafe {
        guard(|| (*(*value).cast::<LockRecord>()).change(|lock| lock.defragment(&Defrag(ctx))));
        defrag_value(ctx, key, value)
    }
}

/// The context of a running callback for defragmentation.
struct Defrag(*mut raw::RedisModuleDefragCtx);

impl Defrag {
    /// # Safety
    /// `start` must be a live allocation of the module. If the server moves it, it frees the old place.
    unsafe fn moved_allocation(&self, start: *mut c_void) -> *mut c_void {
        // SAFETY: the module's allocator is the server's.
        let moved = unsafe { api!(RedisModule_DefragAlloc(self.0, start)) };
        if moved.is_null() { start } else { moved }
    }
}

impl Mover for Defrag {
    fn moved<T>(&self, items: Vec<T>) -> Vec<T> {
        if items.capacity() == 0 || size_of::<T>() == 0 {
            return items;
        }
        let mut items = ManuallyDrop::new(items);
        let (start, len, capacity) = (items.as_mut_ptr(), items.len(), items.capacity());
        // SAFETY: the vector has an allocation, and gives it up. A copy has the same size, and so the same alignment.
        unsafe { Vec::from_raw_parts(self.moved_allocation(start.cast()).cast(), len, capacity) }
    }
}

// ---- DEBUG DIGEST, which compares a primary with its replicas. Timestamps are left out, because they differ between servers.

unsafe extern "C" fn digest_lock(md: *mut raw::RedisModuleDigest, value: *mut c_void) {
    // SAFETY: the server passes a value of this type, and a digest to add to; buffers are copied.
    unsafe {
        let lock = (*value.cast::<LockRecord>()).lock();
        let number = |number: u64| api!(RedisModule_DigestAddLongLong(md, number.cast_signed()));
        let text = |text: &[u8]| {
            api!(RedisModule_DigestAddStringBuffer(md, text.as_ptr().cast::<c_char>(), text.len()))
        };
        number(lock.counter());
        number(u64::from(lock.grants()));
        text(lock.mode().name().as_bytes());
        for holder in lock.holders() {
            text(&holder.owner.bytes());
            number(holder.token);
            if let Mode::Limit(n) = holder.mode {
                number(u64::from(n));
            }
            number(holder.lease.length_ms);
        }
        api!(RedisModule_DigestEndSequence(md));
    }
}

unsafe extern "C" fn digest_fence(md: *mut raw::RedisModuleDigest, value: *mut c_void) {
    // SAFETY: as above.
    unsafe {
        api!(RedisModule_DigestAddLongLong(md, (*value.cast::<Fence>()).counter().cast_signed()));
        api!(RedisModule_DigestEndSequence(md));
    }
}
