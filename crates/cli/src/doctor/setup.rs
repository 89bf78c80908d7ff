//! The servers that have answered, and what the checks read from their reports.

use std::ops::RangeInclusive;

use lockfence_client::admin::{
    AtNode, ClusterReport, Inspected, LockState, NoAnswer, Report, SentinelReport,
};
use lockfence_core::replicas::Ignored;

use super::remark::{Problem, Verdict, not_checked, refused};
use crate::durations;

pub(super) const IGNORED: &str = "lockfence.ignored-replicas";

pub(super) struct Setup<'a> {
    pub(super) servers: Vec<Server<'a>>,
    /// How many votes the nodes have.
    pub(super) votes: usize,
    pub(super) is_quorum: bool,
    /// Each node that leads to the cluster of an earlier node, and that earlier node. Its servers are listed only once.
    pub(super) repeated: Vec<(&'a str, &'a str)>,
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
    /// Set for a primary of a cluster.
    pub(super) cluster: Option<&'a Result<ClusterReport, NoAnswer>>,
    /// The replicas that its cluster lists, and that run without being connected to it.
    pub(super) unconnected: Vec<Self>,
    replica_of: Option<&'a str>,
}

impl<'a> Setup<'a> {
    pub(super) fn of(nodes: &'a [AtNode<Vec<Inspected>>]) -> Self {
        let (mut servers, mut repeated) = (Vec::new(), Vec::new());
        for (node, at) in nodes.iter().enumerate() {
            if let Some(earlier) = nodes.iter().take(node).find(|earlier| is_same_cluster(earlier, at)) {
                repeated.push((at.node.as_str(), earlier.node.as_str()));
                continue;
            }
            let found = || at.answer.iter().flatten();
            for Inspected { address, report, replica_of, sentinels, cluster, unconnected, .. } in found() {
                let Ok(report) = report else { continue };
                let replicas = found().filter(|other| other.replica_of.as_ref() == Some(address));
                let unconnected =
                    unconnected.iter().map(|(address, report)| Server::new(node, address, report));
                servers.push(Server {
                    replicas: replicas.map(|replica| replica.address.as_str()).collect(),
                    sentinels: sentinels.as_ref(),
                    cluster: cluster.as_ref(),
                    unconnected: unconnected.collect(),
                    replica_of: replica_of.as_deref(),
                    ..Server::new(node, address, report)
                });
            }
        }
        let votes = nodes.len() - repeated.len();
        Self { servers, votes, is_quorum: votes > 1, repeated, locks: Vec::new() }
    }

    pub(super) fn primaries(&self) -> impl Iterator<Item = &Server<'a>> {
        self.servers.iter().filter(|server| !server.is_replica())
    }

    pub(super) fn primary_of(&self, replica: &Server) -> Option<&Server<'a>> {
        self.beside(replica).find(|other| Some(other.address) == replica.replica_of)
    }

    /// The connected replicas that have answered.
    pub(super) fn replicas_of(
        &self,
        primary: &Server<'a>,
    ) -> impl Iterator<Item = &Server<'a>> + use<'_, 'a> {
        let address = primary.address;
        self.beside(primary).filter(move |other| other.replica_of == Some(address))
    }

    pub(super) fn is_first_of_its_node(&self, server: &Server) -> bool {
        self.beside(server).next().is_some_and(|first| first.address == server.address)
    }

    /// Whether any server of this server's node waits for its replicas, by default or explicitly.
    pub(super) fn waits_for_replicas(&self, server: &Server) -> bool {
        self.beside(server).any(|other| other.replica_wait_ms() > 0)
    }

    /// Whether any server of this server's node has an explicit wait time. Then all must meet the safe setup's conditions.
    pub(super) fn is_strict(&self, server: &Server) -> bool {
        self.beside(server).any(Server::has_explicit_wait)
    }

    /// The verdict on a condition that only the safe setup needs: under the default, it takes a second fault to lose data.
    pub(super) fn if_strict(&self, server: &Server) -> Verdict {
        if self.is_strict(server) { Verdict::Finding } else { Verdict::Note }
    }

    pub(super) fn has_server_without_module(&self) -> bool {
        let mut all = self.servers.iter().flat_map(|server| server.unconnected.iter().chain([server]));
        all.any(|server| !server.report.has_module)
    }

    /// Whether a server that is known to exist has not shown its `INFO`.
    pub(super) fn has_unseen_server(&self) -> bool {
        self.servers.iter().any(|server| {
            let listed =
                server.cluster.and_then(|table| table.as_ref().ok()).map_or(0, |table| table.replicas.len());
            let seen = self.replicas_of(server).count() + server.unconnected.len();
            server.report.info.is_err() || seen < server.replica_count().max(listed)
        })
    }

    /// All servers of this server's node.
    pub(super) fn beside(&self, server: &Server) -> impl Iterator<Item = &Server<'a>> + use<'_, 'a> {
        let node = server.node;
        self.servers.iter().filter(move |other| other.node == node)
    }
}

