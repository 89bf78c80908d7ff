//! What `doctor` looks for, and the remedies.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use lockfence_client::admin::{AtNode, Inspected, NoAnswer};

use super::remark::{Problem, Remark, Verdict, finding, note, shown};
use super::setup::{Server, Setup};
use super::{data, durability, elections, failover, late, moved, replicas, slow, valkey};
use crate::failure;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// How far clocks may be apart: those of a quorum and its clients, and those of a primary and its replicas.
const QUORUM_CLOCKS_MS: i64 = 10_000;
const REPLICA_CLOCKS_MS: i64 = 20_000;
/// A promotion shortens each lease by the lead of the replica's clock. A lease of a few seconds has no more to spare.
const LEASE_CLOCKS_MS: i64 = 1000;
/// How far tokens may be ahead of the clock. A start puts them 30 s ahead.
const TOKENS_AHEAD_MS: i64 = 60_000;

pub(super) const AOF: &str = "aof";
pub(super) const CLOCK: &str = "clock";
pub(super) const CONNECTION: &str = "connection";
pub(super) const DATA: &str = "data";
pub(super) const DURABILITY: &str = "durability";
pub(super) const EVICTION: &str = "eviction";
pub(super) const FAILOVER: &str = "failover";
pub(super) const INCOMPLETE: &str = "incomplete";
pub(super) const MIGRATION: &str = "migration";
pub(super) const MODULE: &str = "module";
pub(super) const REPLICAS: &str = "replicas";
pub(super) const REPLIES: &str = "replies";
pub(super) const RESTART: &str = "restart";
pub(super) const ROLE: &str = "role";
pub(super) const SENTINEL: &str = "sentinel";
pub(super) const PAUSE: &str = "pause";
pub(super) const TOKENS: &str = "tokens";
/// The check that is about an address, not about its server.
pub(super) const DUPLICATE: &str = "duplicate";

type Check = fn(&Server, &Setup) -> Result<(), Problem>;

const CHECKS: &[(&str, Check)] = &[
    (MODULE, module),
    (RESTART, next_start),
    ("version", version),
    (ROLE, role),
    (REPLICAS, replicas::absent),
    (REPLICAS, replicas::behind),
    (REPLICAS, replicas::unlisted),
    (REPLICAS, replicas::others_down),
    (EVICTION, eviction),
    (DURABILITY, durability::restart),
    (DURABILITY, durability::lease_file),
    (DURABILITY, durability::held_leases),
    (AOF, aof),
    (DUPLICATE, duplicate),
    (CLOCK, clock),
    (TOKENS, tokens),
    (INCOMPLETE, incomplete),
    (DATA, data::refused_commands),
    (DATA, data::unwritten_aof),
    (FAILOVER, failover::setting),
    (FAILOVER, failover::time),
    (FAILOVER, failover::three_servers),
    (FAILOVER, failover::known_replicas),
    (FAILOVER, failover::sentinels),
    (FAILOVER, failover::unrecognised_sentinels),
    (FAILOVER, failover::priority),
    (FAILOVER, failover::promotable),
    (FAILOVER, data::memory_limit),
    (FAILOVER, data::databases),
    (FAILOVER, elections::quorum),
    (FAILOVER, elections::voters),
    (FAILOVER, elections::validity),
    (FAILOVER, moved::replica),
    (MIGRATION, elections::migration),
    ("election", elections::timeout),
    (SENTINEL, valkey::stale_reports),
    (REPLIES, valkey::io_threads),
    (PAUSE, failover::commands),
    (PAUSE, failover::pause),
    ("quarantine", durability::quarantine),
];

/// A sentinel in place of a server fails most checks, and their remedies would mislead.
const OF_SENTINEL: &[(&str, Check)] = &[(MODULE, sentinel)];
/// So does a server that is too old for the module.
const OF_OLD_SERVER: &[(&str, Check)] = &[(MODULE, too_old)];
/// And so does a primary that is about to be replaced.
const OF_CRASHED_PRIMARY: &[(&str, Check)] = &[(ROLE, durability::stepping_aside)];

