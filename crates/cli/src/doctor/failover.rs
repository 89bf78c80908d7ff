//! The checks of `lockfence.replica-wait-ms`: the conditions under which a failover loses nothing, and what stops locks.

use super::commands::{or_ignore, reset_sentinels};
use super::hosts::{is_same_host, link_of};
use super::remark::{Problem, Verdict, finding, not_checked, note, refused, report};
use super::setup::{Server, Setup};
use super::slow;

/// How long a missing replica must count under Sentinel: it may have been promoted, and the primary learns that late.
const SENTINEL_WAIT_MS: i64 = 15_000;
const UNCONFIRMED: &str =
    "it answers before its replicas have a change, so a failover can lose locks and writes";

pub(super) fn setting(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let remedy = advice(
        setup,
        "set lockfence.replica-wait-ms on every server, with CONFIG SET and in redis.conf. See \"Turn it on\" in replicas.md for the value and the other required settings",
    );
    if server.has_explicit_wait() || !server.report.has_module || server.report.info.is_err() {
        return Ok(());
    }
    if setup.is_strict(server) {
        return finding(
            "it lacks the explicit lockfence.replica-wait-ms that other servers of its setup have",
            remedy,
        );
    }
    if server.replica_wait_ms() > 0 {
        return Ok(());
    }
    let primary = setup.primary_of(server).unwrap_or(server);
    let is_primary = !server.is_replica();
    if primary.replica_count() == 0 {
        Ok(())
    } else if !primary.has_sentinel() && !primary.is_in_cluster() {
        if is_primary { note(UNCONFIRMED, remedy) } else { Ok(()) }
    } else if !server.has_default_wait() {
        finding(
            "with lockfence.replica-wait-ms 0, a failover can lose locks and writes",
            "set lockfence.replica-wait-ms -1 with CONFIG SET, and remove that setting from redis.conf",
        )
    } else if is_primary {
        finding(
            UNCONFIRMED,
            format!(
                "run doctor again once a replica has caught up. If this finding stays, as it does when PUBSUB is renamed, {remedy}"
            ),
        )
    } else {
        // A replica begins to wait when the sentinels find it, and they cannot promote it before that.
        Ok(())
    }
}

pub(super) fn time(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let (wait, primary) = (server.replica_wait_ms(), setup.primary_of(server).unwrap_or(server));
    let (least, reason) = if !server.has_explicit_wait() {
        return Ok(());
    } else if primary.has_sentinel() {
        (SENTINEL_WAIT_MS, "with Sentinel")
    } else if primary.is_in_cluster() && primary.replica_count() > 1 {
        (server.numeric_setting("cluster-node-timeout")?.saturating_mul(2), "twice cluster-node-timeout")
    } else {
        return Ok(());
    };
    if wait >= least {
        return Ok(());
    }
    finding(
        format!(
            "lockfence.replica-wait-ms is {wait}, but must be at least {least} ({reason}), or a failover can lose writes"
        ),
        advice(setup, "raise lockfence.replica-wait-ms on every server, with CONFIG SET and in redis.conf"),
    )
}

