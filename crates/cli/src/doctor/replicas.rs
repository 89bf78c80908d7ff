//! Compares the replicas that a primary counts with those that it, its sentinels and its cluster list.
//!
//! These are notes: a replica is often away on purpose, and locks may go on without it.

use std::collections::BTreeSet;

use lockfence_client::admin::Listed;

use super::hosts::is_same_server;
use super::remark::{Problem, note, refused};
use super::setup::{Server, Setup};

const AT_SENTINELS: &str = "start that replica, and check that it follows this primary; if it is gone for good, send SENTINEL RESET to each sentinel, 30 s apart";
const IN_CLUSTER: &str =
    "start that replica; if it is stopped for good, send CLUSTER FORGET with its id to each node";

/// Replicas that are listed, but are not connected or are marked as down.
pub(super) fn absent(server: &Server, _: &Setup) -> Result<(), Problem> {
    // Without INFO, no replica is found.
    server.info("connected_slaves")?;
    let links = server.links();
    if let Some(Ok(sentinels)) = server.sentinels {
        for (sentinel, listed) in &sentinels.lists {
            compare(&format!("the sentinel {sentinel}"), listed, &links, AT_SENTINELS)?;
        }
    }
    if let Some(cluster) = server.cluster {
        let cluster = cluster.as_ref().map_err(|why| refused(why, "allow +cluster|nodes for this user"))?;
        compare("the cluster", &cluster.replicas, &links, IN_CLUSTER)?;
    }
    match server.replicas_in_state("missing").find(|missing| !links.iter().any(|link| link == missing)) {
        Some(missing) => note(format!("its replica {missing} is not connected"), "start that replica"),
        None => Ok(()),
    }
}

fn compare(source: &str, listed: &[Listed], links: &[String], remedy: &'static str) -> Result<(), Problem> {
    if let Some(down) = listed.iter().find(|replica| replica.is_down) {
        return note(format!("{source} lists the replica {}, which is down", down.address), remedy);
    }
    // Behind a NAT, no address matches its link. Then only the numbers show that one of them is absent.
    let suspects = listed.iter().filter(|replica| replica.is_unreached || listed.len() > links.len());
    let addresses = suspects.map(|replica| replica.address.as_str());
    let absent: Vec<&str> =
        addresses.filter(|address| !links.iter().any(|link| is_same_server(link, address))).collect();
    if absent.is_empty() {
        return Ok(());
    }
    note(format!("{source} lists the replica {}, which is not connected", absent.join(" or ")), remedy)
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
        "wait until it has caught up, and stop no other server meanwhile",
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
            "wait 10 s; if the replicas announce host names, send SENTINEL CONFIG SET resolve-hostnames yes to each sentinel",
        );
    }
    match server.cluster {
        Some(Ok(cluster)) if cluster.replicas.len() < connected => note(
            format!("the cluster lists {} of its {connected} replicas", cluster.replicas.len()),
            "wait until CLUSTER NODES lists a new replica; stop a replica that the cluster has forgotten",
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
            "start that sentinel; if it is gone for good, send SENTINEL RESET to the others, 30 s apart",
        );
    }
    if let Some(Ok(cluster)) = server.cluster
        && let Some(down) = cluster.down.first()
        && setup.is_first_of_its_node(server)
    {
        return note(
            format!("the cluster lists the server {down}, which is down"),
            "start that server; if it is stopped for good and has no slots, send CLUSTER FORGET with its id to each node",
        );
    }
    Ok(())
}
