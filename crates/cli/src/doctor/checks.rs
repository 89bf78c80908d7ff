//! What `doctor` looks for, and the remedies.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use lockfence_client::admin::{AtNode, Inspected, NoAnswer, Report};

use crate::{durations, failure};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// How far clocks may be apart: those of a quorum and its clients, and those of a primary and its replicas.
const QUORUM_CLOCKS_MS: i64 = 10_000;
const REPLICA_CLOCKS_MS: i64 = 20_000;
/// How far tokens may be ahead of the clock. A start puts them 30 s ahead.
const TOKENS_AHEAD_MS: i64 = 60_000;

/// The check that is about an address, not about its server.
const DUPLICATE: &str = "duplicate";

type Check = fn(&Server, &Setup) -> Result<(), Problem>;

const CHECKS: [(&str, Check); 11] = [
    ("module", module),
    ("version", version),
    ("role", role),
    ("replicas", replicas),
    ("eviction", eviction),
    ("durability", durability),
    ("aof", aof),
    (DUPLICATE, duplicate),
    ("clock", clock),
    ("tokens", tokens),
    ("incomplete", incomplete),
];

/// A check that a server did not pass.
pub(super) struct Note<'a> {
    pub(super) server: &'a str,
    pub(super) check: &'static str,
    pub(super) problem: Problem,
}

pub(super) struct Problem {
    pub(super) verdict: Verdict,
    pub(super) message: String,
    pub(super) remedy: &'static str,
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Finding,
    NotChecked,
}

/// A server that has answered.
struct Server<'a> {
    /// The place of its node among those that the user named.
    node: usize,
    address: &'a str,
    replica: bool,
    report: &'a Report,
}

struct Setup<'a> {
    servers: Vec<Server<'a>>,
    is_quorum: bool,
}

pub(super) fn all(nodes: &[AtNode<Vec<Inspected>>]) -> Vec<Note<'_>> {
    let mut setup = Setup { servers: Vec::new(), is_quorum: nodes.len() > 1 };
    let mut notes = Vec::new();
    for (node, at) in nodes.iter().enumerate() {
        notes.extend(at.answer.as_ref().err().map(|why| silent(&at.node, why, Verdict::Finding)));
        for Inspected { address, replica, report, .. } in at.answer.iter().flatten() {
            match report {
                Ok(report) => setup.servers.push(Server { node, address, replica: *replica, report }),
                // A replica may be in another network, or have other users.
                Err(why) if *replica => notes.push(silent(address, why, Verdict::NotChecked)),
                Err(why) => notes.push(silent(address, why, Verdict::Finding)),
            }
        }
    }
    // Several nodes may lead to one server.
    let mut noted = BTreeSet::new();
    for server in &setup.servers {
        for (check, run) in CHECKS {
            let subject = server.info("run_id").ok().filter(|_| check != DUPLICATE).unwrap_or(server.address);
            if let Err(problem) = run(server, &setup)
                && noted.insert((subject, check))
            {
                notes.push(Note { server: server.address, check, problem });
            }
        }
    }
    notes
}

fn silent<'a>(server: &'a str, why: &NoAnswer, verdict: Verdict) -> Note<'a> {
    let remedy = failure::hint(&why.cause).unwrap_or("check the address, and that the server runs");
    Note { server, check: "connection", problem: Problem { verdict, message: why.cause.clone(), remedy } }
}

fn module(server: &Server, _: &Setup) -> Result<(), Problem> {
    if server.report.has_module {
        return Ok(());
    }
    finding(
        "the lockfence module is not loaded",
        "add loadmodule with the path of liblockfence.so to the server's configuration and restart it, replicas first",
    )
}

fn version(server: &Server, _: &Setup) -> Result<(), Problem> {
    const REMEDY: &str = "install the same version everywhere, on replicas first";
    if !server.report.has_module {
        return Ok(());
    }
    match server.info("lockfence_version")? {
        VERSION => Ok(()),
        other => finding(format!("the module has version {other}, and this program {VERSION}"), REMEDY),
    }
}

fn role(server: &Server, _: &Setup) -> Result<(), Problem> {
    if server.replica || server.info("role")? == "master" {
        return Ok(());
    }
    finding(
        "this is a replica, and grants no locks",
        "name its primary; a quorum needs independent primaries",
    )
}

/// Without INFO, the replicas are not found.
fn replicas(server: &Server, _: &Setup) -> Result<(), Problem> {
    server.info("connected_slaves").map(drop)
}

