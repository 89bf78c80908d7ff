//! The checks of how sentinels and clusters choose a primary: a wrong setup chooses one that lacks writes, or takes minutes.

use super::commands::set_on_sentinels;
use super::remark::{Problem, finding, not_checked, note, report, shown};
use super::setup::{Server, Setup};

/// With fewer primaries, the others are no majority when one fails.
const VOTERS: usize = 3;
/// The longest value that gets no note.
const FAILOVER_TIMEOUT_MS: i64 = 10_000;

/// A minority of the sentinels that has lost the primary can promote a replica, while the primary is healthy and goes on.
pub(super) fn quorum(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(Ok(known)) = server.sentinels.filter(|_| setup.waits_for_replicas(server)) else {
        return Ok(());
    };
    let least = (known.addresses.len() / 2 + 1).max(2);
    let mut quorums =
        known.quorums.iter().filter_map(|(sentinel, quorum)| Some((sentinel, *quorum.as_ref().ok()?)));
    if let Some((sentinel, quorum)) = quorums.find(|(_, quorum)| (*quorum as usize) < least) {
        return finding(
            format!(
                "the sentinel {sentinel} has a quorum of {quorum}, so it can promote a replica that lacks writes. The quorum must be a majority of the sentinels, and at least 2"
            ),
            set_on_sentinels(server, &format!("quorum {least}")),
        );
    }
    // A sentinel that is down has its own note.
    for (sentinel, quorum) in known.quorums.iter().filter(|(sentinel, _)| !known.down.contains(sentinel)) {
        if let Err(why) = quorum {
            return Err(not_checked(
                format!("the quorum of the sentinel {sentinel} is unknown: {why}"),
                "allow +sentinel|master for this user on each sentinel, and run doctor on a host that can reach every sentinel",
            ));
        }
    }
    Ok(())
}

/// After a tied vote, sentinels wait for twice their `failover-timeout`. That costs time, but no data.
pub(super) fn timeout(server: &Server, _: &Setup) -> Result<(), Problem> {
    let Some(Ok(known)) = server.sentinels else { return Ok(()) };
    let can_tie = known.addresses.len() > 1;
    let timeouts =
        known.details.iter().filter_map(|(sentinel, details)| Some((details.failover_timeout_ms?, sentinel)));
    match timeouts.max() {
        Some((ms, sentinel)) if can_tie && ms > FAILOVER_TIMEOUT_MS => note(
            format!(
                "the sentinel {sentinel} has a failover-timeout of {ms}, so a tied vote can delay a failover by {}",
                shown(ms.saturating_mul(2))
            ),
            set_on_sentinels(server, "failover-timeout 7000"),
        ),
        _ => Ok(()),
    }
}

pub(super) fn voters(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(Ok(cluster)) = server.cluster else { return Ok(()) };
    if !setup.waits_for_replicas(server) || cluster.replicas.is_empty() || cluster.voters >= VOTERS {
        return Ok(());
    }
    report(
        setup.if_strict(server),
        format!(
            "a failover needs a cluster of {VOTERS} primaries with slots, and this one has {}; a failover by force can give a lock a second holder",
            cluster.voters
        ),
        "add empty primaries until the cluster has three primaries, and move at least one slot to each",
    )
}

pub(super) fn validity(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !waits_in_cluster(server, setup) || server.numeric_setting("cluster-replica-validity-factor")? != 0 {
        return Ok(());
    }
    report(
        setup.if_strict(server),
        "with cluster-replica-validity-factor 0, it can be elected after a restart, before it has the latest writes",
        "set cluster-replica-validity-factor 10 with CONFIG SET and in redis.conf",
    )
}

/// A spare replica moves by itself to a shard that has none left, and can be elected there during its full sync.
pub(super) fn migration(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !waits_in_cluster(server, setup) || server.setting("cluster-allow-replica-migration")? == "no" {
        return Ok(());
    }
    let replicas = setup.primary_of(server).unwrap_or(server).replica_count();
    if usize::try_from(server.numeric_setting("cluster-migration-barrier")?)
        .is_ok_and(|kept| replicas <= kept)
    {
        return Ok(());
    }
    note(
        "as a spare replica, it can move to another shard by itself, and be elected without that shard's data",
        "set cluster-allow-replica-migration no with CONFIG SET and in redis.conf",
    )
}

fn waits_in_cluster(server: &Server, setup: &Setup) -> bool {
    server.is_in_cluster() && setup.waits_for_replicas(server)
}
