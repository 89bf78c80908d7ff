//! The last sentence of `doctor`: what a crash or a failover can cost.

use super::checks::{
    AOF, CLOCK, CONNECTION, DATA, DUPLICATE, DURABILITY, EVICTION, FAILOVER, INCOMPLETE, MIGRATION, MODULE,
    PAUSE, REPLICAS, REPLIES, RESTART, ROLE, SENTINEL, TOKENS,
};
use super::durability;
use super::remark::{Remark, Verdict, shown};
use super::setup::{Server, Setup};

const UNKNOWN: &str =
    "What a crash or a failover can cost here is unknown, because some checks could not be made.";

pub(super) fn sentence(setup: &Setup, remarks: &[Remark]) -> String {
    let has = |verdict, checks: &[&str]| {
        remarks.iter().any(|remark| remark.problem.verdict == verdict && checks.contains(&remark.check))
    };
    if has(Verdict::Finding, &[MODULE, ROLE]) || setup.servers.is_empty() {
        return UNKNOWN.to_owned();
    }
    // This comes first, because it needs no crash or failover.
    if has(Verdict::Finding, &[REPLIES]) {
        return "While I/O threads can drop replies, a client can mistake a rejected request for a successful one.".to_owned();
    }
    if !setup.is_quorum
        && let Some(loss) = loss_by_design(setup)
    {
        return loss;
    }
    if has(Verdict::Finding, &[AOF, CLOCK, DUPLICATE, FAILOVER, INCOMPLETE])
        || can_forget_leases(setup, remarks)
    {
        return "Until the findings are fixed, a crash or a failover can lose writes or give a lock a second holder."
            .to_owned();
    }
    if has(Verdict::Finding, &[SENTINEL]) {
        return "If a sentinel is cut off and returns, a failover can lose locks and writes, and give a lock a second holder.".to_owned();
    }
    if has(Verdict::Finding, &[EVICTION]) {
        return "Until the findings are fixed, a full server can evict locks, fences and data.".to_owned();
    }
    if has(Verdict::Finding, &[RESTART]) {
        return "Until the findings are fixed, a restart leaves a server without the module, or unable to start.".to_owned();
    }
    let is_blind = setup.servers.iter().any(|server| server.report.info.is_err() || server.syncs().is_err());
    if is_blind || has(Verdict::Finding, &[CONNECTION]) {
        return UNKNOWN.to_owned();
    }
    if has(Verdict::Note, &[REPLICAS]) {
        return "Until all servers are up and have caught up, a crash or a failover can lose locks and writes, or stop locks."
            .to_owned();
    }
    if has(Verdict::Note, &[DATA]) {
        return "Until each server has all data, also on its disk, a crash or a failover can lose locks and writes.".to_owned();
    }
    if has(Verdict::Note, &[MIGRATION]) {
        return "If the cluster moves a replica by itself, a failover can lose locks and writes.".to_owned();
    }
    if has(Verdict::NotChecked, &[DATA, MIGRATION, REPLICAS, REPLIES, SENTINEL]) {
        return UNKNOWN.to_owned();
    }
    if setup.is_quorum {
        return of_quorum(setup, has(Verdict::Finding, &[PAUSE, TOKENS]));
    }
    let has_replicas = setup.primaries().any(|primary| primary.replica_count() > 0);
    if has_replicas && has(Verdict::NotChecked, &[CONNECTION, FAILOVER]) {
        return UNKNOWN.to_owned();
    }
    if setup.primaries().any(|primary| primary.replica_count() == 0 && lacks_fsync(primary)) {
        return "A crash gives no lock a second holder, but can lose recent writes.".to_owned();
    }
    if !has_replicas {
        return "A crash loses no lock and no write, but locks stop until the server is back.".to_owned();
    }
    of_confirmed_replicas(setup)
}

/// Whether a finding about durability concerns more than fenced writes.
fn can_forget_leases(setup: &Setup, remarks: &[Remark]) -> bool {
    let has_finding = |server: &&Server| {
        let mut own = remarks.iter().filter(|remark| remark.server == server.address);
        own.any(|remark| remark.check == DURABILITY && remark.problem.verdict == Verdict::Finding)
    };
    setup.servers.iter().filter(has_finding).any(|server| !durability::risks_only_writes(server, setup))
}

/// What a setup without a quorum can lose because its servers forget leases, or do not wait for their replicas.
fn loss_by_design(setup: &Setup) -> Option<String> {
    let is_unconfirmed =
        |primary: &&Server| primary.replica_count() == 0 || !setup.waits_for_replicas(primary);
    let forgetful: Vec<&Server> =
        setup.primaries().filter(is_unconfirmed).filter(|primary| primary.forgets_leases()).collect();
    let fails_over = setup.primaries().filter(is_unconfirmed).any(|primary| primary.replica_count() > 0);
    let event = match (!forgetful.is_empty(), fails_over) {
        (true, true) => "A crash or a failover",
        (true, false) => "A crash",
        (false, true) => "A failover",
        (false, false) => return None,
    };
    // After a failover, a holder can go on renewing at the old primary for longer than any quarantine.
    Some(match shortest_quarantine_ms(forgetful).filter(|ms| *ms > 0 && !fails_over) {
        Some(ms) => format!(
            "{event} can lose locks and recent writes, and give a lock a second holder if its TTL is longer than {}.",
            shown(ms)
        ),
        None => format!("{event} can lose locks and recent writes, and give a lock a second holder."),
    })
}

fn of_quorum(setup: &Setup, lacks_a_vote: bool) -> String {
    if setup.primaries().any(|primary| primary.replica_count() > 0 && !setup.waits_for_replicas(primary)) {
        return "A failover to a replica can lose a server's vote, and so give a lock a second holder."
            .to_owned();
    }
    let condition = shortest_quarantine_ms(setup.servers.iter().filter(|server| server.forgets_leases()))
        .map(|ms| format!(" if no TTL is longer than {}", shown(ms)))
        .unwrap_or_default();
    let availability = match setup.votes {
        _ if lacks_a_vote => "but until the findings are fixed, locks can stop although most servers are up",
        2 => "but locks stop while either server is down",
        _ => "and locks work while a majority of the servers is up",
    };
    format!("A crash gives no lock a second holder{condition}, {availability}.")
}

fn of_confirmed_replicas(setup: &Setup) -> String {
    const BY_HAND: &str = "if you promote the replica that is furthest ahead";
    const NOTHING: &str = "A crash or a failover loses no lock and no fenced write";
    const WITHOUT_FSYNC: &str = "A crash or a failover keeps all locks and fenced writes only if no primary restarts before its failover";
    let is_by_hand = setup.primaries().any(|primary| !primary.is_in_cluster() && !primary.has_sentinel());
    match (setup.servers.iter().any(lacks_fsync), is_by_hand) {
        (false, false) if setup.servers.iter().any(Server::has_default_wait) => {
            format!("{NOTHING} while all replicas are up to date.")
        }
        (false, false) => format!("{NOTHING}."),
        (false, true) => format!("{NOTHING}, {BY_HAND}."),
        (true, false) => format!("{WITHOUT_FSYNC}."),
        (true, true) => format!("{WITHOUT_FSYNC}, and {BY_HAND}."),
    }
}

fn lacks_fsync(server: &Server) -> bool {
    server.syncs().is_ok_and(|syncs| !syncs)
}

fn shortest_quarantine_ms<'s>(servers: impl IntoIterator<Item = &'s Server<'s>>) -> Option<i64> {
    servers.into_iter().map(|server| server.quarantine_ms().unwrap_or(0)).min()
}
