//! The `INCOMPLETE` state: a server that could not apply a change from its AOF or its primary does not know who holds a lock.
//! It grants no lease and accepts no token until a full sync or `LF.RESUME`.
//!
//! The state travels with the data: as `LF.INCOMPLETE` to replicas and each new AOF, and as AUX data in RDB files.
//!
//! An empty *marker* file in the server's directory preserves the state until those are written.
//! On Redis 7.0, where the module writes no AUX data, the marker takes its place.

use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use lockfence_core::error::Refusal;
use lockfence_core::queue::Outcome;
use redis_module::raw;

use crate::compat::features;
use crate::ffi::{Ctx, Level, log, must_not_write};
use crate::{state, waiters};

/// The internal command that passes the state on to replicas and the AOF.
const LF_INCOMPLETE: &CStr = c"LF.INCOMPLETE";

const SUFFIX: &str = "lockfence-incomplete";
const BY_PORT: &str = "port-";

/// The marker's file name. Several servers may share a `dir`, so it is derived from the names of the data
/// files, or from the port if `CONFIG` is unavailable.
fn marker(ctx: Ctx) -> String {
    let files = ["dbfilename", "appenddirname", "appendfilename"].map(|name| ctx.setting(name));
    let files: Option<Vec<String>> = files.into_iter().collect();
    files.map_or_else(|| marker_by_port(ctx), |files| format!("{}.{SUFFIX}", files.join(".")))
}

fn marker_by_port(ctx: Ctx) -> String {
    format!("{BY_PORT}{}.{SUFFIX}", ctx.server_info(c"server", c"tcp_port").unwrap_or_default())
}

/// Creates the marker if it is missing, as it is after a change of the server's folder or of the names of its files.
fn keep_marker(ctx: Ctx) -> io::Result<()> {
    let marker = std::path::absolute(marker(ctx))?;
    if !marker.exists() {
        fs::write(&marker, "")?;
    }
    state::with(|state| state.incomplete.markers.insert(marker));
    Ok(())
}

pub(crate) fn is_on() -> bool {
    state::with(|state| state.unapplied_changes > 0)
}

/// A change could not be applied.
pub(crate) fn enter(ctx: Ctx, cause: &str) {
    let unapplied = state::with(|state| {
        state.unapplied_changes += 1;
        state.unapplied_changes
    });
    // Log exponentially less often, because every change from a newer primary may fail.
    if !unapplied.is_power_of_two() {
        return;
    }
    warn_and_end_waits(cause);
    if let Err(error) = keep_marker(ctx) {
        log(Level::Warning, &format!("cannot write {}, so a restart may forget this: {error}", marker(ctx)));
    }
}

fn warn_and_end_waits(cause: &str) {
    let line = format!(
        "WARNING: {cause}. This server may lack locks, so it answers INCOMPLETE to requests for locks and to fenced writes. \
         Remedy: remove the cause. Then give a replica a full sync; \
         on a primary, wait for the longest TTL and send LF.RESUME"
    );
    log(Level::Warning, &line);
    waiters::cancel_all_waits(None, &Outcome::Refused(Refusal::Incomplete));
}

/// Restores the state at module load if a marker exists.
/// Also accepts the name used by release 47dda2c, which is derived from the RDB file alone.
pub(crate) fn restore(ctx: Ctx) {
    let released = format!("{}.{SUFFIX}", ctx.setting("dbfilename").as_deref().unwrap_or("dump.rdb"));
    let markers = [marker(ctx), marker_by_port(ctx), released];
    adopt(ctx, markers.into_iter().filter(|marker| Path::new(marker).exists()));
}

/// Looks for markers before Redis 7.0 loads its RDB file, which cannot hold the state.
/// A marker's name depends on settings that may have changed, so any is accepted unless it names another RDB file.
pub(crate) fn before_rdb_file(ctx: Ctx) {
    if features::has_aux_data() {
        return;
    }
    let prefix = ctx.setting("dbfilename").map_or_else(String::new, |file| format!("{file}."));
    let may_be_ours =
        |name: &String| name.ends_with(SUFFIX) && (name.starts_with(&prefix) || name.starts_with(BY_PORT));
    let files = fs::read_dir(".").into_iter().flatten().flatten();
    adopt(ctx, files.filter_map(|file| file.file_name().into_string().ok()).filter(may_be_ours));
}

fn adopt(ctx: Ctx, markers: impl Iterator<Item = String>) {
    for marker in markers {
        if !is_on() {
            enter(ctx, &format!("the file {marker} shows that an earlier run could not apply a change"));
        }
        let path = std::path::absolute(&marker).unwrap_or_else(|_| PathBuf::from(marker));
        state::with(|state| state.incomplete.markers.insert(path));
    }
}

/// Enters the state because the RDB data being loaded was saved by an `INCOMPLETE` server.
pub(crate) fn found_in_rdb() {
    state::with(|state| state.incomplete.ends_with_load = false);
    if !is_on() {
        state::with(|state| state.unapplied_changes = 1);
        warn_and_end_waits("the RDB data comes from a server that could not apply a change");
    }
}

/// Makes the cron write the state to the AOF again, because the fork may have started an AOF rewrite.
pub(crate) fn after_fork() {
    state::with(|state| state.incomplete.is_in_aof = false);
}

/// Keeps the marker, the AOF and the replicas up to date. A primary tells its replicas on every run: one may have just synced.
pub(crate) fn cron(ctx: Ctx) {
    if !is_on() {
        return;
    }
    // `enter` has logged the error.
    let _ = keep_marker(ctx);
    if ctx.flags() & raw::REDISMODULE_CTX_FLAGS_LOADING != 0 || must_not_write() {
        return;
    }
    // One command only: two would be a transaction, which some servers skip in their AOF.
    if !state::with(|state| std::mem::replace(&mut state.incomplete.is_in_aof, true)) {
        ctx.send_to_replicas_and_aof(LF_INCOMPLETE);
    } else if !state::with(|state| state.is_replica) {
        ctx.send_to_replicas(LF_INCOMPLETE, &[]);
    }
}

/// Ends the state. Returns the number of changes that were not applied.
pub(crate) fn leave(reason: &str) -> u64 {
    let (unapplied, kept) = state::with(|state| {
        (std::mem::take(&mut state.unapplied_changes), std::mem::take(&mut state.incomplete))
    });
    if unapplied > 0 {
        log(Level::Notice, &format!("this server is no longer INCOMPLETE after {reason}"));
    }
    for marker in kept.markers.iter().filter(|marker| marker.exists()) {
        if let Err(error) = fs::remove_file(marker) {
            let marker = marker.display();
            log(Level::Warning, &format!("cannot delete {marker}; delete it before the next start: {error}"));
        }
    }
    unapplied
}