fn is_same_cluster(one: &AtNode<Vec<Inspected>>, other: &AtNode<Vec<Inspected>>) -> bool {
    let [one, other] = [one, other].map(|at| {
        let primaries = at.answer.iter().flatten().filter(|server| server.cluster.is_some());
        Vec::from_iter(
            primaries.filter_map(|server| server.report.as_ref().ok()?.info.as_ref().ok()?.get("run_id")),
        )
    });
    one.iter().any(|id| other.contains(id))
}

impl<'a> Server<'a> {
    pub(super) fn new(node: usize, address: &'a str, report: &'a Report) -> Self {
        let (replicas, unconnected) = (Vec::new(), Vec::new());
        Self {
            node,
            address,
            report,
            replicas,
            sentinels: None,
            cluster: None,
            unconnected,
            replica_of: None,
        }
    }

    /// Whether it was found as the replica of another server.
    pub(super) const fn is_replica(&self) -> bool {
        self.replica_of.is_some()
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        self.report.mode() == Some("cluster")
    }

    pub(super) fn is_sentinel(&self) -> bool {
        self.report.mode() == Some("sentinel")
    }

    /// Whether it is older than Redis 7.0.5, and so cannot load the module. Valkey reports itself as Redis 7.2.
    pub(super) fn is_too_old(&self) -> bool {
        let Ok(version) = self.info("redis_version") else { return false };
        let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
        numbers.is_ok_and(|numbers| numbers < vec![7, 0, 5])
    }

    /// Whether it is a replica that does not follow its primary now, as during a full sync.
    pub(super) fn has_lost_its_primary(&self) -> bool {
        self.info("master_link_status").is_ok_and(|status| status != "up")
    }

    /// Whether it keeps stalling for more than a second.
    pub(super) fn is_stalling(&self) -> bool {
        self.info("lockfence_stalling").is_ok_and(|flag| flag == "1")
    }

    /// Its `lockfence.ignored-replicas`. Empty if it does not report that setting.
    pub(super) fn ignored(&self) -> Ignored {
        self.setting(IGNORED).ok().and_then(|list| Ignored::parse(list.as_bytes()).ok()).unwrap_or_default()
    }

    /// The address of each connected replica that it does not ignore.
    pub(super) fn links(&self) -> Vec<String> {
        let ignored = self.ignored();
        self.all_links().into_iter().filter(|link| !names(&ignored, link)).collect()
    }

    /// The address of each connected replica, as `INFO replication` has it. Backup tools have port 0, and are left out.
    pub(super) fn all_links(&self) -> Vec<String> {
        let address = |line: &str| {
            let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
            Some(format!("{}:{}", part("ip=")?, part("port=").filter(|port| *port != "0")?))
        };
        self.numbered("slave").filter_map(address).collect()
    }

