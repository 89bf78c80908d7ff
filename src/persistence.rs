//! RDB files, DUMP payloads and the rewritten AOF, in the formats of [`lockfence_core::codec`]. Input may be malicious: any
//! client can send a payload with RESTORE.

use std::ffi::{c_char, c_int, c_void};

use lockfence_core::codec::{self, Changes, Corrupt, FenceUpdate};
use lockfence_core::fence::Fence;
use lockfence_core::idle_schedule::Lane;
use redis_module::raw;

use crate::compat::first_release;
use crate::ffi::{Level, REPLAYS, ServerStr, api, guard, is_in_foreign_slot, log, server_flags};
use crate::records::{LF_LOG, LockRecord};
use crate::{clock, incomplete, state};

pub(crate) const VERSION: c_int = codec::VERSION as c_int;

pub(crate) unsafe extern "C" fn save_lock(io: *mut raw::RedisModuleIO, value: *mut c_void) {
    // SAFETY: the server passes a value of this type.
    guard(|| unsafe {
        save(io, |out| codec::write_lock(out, (*value.cast::<LockRecord>()).lock(), clock::now()));
    });
}

pub(crate) unsafe extern "C" fn save_fence(io: *mut raw::RedisModuleIO, value: *mut c_void) {
    // SAFETY: the server passes a value of this type.
    guard(|| unsafe { save(io, |out| codec::write_fence(out, *value.cast::<Fence>())) });
}

const AFTER_KEYS: c_int = raw::REDISMODULE_AUX_AFTER_RDB as c_int;

/// Saves the highest token before the keys, so that tokens keep growing for deleted locks, too. If there never was a lock,
/// saves nothing: a server without the module can then read the file.
///
/// A second copy after the keys marks the data as `INCOMPLETE`.
/// Unlike a new field, this keeps the file readable by earlier releases.
pub(crate) unsafe extern "C" fn save_aux(io: *mut raw::RedisModuleIO, when: c_int) {
    guard(|| {
        let highest = state::with(|state| state.issuer.highest());
        let is_needed = if when == AFTER_KEYS { incomplete::is_on() } else { highest > 0 };
        if is_needed {
            // SAFETY: `io` is what the server passed.
            unsafe { save(io, |out| codec::write_highest(out, highest)) };
        }
    });
}

unsafe fn save(io: *mut raw::RedisModuleIO, write: impl FnOnce(&mut Vec<u8>)) {
    let mut out = Vec::new();
    write(&mut out);
    // SAFETY: the server copies the bytes.
    unsafe { api!(RedisModule_SaveStringBuffer(io, out.as_ptr().cast::<c_char>(), out.len())) };
}

pub(crate) unsafe extern "C" fn load_lock(io: *mut raw::RedisModuleIO, version: c_int) -> *mut c_void {
    let read = |bytes: &[u8]| {
        let now = clock::now();
        let mut lock = codec::read_lock(bytes, now).map_err(corrupt)?;
        // SAFETY: the server gives the name of the key that it loads, which lives through the callback, or null.
        let (db, name) = unsafe {
            let name = api!(RedisModule_GetKeyNameFromIO(io));
            let name = (!name.is_null()).then(|| ServerStr::new(name.cast_mut()));
            (api!(RedisModule_GetDbIdFromIO(io)).cast_unsigned(), name)
        };
        // Redis imports a slot with RESTORE, before it owns the slot, and ignores errors: a refused lock would be lost.
        let from_client = server_flags() & REPLAYS == 0 && !name.is_some_and(is_in_foreign_slot);
        state::with(|state| {
            if from_client && !state.issuer.accepts_restored(lock.counter(), now) {
                return Err("the lock's counter is more than 60 s ahead of this server's clock".to_owned());
            }
            state.issuer.observe(lock.counter());
            if let Some(name) = name {
                state.schedule_idle_check(db, name.bytes(), &mut lock, Lane::Recent, now);
            }
            Ok(LockRecord::new(lock))
        })
    };
    // SAFETY: `io` is what the server passed.
    boxed(guard(|| unsafe { load(io, version, "a lock", read) }))
}

