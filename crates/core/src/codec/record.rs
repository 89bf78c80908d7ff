//! A whole record: the value of a key in an RDB file, in a DUMP payload and in a rewritten AOF.

use alloc::vec::Vec;

use super::{Corrupt, Reader, put_bytes, put_number};
use crate::clock::{Instant, Now, Wall};
use crate::event::Lease;
use crate::fence::Fence;
use crate::holder::StoredHolder;
use crate::holders::Holders;
use crate::ids::{Mode, Token};
use crate::limits;
use crate::lock::{Holder, Lock};
use crate::owner::OwnerName;

const EXCLUSIVE: u8 = 0;
const SHARED: u8 = 1;
const LIMIT: u8 = 2;

/// Appends a lock's record, version byte first. `now` is used to convert its times to wall-clock time.
pub fn write_lock(out: &mut Vec<u8>, lock: &Lock, now: Now) {
    out.push(super::VERSION);
    put_number(out, lock.counter());
    put_number(out, u64::from(lock.grants()));
    put_number(out, now.wall_of(lock.last_end()).micros());
    put_number(out, lock.holder_count() as u64);
    for holder in lock.holders() {
        put_bytes(out, &holder.owner.bytes());
        put_number(out, holder.token);
        put_mode(out, holder.mode);
        put_number(out, now.wall_of(holder.since).micros());
        put_lease(out, holder.lease, now);
    }
}

/// Reads a lock's record. The remaining time of each lease is computed from the wall clock in `now`.
///
/// # Errors
/// Anything that [`write_lock`] could not have written.
pub fn read_lock(bytes: &[u8], now: Now) -> Result<Lock, Corrupt> {
    let mut reader = Reader::new(bytes);
    let lock = read_lock_from(&mut reader, now)?;
    reader.end()?;
    Ok(lock)
}

pub(super) fn read_lock_from(reader: &mut Reader<'_>, now: Now) -> Result<Lock, Corrupt> {
    reader.version()?;
    let counter = reader.number_in("counter", 1, limits::TOKEN_MAX)?;
    let grants = reader.number()?;
    let free_since = read_past(reader, now)?;
    let holders = Holders::of(read_holders(reader, counter, now)?, counter, free_since);
    Ok(Lock::from_parts(counter, grants, holders.ok_or(Corrupt::Twice)?))
}

/// Reads the holders, which must all have the same kind of mode. The `n` of `LIMIT n` may differ between them.
fn read_holders(reader: &mut Reader<'_>, counter: u64, now: Now) -> Result<Vec<StoredHolder>, Corrupt> {
    // The bound is loose on purpose: a tighter one gains nothing, and could reject stored data.
    let count = reader.number_in("number of holders", 0, u64::from(u32::MAX))?;
    let mut holders = Vec::new();
    let mut modes = None;
    for _ in 0..count {
        let owner = reader.bytes(limits::OWNER_BYTES_MAX)?;
        if owner.is_empty() {
            return Err(Corrupt::OutOfBounds("owner"));
        }
        let token = reader.number_in("token", 1, counter)?;
        let mode = read_mode(reader)?;
        if modes.replace(mode).is_some_and(|other| mode == Mode::Exclusive || !other.same_kind(mode)) {
            return Err(Corrupt::OutOfBounds("mode"));
        }
        let (since, lease) = (read_past(reader, now)?, read_lease(reader, now)?);
        holders.push(StoredHolder::new(Holder { owner: OwnerName::new(owner), token, mode, since, lease }));
    }
    Ok(holders)
}

pub(super) fn put_mode(out: &mut Vec<u8>, mode: Mode) {
    match mode {
        Mode::Exclusive => out.push(EXCLUSIVE),
        Mode::Shared => out.push(SHARED),
        Mode::Limit(n) => {
            out.push(LIMIT);
            put_number(out, u64::from(n));
        }
    }
}

pub(super) fn read_mode(reader: &mut Reader<'_>) -> Result<Mode, Corrupt> {
    match reader.byte()? {
        EXCLUSIVE => Ok(Mode::Exclusive),
        SHARED => Ok(Mode::Shared),
        LIMIT => Ok(Mode::Limit(reader.number_in("limit", 1, u64::from(limits::HOLDERS_MAX))? as u32)),
        _ => Err(Corrupt::OutOfBounds("mode")),
    }
}

/// An expired lease is written as one that ended in 1970, so that it is expired for readers with any clock.
pub(super) fn put_lease(out: &mut Vec<u8>, lease: Lease, now: Now) {
    put_number(out, if lease.is_live(now.mono) { now.wall_of(lease.ends).micros() } else { 0 });
    put_number(out, lease.length_ms);
}

pub(super) fn read_lease(reader: &mut Reader<'_>, now: Now) -> Result<Lease, Corrupt> {
    let ends = Wall::from_micros(reader.number()?);
    let length_ms = read_length(reader)?;
    Ok(Lease { ends: now.lease_end(ends, length_ms), length_ms })
}

pub(super) fn read_length(reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    reader.number_in("lease", 1, limits::TTL_MS_MAX)
}

pub(super) fn read_past(reader: &mut Reader<'_>, now: Now) -> Result<Instant, Corrupt> {
    Ok(now.past(Wall::from_micros(reader.number()?)))
}

/// Appends a fence's record, version byte first.
pub fn write_fence(out: &mut Vec<u8>, fence: Fence) {
    out.push(super::VERSION);
    put_number(out, fence.counter());
}

/// Reads a fence's record.
///
/// # Errors
/// Anything that [`write_fence`] could not have written.
pub fn read_fence(bytes: &[u8]) -> Result<Fence, Corrupt> {
    let mut reader = Reader::new(bytes);
    reader.version()?;
    let token = Token::new(reader.number()?).ok_or(Corrupt::OutOfBounds("counter"))?;
    reader.end()?;
    Ok(Fence::new(token))
}

/// Appends the highest token that a server knows: the aux data of an RDB file.
pub fn write_highest(out: &mut Vec<u8>, highest: u64) {
    out.push(super::VERSION);
    put_number(out, highest);
}

/// Reads the highest token from aux data. The first release also stored its token floor, which is returned if it is higher.
///
/// # Errors
/// Anything that [`write_highest`] could not have written.
pub fn read_highest(bytes: &[u8]) -> Result<u64, Corrupt> {
    let mut reader = Reader::new(bytes);
    reader.version()?;
    let mut highest = reader.number_in("token", 0, limits::TOKEN_MAX)?;
    if reader.left() > 0 {
        highest = highest.max(read_floor(&mut reader)?);
    }
    reader.end()?;
    Ok(highest)
}

/// Whether aux data has a floor, and is therefore from the first release.
#[must_use]
pub fn has_floor(bytes: &[u8]) -> bool {
    let mut reader = Reader::new(bytes);
    reader.version().is_ok() && reader.number().is_ok() && read_floor(&mut reader).is_ok()
}

/// Reads a server's token floor (the lower bound for new tokens). Only the first release wrote one.
pub(super) fn read_floor(reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    let floor = reader.number_in("floor", 0, limits::TOKEN_MAX)?;
    let _raised_at = reader.number()?;
    Ok(floor)
}