fn eviction(server: &Server, _: &Setup) -> Result<(), Problem> {
    let policy = server.info("maxmemory_policy")?;
    if !policy.starts_with("allkeys-") {
        return Ok(());
    }
    finding(
        format!("maxmemory-policy {policy} may evict locks that are held"),
        "set maxmemory-policy to noeviction or volatile-*",
    )
}

fn durability(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.is_quorum || !server.report.has_module {
        return Ok(());
    }
    let syncs = server.setting("appendonly")? == "yes"
        && server.setting("appendfsync")? == "always"
        && server.setting("no-appendfsync-on-rewrite")? == "no";
    if syncs || server.setting("lockfence.quarantine-ms")? != "0" {
        return Ok(());
    }
    finding(
        "with neither fsync nor quarantine, a crash lets this server vote for a second holder",
        "set lockfence.quarantine-ms to your longest TTL; or appendonly yes, appendfsync always and \
         no-appendfsync-on-rewrite no",
    )
}

fn aof(server: &Server, _: &Setup) -> Result<(), Problem> {
    if !server.report.has_module || server.number("lockfence_aof_at_risk")? == 0 {
        return Ok(());
    }
    finding(
        "its next start may lose locks and writes: it replays transactions of its AOF as the user default, which lacks rights",
        "give clients their own users, and configure: user default off ~* &* +@all",
    )
}

fn duplicate(server: &Server, setup: &Setup) -> Result<(), Problem> {
    if !setup.is_quorum || server.replica {
        return Ok(());
    }
    let id = server.info("run_id")?;
    let mut earlier = setup.servers.iter().filter(|other| other.node < server.node && !other.replica);
    let Some(same) = earlier.find(|other| other.info("run_id").ok() == Some(id)) else { return Ok(()) };
    finding(format!("this is the same server as {}", same.address), "name each server of the quorum once")
}

fn clock(server: &Server, setup: &Setup) -> Result<(), Problem> {
    const REMEDY: &str = "synchronise the clocks of all servers and clients, for example with NTP";
    const THIS_MACHINE: RangeInclusive<i64> = 0..=0;
    let limit = if setup.is_quorum { QUORUM_CLOCKS_MS } else { REPLICA_CLOCKS_MS };
    let lead = |one: &RangeInclusive<i64>, other: &RangeInclusive<i64>| {
        Some(one.start() - other.end()).filter(|lead| *lead > limit).map(shown)
    };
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
        "wait for that time; unless several failovers caused this, correct the clock first. See \"Tokens are far ahead of the clock\" in operations.md",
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

impl Server<'_> {
    fn info(&self, name: &str) -> Result<&str, Problem> {
        let fields = self.report.info.as_ref().map_err(|why| refused(why, "allow +info for this user"))?;
        fields.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    fn setting(&self, name: &str) -> Result<&str, Problem> {
        let settings = self.report.settings.as_ref();
        let settings = settings.map_err(|why| refused(why, "allow +config|get for this user"))?;
        settings.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    fn number(&self, name: &str) -> Result<i64, Problem> {
        self.info(name)?.parse().map_err(|_| not_reported(name))
    }

    fn clock_ms(&self) -> Result<i64, Problem> {
        Ok(self.number("server_time_usec")? / 1000)
    }

    /// How far its clock is ahead of this machine's. A slow answer widens the range, and so causes no finding.
    fn clock_ahead_ms(&self) -> Result<RangeInclusive<i64>, Problem> {
        let (clock, asked) = (self.clock_ms()?, &self.report.asked);
        let ahead_of = |time| clock - durations::since_1970(time).cast_signed();
        Ok(ahead_of(*asked.end())..=ahead_of(*asked.start()))
    }
}

fn finding(message: impl Into<String>, remedy: &'static str) -> Result<(), Problem> {
    Err(Problem { verdict: Verdict::Finding, message: message.into(), remedy })
}

fn not_checked(why: impl ToString, remedy: &'static str) -> Problem {
    Problem { verdict: Verdict::NotChecked, message: why.to_string(), remedy }
}

/// No permission helps if the server does not know the command.
fn refused(why: &NoAnswer, permission: &'static str) -> Problem {
    not_checked(why, if why.cause.contains("unknown command") { failure::RENAMED } else { permission })
}

fn not_reported(name: &str) -> Problem {
    not_checked(format!("the server does not report {name}"), "upgrade the module or the server")
}

fn shown(ms: i64) -> String {
    durations::shown(Duration::from_millis(ms.unsigned_abs()))
}