pub(super) fn all<'a>(nodes: &'a [AtNode<Vec<Inspected>>], setup: &Setup<'a>) -> Vec<Remark<'a>> {
    let mut remarks = of_addresses(nodes, setup);
    for at in nodes.iter().filter(|at| setup.repeated.iter().all(|(node, _)| *node != at.node)) {
        remarks.extend(at.answer.as_ref().err().map(|why| silent(&at.node, why, Verdict::Finding)));
        for Inspected { address, replica, report, .. } in at.answer.iter().flatten() {
            // A replica may be in another network, or have other users.
            let verdict = if *replica { Verdict::NotChecked } else { Verdict::Finding };
            remarks.extend(report.as_ref().err().map(|why| silent(address, why, verdict)));
        }
    }
    // Several nodes may lead to one server, and several checks of one name may lack the same permission.
    let mut seen = BTreeSet::new();
    for server in &setup.servers {
        let slow = slow::remarks(server, setup).into_iter();
        remarks.extend(slow.filter(|one| seen.insert((one.server, one.check, one.problem.remedy.clone()))));
        let checks = checks_for(server);
        let problems = checks.iter().filter_map(|&(check, run)| Some((check, run(server, setup).err()?)));
        for (check, problem) in problems {
            let subject = server.info("run_id").ok().filter(|_| check != DUPLICATE).unwrap_or(server.address);
            if seen.insert((subject, check, problem.remedy.clone())) {
                remarks.push(Remark { server: server.address, check, problem });
            }
        }
    }
    remarks
}

/// The servers that answered only the second attempt, unless `known` already names a slow server of their node.
pub(super) fn late_answers<'a>(
    first: &'a AtNode<Vec<Inspected>>,
    second: &'a AtNode<Vec<Inspected>>,
    known: &[Remark],
) -> Vec<Remark<'a>> {
    let is_of_node =
        |remark: &Remark| second.answer.iter().flatten().any(|server| server.address == remark.server);
    let mut findings = known.iter().filter(|remark| remark.problem.verdict == Verdict::Finding);
    if findings.any(|remark| remark.check == slow::SLOW && is_of_node(remark)) {
        return Vec::new();
    }
    let problems = late::problems(first, second).into_iter();
    problems.map(|(server, problem)| Remark { server, check: CONNECTION, problem }).collect()
}

fn checks_for(server: &Server) -> &'static [(&'static str, Check)] {
    if server.is_sentinel() {
        OF_SENTINEL
    } else if server.is_too_old() {
        OF_OLD_SERVER
    } else if server.number(durability::STEPPING_ASIDE).is_ok_and(|ms| ms > 0) {
        OF_CRASHED_PRIMARY
    } else {
        CHECKS
    }
}

/// What is wrong with the list of addresses itself.
fn of_addresses<'a>(nodes: &'a [AtNode<Vec<Inspected>>], setup: &Setup<'a>) -> Vec<Remark<'a>> {
    let mut remarks = Vec::new();
    for &(server, earlier) in &setup.repeated {
        let problem = Problem {
            verdict: Verdict::Finding,
            message: format!("this address leads to the same cluster as {earlier}"),
            remedy: failure::ONE_CLUSTER.into(),
        };
        remarks.push(Remark { server, check: DUPLICATE, problem });
    }
    if let Some(first) = nodes.first().filter(|_| setup.votes == 2) {
        let problem = Problem {
            verdict: Verdict::Note,
            message: "a quorum of two servers needs both, so locks stop when either fails".to_owned(),
            remedy: "add a third independent server".into(),
        };
        remarks.push(Remark { server: &first.node, check: "quorum", problem });
    }
    remarks
}

