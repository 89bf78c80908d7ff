//! Finds a cluster's replica that was moved from another shard, and can be elected before it has this shard's data.
//!
//! Until its full sync ends, Redis ranks such a replica by its offset in the old shard. Valkey ranks it last, but elects
//! it if the shard has no other replica.

use super::remark::{Problem, finding};
use super::setup::{Server, Setup};

/// The servers count in whole seconds, and a replica needs a moment to notice that its primary has ended.
const NOTICED_WITHIN_S: i64 = 2;

pub(super) fn replica(primary: &Server, setup: &Setup) -> Result<(), Problem> {
    if primary.cluster.is_none() {
        return Ok(());
    }
    for replica in setup.replicas_of(primary).chain(&primary.unconnected) {
        if replica.has_lost_its_primary() && is_moved(replica, primary, setup)? && can_be_elected(replica)? {
            return finding(
                format!(
                    "its replica {} was moved from another shard, and can be elected without this shard's data",
                    replica.address
                ),
                "set cluster-replica-no-failover yes with CONFIG SET on that replica. Set it back to no once the replica has caught up, which INFO lockfence on this primary shows as state=counted",
            );
        }
    }
    Ok(())
}

fn is_moved(replica: &Server, primary: &Server, setup: &Setup) -> Result<bool, Problem> {
    let history = replica.info("master_replid")?;
    let has_history = |server: &Server| {
        ["master_replid", "master_replid2"].iter().any(|name| server.info(name).is_ok_and(|id| id == history))
    };
    if has_history(primary) {
        return Ok(false);
    }
    if setup.primaries().any(has_history) {
        return Ok(true);
    }
    // The old shard may be gone. But a primary that restarts also begins a history that its replicas do not have.
    let uptime_s = primary.number("uptime_in_seconds")?;
    Ok(disconnected_s(replica)?.is_some_and(|time_s| uptime_s > time_s + NOTICED_WITHIN_S))
}

/// The server's own rule: a replica stands for election unless it has been disconnected for too long.
fn can_be_elected(replica: &Server) -> Result<bool, Problem> {
    if replica.setting("cluster-replica-no-failover")? == "yes" {
        return Ok(false);
    }
    let factor = replica.numeric_setting("cluster-replica-validity-factor")?;
    let timeouts_ms = replica.numeric_setting("cluster-node-timeout")?.saturating_mul(factor + 1);
    let limit_s = timeouts_ms / 1000 + replica.numeric_setting("repl-ping-replica-period")?;
    Ok(factor == 0 || disconnected_s(replica)?.is_some_and(|time_s| time_s <= limit_s))
}

/// `None` if it has never been connected.
fn disconnected_s(replica: &Server) -> Result<Option<i64>, Problem> {
    Ok(Some(replica.number("master_link_down_since_seconds")?).filter(|time_s| *time_s >= 0))
}
