//! The servers that have answered, and what the checks read from their reports.

use std::ops::RangeInclusive;

use lockfence_client::admin::{AtNode, Inspected, LockState, NoAnswer, Report, SentinelReport};

use super::remark::{Problem, not_checked, refused};
use crate::durations;

pub(super) struct Setup<'a> {
    pub(super) servers: Vec<Server<'a>>,
    pub(super) is_quorum: bool,
    /// The locks at each node. Empty unless a check needs them.
    pub(super) locks: Vec<AtNode<Vec<LockState>>>,
}

pub(super) struct Server<'a> {
    /// The place of its node among those that the user named.
    pub(super) node: usize,
    pub(super) address: &'a str,
    pub(super) report: &'a Report,
    /// The addresses of the replicas that are connected to it, also of those that have not answered.
    pub(super) replicas: Vec<&'a str>,
    /// Set if the user has named its sentinels.
    pub(super) sentinels: Option<&'a Result<SentinelReport, NoAnswer>>,
    replica_of: Option<&'a str>,
}

impl<'a> Setup<'a> {
    pub(super) fn of(nodes: &'a [AtNode<Vec<Inspected>>]) -> Self {
        let mut servers = Vec::new();
        for (node, at) in nodes.iter().enumerate() {
            let found = || at.answer.iter().flatten();
            for Inspected { address, report, replica_of, sentinels, .. } in found() {
                let Ok(report) = report else { continue };
                let replicas = found().filter(|other| other.replica_of.as_ref() == Some(address));
                servers.push(Server {
                    node,
                    address,
                    report,
                    replicas: replicas.map(|replica| replica.address.as_str()).collect(),
                    sentinels: sentinels.as_ref(),
                    replica_of: replica_of.as_deref(),
                });
            }
        }
        Self { servers, is_quorum: nodes.len() > 1, locks: Vec::new() }
    }

    pub(super) fn primaries(&self) -> impl Iterator<Item = &Server<'a>> {
        self.servers.iter().filter(|server| !server.is_replica())
    }

    pub(super) fn primary_of(&self, replica: &Server) -> Option<&Server<'a>> {
        self.beside(replica).find(|other| Some(other.address) == replica.replica_of)
    }

    /// Whether any server of this server's node has `lockfence.replica-wait-ms`. Then all of them need it.
    pub(super) fn waits_for_replicas(&self, server: &Server) -> bool {
        self.beside(server).any(|other| other.replica_wait_ms() > 0)
    }

    /// Whether any server of this server's node has a module that is older than `lockfence.replica-wait-ms`.
    pub(super) fn has_module_without_replica_wait(&self, server: &Server) -> bool {
        self.beside(server)
            .filter(|other| other.report.has_module && other.report.info.is_ok())
            .any(|other| other.info("lockfence_replica_wait_ms").is_err())
    }

    /// All servers of this server's node.
    fn beside(&self, server: &Server) -> impl Iterator<Item = &Server<'a>> + use<'_, 'a> {
        let node = server.node;
        self.servers.iter().filter(move |other| other.node == node)
    }
}

impl Server<'_> {
    /// Whether it was found as the replica of another server.
    pub(super) const fn is_replica(&self) -> bool {
        self.replica_of.is_some()
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        // Valkey has renamed the field.
        ["redis_mode", "server_mode"].iter().any(|name| self.info(name).is_ok_and(|mode| mode == "cluster"))
    }

    pub(super) fn has_sentinel(&self) -> bool {
        self.sentinels.is_some() || self.report.has_sentinel == Ok(true)
    }

    /// Includes replicas that are down, if its sentinels or the module remember them.
    pub(super) fn replica_count(&self) -> usize {
        let of_sentinels = self.sentinels.and_then(|known| known.as_ref().ok()).map(|known| known.replicas);
        let of_module = self.info("lockfence_replicas_counted").ok().and_then(|count| count.parse().ok());
        of_sentinels.into_iter().chain(of_module).fold(self.replicas.len(), usize::max)
    }

    /// 0 also for a module that is older than the setting.
    pub(super) fn replica_wait_ms(&self) -> i64 {
        self.number("lockfence_replica_wait_ms").unwrap_or(0)
    }

    pub(super) fn quarantine_ms(&self) -> Result<i64, Problem> {
        self.numeric_setting("lockfence.quarantine-ms")
    }

    /// Whether each change is on its disk before the reply.
    pub(super) fn syncs(&self) -> Result<bool, Problem> {
        Ok(self.setting("appendonly")? == "yes"
            && self.setting("appendfsync")? == "always"
            && self.setting("no-appendfsync-on-rewrite")? == "no")
    }

    pub(super) fn clock_ms(&self) -> Result<i64, Problem> {
        Ok(self.number("server_time_usec")? / 1000)
    }

    /// How far its clock is ahead of this machine's. A slow answer widens the range, and so causes no finding.
    pub(super) fn clock_ahead_ms(&self) -> Result<RangeInclusive<i64>, Problem> {
        let (clock, asked) = (self.clock_ms()?, &self.report.asked);
        let ahead_of = |time| clock - durations::since_1970(time).cast_signed();
        Ok(ahead_of(*asked.end())..=ahead_of(*asked.start()))
    }

    pub(super) fn info(&self, name: &str) -> Result<&str, Problem> {
        let fields = self.report.info.as_ref().map_err(|why| refused(why, "allow +info for this user"))?;
        fields.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    pub(super) fn number(&self, name: &str) -> Result<i64, Problem> {
        self.info(name)?.parse().map_err(|_| not_reported(name))
    }

    pub(super) fn setting(&self, name: &str) -> Result<&str, Problem> {
        let settings = self.report.settings.as_ref();
        let settings = settings.map_err(|why| refused(why, "allow +config|get for this user"))?;
        settings.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    pub(super) fn numeric_setting(&self, name: &str) -> Result<i64, Problem> {
        self.setting(name)?.parse().map_err(|_| not_reported(name))
    }
}

fn not_reported(name: &str) -> Problem {
    not_checked(format!("the server does not report {name}"), "upgrade the module or the server")
}