/// With the setting in its file, a server without the module would not start.
fn advice(setup: &Setup, if_all_have_it: &'static str) -> &'static str {
    if setup.has_server_without_module() {
        "load the module on every server, and only then set lockfence.replica-wait-ms"
    } else if setup.has_unseen_server() {
        "check that every server has the module, and only then set lockfence.replica-wait-ms. See \"Turn it on\" in replicas.md for the value"
    } else {
        if_all_have_it
    }
}

pub(super) fn three_servers(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let servers = server.replica_count() + 1;
    if !waits_under_sentinel(server, setup) || servers == 3 {
        return Ok(());
    }
    report(
        if_split_can_lose(server, setup),
        format!("with Sentinel, the safe setup needs exactly three servers, and this setup has {servers}"),
        format!(
            "run one primary and two replicas. Add only empty servers, because a new replica discards its own data. After you remove a replica, {}",
            reset_sentinels(server)
        ),
    )
}

/// A sentinel promotes only a replica that it knows, even if another replica has more writes.
pub(super) fn known_replicas(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(Ok(known)) = server.sentinels else { return Ok(()) };
    // With another number of replicas, `three_servers` has the finding.
    if !waits_under_sentinel(server, setup) || server.replicas.len() != 2 || known.replicas >= 2 {
        return Ok(());
    }
    report(
        setup.if_strict(server),
        format!("its sentinels know {} of its 2 replicas, and cannot promote any other", known.replicas),
        "wait 10 s for the sentinels to discover new replicas, and run doctor again. If the replicas announce host names, send SENTINEL CONFIG SET resolve-hostnames yes to each sentinel",
    )
}

/// A majority of the sentinels must be unable to promote one replica while the other replica still serves the primary.
pub(super) fn sentinels(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if server.is_replica() || server.is_in_cluster() || !setup.waits_for_replicas(server) {
        return Ok(());
    }
    let mut unmatched: Vec<&str> = match server.sentinels {
        Some(Ok(known)) => known.addresses.iter().map(String::as_str).collect(),
        Some(Err(why)) => {
            return Err(refused(
                why,
                "allow +sentinel|master +sentinel|sentinels +sentinel|replicas for this user on each sentinel",
            ));
        }
        None if server.report.has_sentinel == Ok(false) => return Ok(()),
        None => {
            let remedy =
                "if you use Sentinel, run doctor with the sentinels' URL: redis+sentinel://host,host/name";
            return Err(not_checked("this address names no sentinels", remedy));
        }
    };
    let remedy = format!(
        "run one sentinel on each server's host, and none elsewhere. After you remove a sentinel, {}",
        reset_sentinels(server)
    );
    let verdict = if_split_can_lose(server, setup);
    for address in server.replicas.iter().chain([&server.address]) {
        let Some(index) = unmatched.iter().position(|sentinel| is_same_host(sentinel, address)) else {
            return report(verdict, format!("{address} has no sentinel of its own on its host"), remedy);
        };
        unmatched.swap_remove(index);
    }
    // Only the sentinels still know a replica that is down.
    match server.replica_count() - server.replicas.len() {
        down if unmatched.len() != down => {
            let sentinels = unmatched.len() + server.replicas.len() + 1;
            report(
                verdict,
                format!("there are {sentinels} sentinels for {} servers", server.replica_count() + 1),
                remedy,
            )
        }
        0 => Ok(()),
        _ => Err(not_checked("a replica is not connected", "run doctor again when that replica is back")),
    }
}

/// By default, a primary relies on the sentinels that it recognises to tell it that it has not been replaced.
pub(super) fn unrecognised_sentinels(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let count = server.number("lockfence_sentinels_unrecognised").unwrap_or(0);
    if count == 0 {
        return Ok(());
    }
    let primary = setup.primary_of(server).unwrap_or(server);
    // A client other than a sentinel can subscribe to their channel, too.
    if let Some(Ok(known)) = primary.sentinels
        && usize::try_from(server.number("lockfence_sentinels_in_contact")?)
            .is_ok_and(|in_contact| in_contact + known.down.len() >= known.addresses.len())
    {
        return Ok(());
    }
    finding(
        format!(
            "its module cannot recognise {count} of its sentinels, so a pause may not end, and a partition can lose writes"
        ),
        format!(
            "allow +client|setname for the sentinels' user on this server, and do not rename CLIENT. Then {}",
            reset_sentinels(primary)
        ),
    )
}

/// Sentinel prefers a replica with a lower number even if that replica lacks writes.
pub(super) fn priority(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(primary) = setup.primary_of(server).filter(|primary| waits_under_sentinel(primary, setup))
    else {
        return Ok(());
    };
    let (own, theirs) = (server.setting("replica-priority")?, primary.setting("replica-priority")?);
    if own == theirs {
        return Ok(());
    }
    report(
        setup.if_strict(server),
        format!(
            "its replica-priority is {own} and its primary's {theirs}, so Sentinel may promote a replica that lacks writes"
        ),
        "give all three servers the same replica-priority, with CONFIG SET and in redis.conf",
    )
}

pub(super) fn promotable(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(primary) = setup.primary_of(server).filter(|primary| waits_under_sentinel(primary, setup))
    else {
        return Ok(());
    };
    if !server.setting("replica-priority").is_ok_and(|priority| priority == "0") {
        return Ok(());
    }
    let remedy =
        "give all three servers the same replica-priority, such as 100, with CONFIG SET and in redis.conf";
    let links = primary.links();
    let link = link_of(server.address, &links).unwrap_or(server.address);
    note("its replica-priority is 0, so Sentinel never promotes it", or_ignore(remedy, primary, link))
}

pub(super) fn commands(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.waits_for_replicas(server) {
        return Ok(());
    }
    let renamed =
        server.report.renamed.as_ref().map_err(|why| refused(why, "allow +command for this user"))?;
    // Version 7.0 has another way to ask its replicas for an acknowledgement.
    let is_7_0 = server.info("redis_version")?.starts_with("7.0.");
    let is_needed = |command: &&str| match *command {
        "CLUSTER" => server.is_in_cluster(),
        "REPLCONF" => is_7_0,
        "WAIT" => !is_7_0,
        _ => true,
    };
    let lacking: Vec<&str> = renamed.iter().map(String::as_str).filter(is_needed).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    finding(
        format!(
            "lockfence.replica-wait-ms needs {}, which this server has renamed or disabled",
            lacking.join(" and ")
        ),
        "remove that rename-command line, and restart the server (see \"Restart the servers\" in maintenance.md). To deny a command to clients, use ACLs instead",
    )
}

pub(super) fn pause(server: &Server, _: &Setup) -> Result<(), Problem> {
    if server.replica_wait_ms() == 0 || server.info("role")? != "master" {
        return Ok(());
    }
    if server.has_explicit_wait() && server.replica_count() == 0 && !server.is_in_cluster() {
        return finding(
            "it has lockfence.replica-wait-ms but no replica, and so grants no locks",
            "first check that no other server has become the primary or has newer data; only then connect its replicas, which discard their own data. To run without replicas, make the same check and set lockfence.replica-wait-ms 0 with CONFIG SET and in redis.conf",
        );
    }
    if server.info("lockfence_replica_wait_state")? != "paused" {
        return Ok(());
    }
    if is_stranded(server) {
        return finding(
            "it grants no locks now, because it remembers replicas and sentinels, and none of them is connected",
            "start them if they are down. If they are gone for good, and no other server can be the primary, send CONFIG SET lockfence.replica-wait-ms 0. See \"If a pause does not end\" in replicas.md",
        );
    }
    let missing: Vec<&str> = server.replicas_in_state("missing").collect();
    let cause = if missing.is_empty() { "its replicas".to_owned() } else { missing.join(" and ") };
    let usual = "start the replica if it is down. If it is running, it may be lagging or may have been promoted: see \"The server answers NOREPLICAS\" in operations.md";
    let remedy = |replica: &&str| or_ignore(slow::remedy_or(server, replica, usual), server, replica);
    finding(
        format!("it grants no locks now, because it waits for {cause}"),
        missing.first().map_or_else(|| usual.to_owned(), remedy),
    )
}

/// Whether a paused primary is alone under the default wait, as in a copy of the directory of a server under Sentinel.
fn is_stranded(primary: &Server) -> bool {
    primary.has_default_wait()
        && !primary.is_in_cluster()
        && !primary.has_sentinel()
        && primary.links().is_empty()
        && primary.number("lockfence_sentinels_in_contact").is_ok_and(|count| count == 0)
}

/// One partition can leave the primary with a replica while the sentinels promote another. The default is safe in any
/// layout, because it also needs half of the sentinels. An explicit wait time is not.
fn if_split_can_lose(primary: &Server, setup: &Setup) -> Verdict {
    let trusts_a_replica = setup.beside(primary).any(|server| server.trusts_a_replica());
    if trusts_a_replica && primary.replica_count() > 1 { Verdict::Finding } else { setup.if_strict(primary) }
}

fn waits_under_sentinel(server: &Server, setup: &Setup) -> bool {
    // The address that the user has named may lead to a replica, which sees only a part of the setup.
    let is_replica = server.is_replica() || server.info("role").is_ok_and(|role| role != "master");
    !is_replica && server.has_sentinel() && setup.waits_for_replicas(server)
}