fn silent<'a>(server: &'a str, why: &NoAnswer, verdict: Verdict) -> Remark<'a> {
    let remedy = match failure::hint(why.kinds()) {
        None | Some(failure::CHECK_ADDRESS) if late::is_timeout(why) => late::NO_ANSWER.into(),
        hint => hint.unwrap_or("check the address, and that the server is running").into(),
    };
    Remark { server, check: CONNECTION, problem: Problem { verdict, message: why.cause.clone(), remedy } }
}

fn sentinel(_: &Server, _: &Setup) -> Result<(), Problem> {
    finding("this is a sentinel, and keeps no locks", failure::NAME_SENTINELS)
}

fn too_old(server: &Server, _: &Setup) -> Result<(), Problem> {
    finding(
        format!("Redis {} is too old for the lockfence module", server.info("redis_version")?),
        "upgrade the server to Redis 7.0.5 or later, or Valkey, before you load the module. Older servers fail to start with the module",
    )
}

fn module(server: &Server, _: &Setup) -> Result<(), Problem> {
    const LOAD: &str = "add loadmodule with the path of liblockfence.so to the server's configuration, stop the server with SHUTDOWN SAVE, and start it. If the server has replicas, follow \"Add the module to a live server\" in install.md instead";
    if server.report.has_module {
        return Ok(());
    }
    let remedy = if server.info("redis_version").is_ok() {
        LOAD.into()
    } else {
        format!("check that the server is Redis 7.0.5 or later, or Valkey; only then {LOAD}").into()
    };
    Err(Problem {
        verdict: Verdict::Finding,
        message: "the lockfence module is not loaded".to_owned(),
        remedy,
    })
}

fn next_start(server: &Server, _: &Setup) -> Result<(), Problem> {
    const SEE: &str = "See \"Add the module to a live server\" in install.md";
    // Version 2.0.0 does not know.
    if !server.info("lockfence_missing_from_config").is_ok_and(|flag| flag == "1") {
        return Ok(());
    }
    let remedy = if server.info("config_file")?.is_empty() {
        "add --loadmodule with the path of liblockfence.so to the server's command line. This finding stays until the next start"
    } else {
        "send CONFIG REWRITE, or add loadmodule with the path of liblockfence.so to redis.conf"
    };
    finding(
        "the module was loaded by MODULE LOAD, and no configuration file names it",
        format!("{remedy}. {SEE}"),
    )
}

fn version(server: &Server, _: &Setup) -> Result<(), Problem> {
    const REMEDY: &str = "install the same version of the module and the CLI everywhere. See upgrading.md for how to restart without losing locks";
    if !server.report.has_module {
        return Ok(());
    }
    match server.info("lockfence_version")? {
        VERSION => Ok(()),
        other => finding(format!("the module has version {other}, and this program {VERSION}"), REMEDY),
    }
}

fn role(server: &Server, _: &Setup) -> Result<(), Problem> {
    if server.is_replica() || server.info("role")? == "master" {
        return Ok(());
    }
    finding(
        "this is a replica, and grants no locks",
        "use its primary's address instead. In a quorum, every server must be an independent primary",
    )
}

fn eviction(server: &Server, _: &Setup) -> Result<(), Problem> {
    const REMEDY: &str = "set maxmemory-policy noeviction with CONFIG SET and in redis.conf; a full server then refuses writes";
    let policy = server.info("maxmemory_policy")?;
    if policy.starts_with("allkeys-") {
        finding(format!("maxmemory-policy {policy} may evict locks that are held"), REMEDY)
    } else if policy.starts_with("volatile-") && server.info("maxmemory")? != "0" {
        note(
            format!(
                "maxmemory-policy {policy} may evict a fence that has an expiry, and a former holder can then write"
            ),
            REMEDY,
        )
    } else {
        Ok(())
    }
}

fn aof(server: &Server, _: &Setup) -> Result<(), Problem> {
    if !server.report.has_module || server.number("lockfence_aof_at_risk")? == 0 {
        return Ok(());
    }
    finding(
        "its next start may lose locks and writes: it replays transactions of its AOF as the user default, which lacks rights",
        "first give administrators, clients, replicas and sentinels their own users, as described in permissions.md. Then apply this rule with ACL SETUSER, and save it in redis.conf or your ACL file: user default off ~* &* +@all",
    )
}

