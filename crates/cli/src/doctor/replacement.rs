//! Whether a replica would be elected if a slow primary were stopped. If that is unknown, the primary must keep running.

use lockfence_client::admin::{ClusterReport, SentinelDetails, SentinelReport};

use super::hosts::is_same_host;
use super::setup::{Server, Setup};

const UNKNOWN: &str =
    "it is unknown whether a replica can be elected. Follow the remedies that are marked \"not checked\"";
const NO_ELECTION: &str = "doctor sees no sentinels that would replace this primary. If you use Sentinel, run doctor with the \
                           sentinels' URL. Otherwise promote a replica with lockfence-maintain failover";
const FEW_PRIMARIES: &str = "too few primaries would remain to elect a replica. Start any primary that is down. An election \
                             also needs a cluster of at least three shards";
const SPLIT_VOTE: &str = "the election needs the vote of another slow primary, so two candidates can easily tie. Set \
                          cluster-replica-no-failover yes with CONFIG SET on all but one of this primary's replicas, and \
                          set it back to no once this primary has been replaced";
const FEW_SENTINELS: &str = "the sentinels on the other hosts cannot elect a replica. Start any sentinel that is down, and check \
                             that each has a quorum of 2 and reaches the other sentinels and both replicas";
const NO_FAILOVER: &str = "no replica may be elected. On a replica that has caught up, set cluster-replica-no-failover no with \
                           CONFIG SET and in redis.conf";
const NO_PRIORITY: &str = "no replica may be promoted. Give all three servers the same replica-priority, such as 100, with \
                           CONFIG SET and in redis.conf";

/// Why no replica would replace this primary, and what to do about that.
type Obstacle = &'static str;

pub(super) fn check<'a>(primary: &Server<'a>, setup: &Setup<'a>) -> Result<(), Obstacle> {
    match (primary.cluster, primary.sentinels) {
        (Some(Ok(cluster)), _) => in_cluster(primary, cluster, setup),
        (None, Some(Ok(sentinels))) => {
            sentinel_votes(primary, sentinels)?;
            candidates(primary, setup, ("replica-priority", "0"), NO_PRIORITY).map(drop)
        }
        (None, None) => Err(NO_ELECTION),
        (Some(Err(_)), _) | (_, Some(Err(_))) => Err(UNKNOWN),
    }
}

fn in_cluster<'a>(primary: &Server<'a>, cluster: &ClusterReport, setup: &Setup<'a>) -> Result<(), Obstacle> {
    let has_slots = |server: &Server| matches!(server.cluster, Some(Ok(own)) if own.hash_tag.is_some());
    let answered = Vec::from_iter(setup.primaries().filter(|one| one.node == primary.node && has_slots(one)));
    let voters = answered.len().min(cluster.reachable_voters);
    let is_majority_without = |absent: usize| voters.saturating_sub(absent) > cluster.voters / 2;
    if !is_majority_without(1) {
        return Err(FEW_PRIMARIES);
    }
    let candidates = candidates(primary, setup, ("cluster-replica-no-failover", "yes"), NO_FAILOVER)?;
    // A slow primary still votes, but after a stall it may read two requests in another order than the other voters.
    let slow = answered.iter().filter(|one| one.is_stalling()).count();
    if candidates == 1 || is_majority_without(slow) { Ok(()) } else { Err(SPLIT_VOTE) }
}

fn sentinel_votes(primary: &Server, sentinels: &SentinelReport) -> Result<(), Obstacle> {
    let mut obstacle = UNKNOWN;
    for (address, details) in &sentinels.details {
        let Some((_, Ok(quorum))) = sentinels.quorums.iter().find(|(other, _)| other == address) else {
            continue;
        };
        if can_win(address, details, *quorum, primary) && reach_replicas(sentinels, primary) {
            return Ok(());
        }
        obstacle = FEW_SENTINELS;
    }
    Err(obstacle)
}

/// The sentinel on the primary's host does not count: it must save its vote, probably on the same slow disk.
fn can_win(sentinel: &str, details: &SentinelDetails, quorum: u32, primary: &Server) -> bool {
    let reached = details.peers.iter().filter(|peer| !peer.is_unreached).map(|peer| peer.address.as_str());
    let voters = Vec::from_iter(reached.chain([sentinel]));
    let slow = voters.iter().any(|voter| is_same_host(voter, primary.address));
    let (votes, known) = (voters.len() - usize::from(slow), details.peers.len() + 1);
    votes > known / 2 && usize::try_from(quorum).is_ok_and(|quorum| votes >= quorum)
}

/// Any sentinel may lead the failover, and it promotes only a replica that it reaches.
fn reach_replicas(sentinels: &SentinelReport, primary: &Server) -> bool {
    let counted = primary.replicas_in_state("counted").count();
    let mut lists = sentinels.lists.iter();
    lists.all(|(_, listed)| listed.iter().filter(|replica| !replica.is_unreached).count() >= counted)
}

/// Requires a counted replica that does not have the setting that bars it from elections. Returns how many
/// replicas may stand, including those whose setting is unknown.
fn candidates<'a>(
    primary: &Server<'a>,
    setup: &Setup<'a>,
    (name, barring): (&str, &str),
    if_barred: Obstacle,
) -> Result<usize, Obstacle> {
    let values = Vec::from_iter(setup.replicas_of(primary).filter_map(|replica| replica.setting(name).ok()));
    let allowed = values.iter().filter(|value| **value != barring).count();
    let unknown = primary.replicas.len().saturating_sub(values.len());
    // Numbers are compared, because the module may know a replica by another address.
    let uncounted = primary.replicas.len().saturating_sub(primary.replicas_in_state("counted").count());
    if allowed > uncounted {
        Ok(allowed + unknown)
    } else if unknown > 0 {
        Err(UNKNOWN)
    } else {
        Err(if_barred)
    }
}
