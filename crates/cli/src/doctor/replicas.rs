//! Compares the replicas that a primary counts with those that it, its sentinels and its cluster list.
//!
//! These are notes: a replica is often away on purpose, and locks may go on without it.

use std::collections::BTreeSet;

use lockfence_client::admin::Listed;

use super::commands::{or_ignore, reset_sentinels};
use super::hosts::is_same_server;
use super::remark::{Problem, note, refused};
use super::setup::{Server, Setup};
use super::slow;

const START: &str =
    "start that replica once its host is healthy, and check that it replicates from this primary";
const IN_CLUSTER: &str = "start that replica once its host is healthy. If you have stopped it permanently, send CLUSTER FORGET <node-id> to each node";

/// Replicas that are listed, but are not connected or are marked as down.
pub(super) fn absent(server: &Server, _: &Setup) -> Result<(), Problem> {
    // Without INFO, no replica is found.
    server.info("connected_slaves")?;
    let links = server.links();
    if let Some(Ok(sentinels)) = server.sentinels {
        let remedy = format!("{START}. If you have removed it permanently, {}", reset_sentinels(server));
        for (sentinel, listed) in &sentinels.lists {
            compare(server, &format!("the sentinel {sentinel}"), listed, &remedy)?;
        }
    }
    if let Some(cluster) = server.cluster {
        let cluster = cluster.as_ref().map_err(|why| refused(why, "allow +cluster|nodes for this user"))?;
        compare(server, "the cluster", &cluster.replicas, IN_CLUSTER)?;
    }
    match server.replicas_in_state("missing").find(|missing| !links.iter().any(|link| link == missing)) {
        Some(missing) => note(
            format!("its replica {missing} is not connected"),
            "start that replica once its host is healthy",
        ),
        None => Ok(()),
    }
}

fn compare(primary: &Server, source: &str, listed: &[Listed], remedy: &str) -> Result<(), Problem> {
    let links = primary.links();
    if let Some(down) = listed.iter().find(|replica| replica.is_down) {
        // A migration tool is connected, but answers no sentinel.
        let link = links.iter().find(|link| is_same_server(link, &down.address));
        return note(
            format!("{source} lists the replica {}, which is down", down.address),
            link.map_or_else(|| remedy.to_owned(), |link| or_ignore(remedy, primary, link)),
        );
    }
    // Behind a NAT, no address matches its link. Then only the numbers show that one of them is absent.
    let suspects = listed.iter().filter(|replica| replica.is_unreached || listed.len() > links.len());
    let addresses = suspects.map(|replica| replica.address.as_str());
    let absent: Vec<&str> =
        addresses.filter(|address| !links.iter().any(|link| is_same_server(link, address))).collect();
    if absent.is_empty() {
        return Ok(());
    }
    note(
        format!("{source} lists the replica {}, which is not connected", absent.join(" or ")),
        remedy.to_owned(),
    )
}

/// Replicas that are connected, but sync or lag.
pub(super) fn behind(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let mut behind = Vec::new();
    if server.replica_wait_ms() > 0 && server.info("role")? == "master" {
        behind = server.links();
        for counted in server.replicas_in_state("counted") {
            if let Some(index) = behind.iter().position(|link| link == counted) {
                behind.remove(index);
            }
        }
    }
    if behind.is_empty() {
        let syncing = setup.replicas_of(server).filter(|replica| replica.has_lost_its_primary());
        behind.extend(syncing.map(|replica| replica.address.to_owned()));
    }
    let Some(first) = behind.first() else { return Ok(()) };
    note(
        format!("its replica {first} is connected, but has not caught up"),
        slow::remedy_or(server, first, "wait until it has caught up before you stop any other server"),
    )
}

/// Replicas that are connected, but are not listed. A failover can pass them over, although they have more writes.
pub(super) fn unlisted(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.waits_for_replicas(server) {
        return Ok(());
    }
    // A full sync can use two links.
    let connected = BTreeSet::from_iter(server.links()).len();
    if let Some(Ok(sentinels)) = server.sentinels
        && let Some((sentinel, listed)) = sentinels.lists.iter().find(|(_, listed)| listed.len() < connected)
    {
        return note(
            format!("the sentinel {sentinel} lists {} of its {connected} replicas", listed.len()),
            "wait 10 s for the sentinel to discover new replicas. If the replicas announce host names, send SENTINEL CONFIG SET resolve-hostnames yes to each sentinel",
        );
    }
    match server.cluster {
        Some(Ok(cluster)) if cluster.replicas.len() < connected => note(
            format!("the cluster lists {} of its {connected} replicas", cluster.replicas.len()),
            "if the replica is new, wait until CLUSTER NODES lists it. If it was removed with CLUSTER FORGET, shut it down: you must always stop a replica that the cluster has forgotten",
        ),
        _ => Ok(()),
    }
}

/// Sentinels that are down still count for the majority, and a failed primary is a replica that its shard lacks.
pub(super) fn others_down(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if let Some(Ok(sentinels)) = server.sentinels
        && let Some(down) = sentinels.down.first()
    {
        return note(
            format!("the sentinel {down} is down, but still counts when the sentinels vote"),
            format!("start that sentinel. If you have removed it permanently, {}", reset_sentinels(server)),
        );
    }
    if let Some(Ok(cluster)) = server.cluster
        && let Some(down) = cluster.down.first()
        && setup.is_first_of_its_node(server)
    {
        return note(
            format!("the cluster lists the server {down}, which is down"),
            "start that server once its host is healthy. If you have stopped it permanently and it has no slots, send CLUSTER FORGET <node-id> to each node",
        );
    }
    Ok(())
}