fn duplicate(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.is_quorum || server.is_replica() {
        return Ok(());
    }
    let id = server.info("run_id")?;
    let mut earlier = setup.servers.iter().filter(|other| other.node < server.node && !other.is_replica());
    let Some(same) = earlier.find(|other| other.info("run_id").ok() == Some(id)) else { return Ok(()) };
    finding(
        format!("this is the same server as {}", same.address),
        "remove one of these two addresses: a quorum must list each server only once",
    )
}

fn clock(server: &Server, setup: &Setup) -> Result<(), Problem> {
    const REMEDY: &str = "synchronise the clocks of all servers and clients, for example with NTP";
    const THIS_MACHINE: RangeInclusive<i64> = 0..=0;
    let limit = if setup.is_quorum { QUORUM_CLOCKS_MS } else { REPLICA_CLOCKS_MS };
    let lead_over = |limit, one: &RangeInclusive<i64>, other: &RangeInclusive<i64>| {
        Some(one.start() - other.end()).filter(|lead| *lead > limit).map(shown)
    };
    let lead = |one: &_, other: &_| lead_over(limit, one, other);
    let own = server.clock_ahead_ms()?;
    if let Some(lead) = lead(&own, &THIS_MACHINE) {
        return finding(format!("its clock is {lead} ahead of this machine's"), REMEDY);
    }
    if let Some(lag) = lead(&THIS_MACHINE, &own) {
        return finding(format!("its clock is {lag} behind this machine's"), REMEDY);
    }
    for other in &setup.servers {
        // A server that is far behind this machine has its own finding.
        let theirs = other.clock_ahead_ms().ok().filter(|theirs| lead(&THIS_MACHINE, theirs).is_none());
        if let Some(lead) = theirs.and_then(|theirs| lead(&own, &theirs)) {
            return finding(format!("its clock is {lead} ahead of that of {}", other.address), REMEDY);
        }
    }
    let Some(primary) = setup.primary_of(server).and_then(|primary| primary.clock_ahead_ms().ok()) else {
        return Ok(());
    };
    if let Some(lead) = lead_over(LEASE_CLOCKS_MS, &own, &primary) {
        let effect = "so a failover ends leases that much too early";
        return finding(format!("its clock is {lead} ahead of its primary's, {effect}"), REMEDY);
    }
    if let Some(lag) = lead_over(LEASE_CLOCKS_MS, &primary, &own) {
        let effect = "so a failover back to that primary would end leases too early";
        return note(format!("its clock is {lag} behind its primary's, {effect}"), REMEDY);
    }
    Ok(())
}

fn tokens(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !server.report.has_module {
        return Ok(());
    }
    let highest = server.number("lockfence_highest_token")?.max(server.number("lockfence_token_floor")?);
    let ahead_ms = highest / 1000 - server.clock_ms()?;
    if ahead_ms <= TOKENS_AHEAD_MS {
        return Ok(());
    }
    let effect =
        if setup.is_quorum { "it cannot count in a quorum" } else { "MIGRATE cannot move its locks" };
    finding(
        format!("its tokens are {} ahead of its clock, so {effect}", shown(ahead_ms)),
        "correct the server's clock if it is wrong, and wait for the clock to catch up with the tokens. See \"Tokens are far ahead of the clock\" in operations.md",
    )
}

fn incomplete(server: &Server, _: &Setup) -> Result<(), Problem> {
    if !server.report.has_module || server.number("lockfence_unapplied_changes")? == 0 {
        return Ok(());
    }
    finding(
        "it could not apply changes from its AOF or its primary, and grants no locks",
        "read the cause in the server's log, and see \"The server answers INCOMPLETE\" in operations.md",
    )
}