    /// The addresses of the replicas that are `counted`, `missing` or `syncing` for the module.
    pub(super) fn replicas_in_state(&self, wanted: &str) -> impl Iterator<Item = &str> {
        let lines = self.numbered("lockfence_replica");
        let replicas = lines.filter_map(|line| line.strip_prefix("addr=")?.split_once(",state="));
        replicas.filter(move |(_, state)| *state == wanted).map(|(address, _)| address)
    }

    /// The fields `name0`, `name1` … of `INFO`.
    pub(super) fn numbered(&self, name: &str) -> impl Iterator<Item = &'a str> {
        (0..).map_while(move |index| self.info(&format!("{name}{index}")).ok())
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

    /// The wait time in force. 0 also for a server without the module.
    pub(super) fn replica_wait_ms(&self) -> i64 {
        self.number("lockfence_replica_wait_ms").unwrap_or(0)
    }

    /// Whether the module chooses the wait time.
    pub(super) fn has_default_wait(&self) -> bool {
        self.info("lockfence_replica_wait_auto").is_ok_and(|flag| flag == "1")
    }

    pub(super) fn has_explicit_wait(&self) -> bool {
        self.replica_wait_ms() > 0 && !self.has_default_wait()
    }

    /// Whether its module is version 2.0.0, which gives up a replica if another one keeps up, and needs no sentinels for that.
    pub(super) fn trusts_a_replica(&self) -> bool {
        self.info("lockfence_version").is_ok() && self.info("lockfence_sentinels_in_contact").is_err()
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

    pub(super) fn has_lease_file(&self) -> bool {
        self.info("lockfence_lease_file").is_ok_and(|flag| flag == "1")
    }

    /// Whether it is known to have neither fsync nor a lease file.
    pub(super) fn forgets_leases(&self) -> bool {
        self.syncs().is_ok_and(|syncs| !syncs) && !self.has_lease_file()
    }

    /// Only the time since its start is known. `FENCE.CHECK` does not count, because holders also use it to watch their locks.
    pub(super) fn has_served_fenced_writes(&self) -> bool {
        const WRITES: [&str; 3] = ["cmdstat_fence.write", "cmdstat_fence.call", "cmdstat_fence.advance"];
        let has_succeeded = |stats: &str| {
            let count = |name| stats.split(',').find_map(|part| part.strip_prefix(name)?.parse::<u64>().ok());
            count("calls=") > count("failed_calls=")
        };
        let mut fields = self.report.info.iter().flatten();
        fields.any(|(name, stats)| WRITES.contains(&name.to_lowercase().as_str()) && has_succeeded(stats))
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

    pub(super) fn info(&self, name: &str) -> Result<&'a str, Problem> {
        let fields = self.report.info.as_ref().map_err(|why| refused(why, "allow +info for this user"))?;
        fields.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    pub(super) fn number(&self, name: &str) -> Result<i64, Problem> {
        self.info(name)?.parse().map_err(|_| not_reported(name))
    }

    pub(super) fn setting(&self, name: &str) -> Result<&str, Problem> {
        // Redis 6 refuses a CONFIG GET with several patterns, whatever the user's permissions.
        if self.is_too_old() {
            let why = format!("{} is too old to report {name}", self.address);
            return Err(not_checked(why, "upgrade that server"));
        }
        let settings = self.report.settings.as_ref();
        let settings = settings.map_err(|why| refused(why, "allow +config|get for this user"))?;
        settings.get(name).map(String::as_str).ok_or_else(|| not_reported(name))
    }

    pub(super) fn numeric_setting(&self, name: &str) -> Result<i64, Problem> {
        self.setting(name)?.parse().map_err(|_| not_reported(name))
    }
}

/// Whether the list names this `host:port`.
pub(super) fn names(list: &Ignored, address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| port.parse().is_ok_and(|port| list.contains(host, port)))
}

fn not_reported(name: &str) -> Problem {
    not_checked(format!("the server does not report {name}"), "upgrade the module or the server")
}
