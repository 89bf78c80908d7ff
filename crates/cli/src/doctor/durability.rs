//! The checks of what a server forgets in a crash.

use super::remark::{Problem, finding, note, refused, report, shown};
use super::setup::{Server, Setup};
use crate::{durations, locks};

pub(super) const STEPPING_ASIDE: &str = "lockfence_stepping_aside_ms";

/// The TTL of the libraries and of `lockfence run`, unless the user chooses one.
const DEFAULT_TTL_MS: i64 = 30_000;

/// A server that starts with `appendonly yes` ignores its RDB file, so the module refuses that start if there is no AOF yet.
const FSYNC: &str = "first send CONFIG SET appendonly yes appendfsync always no-appendfsync-on-rewrite no, and wait for the \
                     AOF's rewrite; only then put these settings into redis.conf, or the server cannot restart. \
                     See \"Turn the AOF on\" in install.md";
const QUARANTINE_OR_FSYNC: &str = "set lockfence.quarantine-ms to your longest TTL, with CONFIG SET and in redis.conf, so that a restarted server waits for old leases to expire; \
                                   or follow \"Turn the AOF on\" in install.md";

pub(super) fn restart(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let waits = setup.waits_for_replicas(server);
    // Elsewhere, a replica's disk decides nothing: a failover can lose locks in any case.
    let matters = setup.is_quorum || waits || !server.is_replica();
    if !matters || !server.report.has_module || server.syncs()? {
        return Ok(());
    }
    // A primary that is back before the failover stays the primary, and its replicas copy what it has left.
    if !server.is_replica() && server.has_served_fenced_writes() {
        return finding("it has served fenced writes, and without fsync a crash can lose them", FSYNC);
    }
    if setup.is_quorum {
        in_quorum(server, setup)
    } else if waits && (server.is_replica() || server.replica_count() > 0) {
        before_failover(server, setup)
    } else {
        alone(server)
    }
}

pub(super) fn lease_file(server: &Server, _: &Setup) -> Result<(), Problem> {
    // Version 2.0.0 does not repair the file, and only counts the failures.
    let failures = || {
        server
            .number("lockfence_lease_file_failing")
            .or_else(|_| server.number("lockfence_unrecorded_leases_total"))
    };
    if !server.has_lease_file() || failures()? == 0 {
        return Ok(());
    }
    finding(
        "its lease file has failed, so a crash can give a lock a second holder",
        "read the cause in the server's log, and see \"The lease file fails\" in operations.md",
    )
}

/// Whether its finding is only about the fenced writes that it has served, because it remembers its leases in a crash.
pub(super) fn risks_only_writes(server: &Server, setup: &Setup) -> bool {
    let has_writes = !server.is_replica() && server.has_served_fenced_writes();
    has_writes && server.has_lease_file() && lease_file(server, setup).is_ok()
}

/// Only a note, because a quarantine ends by itself.
pub(super) fn quarantine(server: &Server, _: &Setup) -> Result<(), Problem> {
    let left_ms = server.number("lockfence_quarantine_left_ms").unwrap_or(0);
    if left_ms == 0 || server.info("role")? != "master" {
        return Ok(());
    }
    note(
        format!("it grants no locks for another {}, because it is in quarantine", shown(left_ms)),
        "wait. A quarantine follows a start or promotion with lockfence.quarantine-ms, or a start with a lease file that may lack leases: see \"The lease file fails\" in operations.md",
    )
}

pub(super) fn stepping_aside(server: &Server, _: &Setup) -> Result<(), Problem> {
    let waited = shown(server.number(STEPPING_ASIDE)?);
    finding(
        format!("it has lost fenced writes in a crash, and has waited {waited} for a replica to replace it"),
        "let the failover finish, and see \"A primary steps aside\" in operations.md",
    )
}

/// Whether only its quarantine keeps this server of a quorum from voting for a second holder after a crash.
pub(super) fn vote_depends_on_quarantine(server: &Server, setup: &Setup) -> bool {
    setup.is_quorum && server.forgets_leases() && server.quarantine_ms().is_ok_and(|ms| ms > 0)
}

pub(super) fn held_leases(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !vote_depends_on_quarantine(server, setup) {
        return Ok(());
    }
    let (quarantine, lease) = (server.quarantine_ms()?, longest_lease_ms(setup));
    if quarantine < lease {
        let (quarantine, lease) = (shown(quarantine), shown(lease));
        let effect = "so a crash lets this server vote for a second holder";
        return finding(
            format!(
                "its quarantine of {quarantine} is shorter than a held lease, which has {lease} left, {effect}"
            ),
            QUARANTINE_OR_FSYNC,
        );
    }
    match setup.locks.get(server.node).map(|node| &node.answer) {
        Some(Err(why)) => Err(refused(
            why,
            "allow +scan +lock.info for this user, so that doctor can check that lockfence.quarantine-ms covers the remaining TTL of every held lock",
        )),
        _ => Ok(()),
    }
}

fn in_quorum(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if server.has_lease_file() {
        return Ok(());
    }
    match server.quarantine_ms()? {
        0 => finding(
            "with no fsync, lease file or quarantine, a crash lets this server vote for a second holder",
            to_remember_leases(),
        ),
        // `held_leases` reports a quarantine that is known to be too short.
        ms if (longest_lease_ms(setup)..DEFAULT_TTL_MS).contains(&ms) => note(
            format!(
                "its quarantine of {} is shorter than the default TTL of {}",
                shown(ms),
                shown(DEFAULT_TTL_MS)
            ),
            QUARANTINE_OR_FSYNC,
        ),
        _ => Ok(()),
    }
}

fn before_failover(server: &Server, setup: &Setup) -> Result<(), Problem> {
    const WHEN: &str = "if it restarts as the primary before a failover";
    if !setup.is_strict(server) && !server.is_replica() {
        second_holder(server)?;
    }
    if server.setting("appendonly")? == "yes" {
        // The AOF outlasts a crash of the process, and a machine rarely starts sooner than a failover.
        return note(format!("without fsync, it can lose confirmed writes {WHEN}"), FSYNC);
    }
    let message = format!("without an AOF, it can lose confirmed writes, and holders their locks, {WHEN}");
    report(setup.if_strict(server), message, FSYNC)
}

fn alone(server: &Server) -> Result<(), Problem> {
    second_holder(server)?;
    if server.has_lease_file() {
        return note(
            "without fsync, a crash can lose recent writes, and holders can lose their locks",
            FSYNC,
        );
    }
    let quarantine = shown(server.quarantine_ms()?);
    note(
        format!(
            "without fsync, it can forget locks in a crash, and its quarantine protects only leases of up to {quarantine}"
        ),
        FSYNC,
    )
}

fn second_holder(server: &Server) -> Result<(), Problem> {
    if server.has_lease_file() || server.quarantine_ms()? > 0 {
        return Ok(());
    }
    finding(
        "with no fsync, lease file or quarantine, it can grant held locks again after a crash",
        to_remember_leases(),
    )
}

fn to_remember_leases() -> String {
    format!(
        "if its directory survives a restart, set lockfence.lease-file yes with CONFIG SET and in redis.conf. \
         Otherwise {QUARANTINE_OR_FSYNC}"
    )
}

/// The servers report only what is left of a lease, so its TTL may be longer.
fn longest_lease_ms(setup: &Setup) -> i64 {
    let holders = locks::answered(&setup.locks).flatten().flat_map(|lock| &lock.holder_list);
    holders.map(|holder| durations::ms(holder.left).cast_signed()).max().unwrap_or(0)
}