pub(crate) unsafe extern "C" fn load_fence(io: *mut raw::RedisModuleIO, version: c_int) -> *mut c_void {
    // SAFETY: `io` is what the server passed.
    boxed(guard(|| unsafe {
        load(io, version, "a fence", |bytes| codec::read_fence(bytes).map_err(corrupt))
    }))
}

pub(crate) unsafe extern "C" fn load_aux(io: *mut raw::RedisModuleIO, version: c_int, when: c_int) -> c_int {
    let read = |bytes: &[u8]| {
        let highest = codec::read_highest(bytes).map_err(corrupt)?;
        state::with(|state| state.issuer.observe(highest));
        if codec::has_floor(bytes) {
            first_release::begin();
        }
        if when == AFTER_KEYS {
            incomplete::found_in_rdb();
        }
        Ok(())
    };
    // SAFETY: `io` is what the server passed.
    let loaded = guard(|| unsafe { load(io, version, "the highest token", read) }).flatten();
    if loaded.is_some() { raw::REDISMODULE_OK as c_int } else { raw::REDISMODULE_ERR as c_int }
}

fn corrupt(corrupt: Corrupt) -> String {
    corrupt.to_string()
}

fn boxed<T>(loaded: Option<Option<T>>) -> *mut c_void {
    loaded.flatten().map_or(std::ptr::null_mut(), |value| Box::into_raw(Box::new(value)).cast())
}

/// Loads one byte string and decodes it with `read`.
/// `None` after a short read, or after a decoding error, which is logged with `what` as the value's name.
unsafe fn load<T>(
    io: *mut raw::RedisModuleIO,
    version: c_int,
    what: &str,
    read: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Option<T> {
    let mut len = 0;
    // SAFETY: the buffer is the module's from here on, and freed by it; it holds `len` bytes.
    let result = unsafe {
        let start = api!(RedisModule_LoadStringBuffer(io, &raw mut len));
        if start.is_null() {
            return None;
        }
        let result = if version > VERSION {
            Err(corrupt(Corrupt::Version(version as u8)))
        } else {
            read(std::slice::from_raw_parts(start.cast::<u8>(), len))
        };
        api!(RedisModule_Free(start.cast()));
        result
    };
    result.map_err(|why| log(Level::Warning, &format!("cannot load {what}: {why}"))).ok()
}

pub(crate) unsafe extern "C" fn rewrite_lock(
    io: *mut raw::RedisModuleIO,
    key: *mut raw::RedisModuleString,
    value: *mut c_void,
) {
    // SAFETY: the server passes a value of this type.
    guard(|| unsafe {
        emit(io, key, |record| record.push_snapshot((*value.cast::<LockRecord>()).lock(), clock::now()));
    });
}

pub(crate) unsafe extern "C" fn rewrite_fence(
    io: *mut raw::RedisModuleIO,
    key: *mut raw::RedisModuleString,
    value: *mut c_void,
) {
    // SAFETY: the server passes a value of this type. It adds the key's TTL by itself.
    guard(|| unsafe {
        let token = (*value.cast::<Fence>()).counter();
        emit(io, key, |record| record.push_fence(FenceUpdate { token, expires_at_ms: None }));
    });
}

unsafe fn emit(
    io: *mut raw::RedisModuleIO,
    key: *mut raw::RedisModuleString,
    write: impl FnOnce(&mut Changes),
) {
    let mut changes = Changes::default();
    write(&mut changes);
    let bytes = changes.bytes();
    let start = bytes.as_ptr().cast::<c_char>();
    // SAFETY: the format says a string object and a buffer with its length; both live through the call.
    unsafe { api!(RedisModule_EmitAOF(io, LF_LOG.as_ptr(), c"sb".as_ptr(), key, start, bytes.len())) };
}
