//! The checks of whether a server has what it has acknowledged. A replica also acknowledges the commands that it refuses.

use super::remark::{Problem, finding, note};
use super::setup::{Server, Setup};

pub(super) fn memory_limit(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.waits_for_replicas(server) || server.setting("replica-ignore-maxmemory")? == "yes" {
        return Ok(());
    }
    finding(
        "with replica-ignore-maxmemory no, a replica that is full drops writes, and still acknowledges them",
        "set replica-ignore-maxmemory yes with CONFIG SET and in redis.conf",
    )
}

pub(super) fn databases(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(primary) = setup.primary_of(server).filter(|_| setup.waits_for_replicas(server)) else {
        return Ok(());
    };
    let (own, theirs) = (database_count(server)?, database_count(primary)?);
    if own >= theirs {
        return Ok(());
    }
    finding(
        format!(
            "it has {own} of its primary's {theirs} databases, so it puts writes to the others into a wrong one"
        ),
        "raise databases in this replica's redis.conf (cluster-databases in a cluster) to match its primary, and restart the replica. See \"Restart the servers\" in maintenance.md",
    )
}

/// Only Valkey has a setting that gives a cluster more than one database.
fn database_count(server: &Server) -> Result<i64, Problem> {
    let databases = server.numeric_setting("databases")?;
    Ok(if server.is_in_cluster() {
        server.numeric_setting("cluster-databases").unwrap_or(1)
    } else {
        databases
    })
}

pub(super) fn refused_commands(server: &Server, _: &Setup) -> Result<(), Problem> {
    if !server.is_replica() || server.number("unexpected_error_replies")? == 0 {
        return Ok(());
    }
    note(
        "it has refused commands of its primary or its AOF since its start, so it may lack writes",
        "find the cause in the replica's log, and fix it. Then force a full sync while the primary is running: stop this replica, move its RDB file and AOF directory away, and start it as a replica",
    )
}

/// Until the first rewrite ends, a start reads older files. `INFO` does not tell that rewrite from a later, harmless one.
pub(super) fn unwritten_aof(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let relies_on_aof =
        setup.waits_for_replicas(server) || (!server.is_replica() && server.syncs().unwrap_or(false));
    if !relies_on_aof
        || server.number("aof_rewrite_in_progress")? + server.number("aof_rewrite_scheduled")? == 0
    {
        return Ok(());
    }
    note(
        "it has not finished rewriting its AOF; if this follows a full sync or turns the AOF on, a crash loses writes",
        "wait for the rewrite to finish before you stop any server. If the rewrite fails, the server's log says why",
    )
}
