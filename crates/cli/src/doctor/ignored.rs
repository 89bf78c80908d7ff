//! The links in `lockfence.ignored-replicas`. They are no part of the setup, provided that nothing can promote them.

use lockfence_client::admin::{AtNode, Inspected, Listed};
use lockfence_core::replicas::Ignored;

use super::checks::FAILOVER;
use super::hosts::{is_same_server, link_of};
use super::remark::{Problem, Remark, finding, not_checked, note};
use super::setup::{IGNORED, Server, Setup, names};

/// The nodes without the ignored replicas, which need not answer, have the module or meet any condition.
pub(super) fn left_out(nodes: &[AtNode<Vec<Inspected>>]) -> Vec<AtNode<Vec<Inspected>>> {
    let mut nodes = nodes.to_vec();
    for servers in nodes.iter_mut().flat_map(|at| &mut at.answer) {
        let mut kept: Vec<Inspected> = Vec::new();
        // A primary comes before its replicas.
        for mut server in std::mem::take(servers) {
            let is_kept = server.replica_of.as_ref().is_none_or(|address| {
                let primary = kept.iter().find(|primary| primary.address == *address);
                primary.is_some_and(|primary| !Filter::of(primary).covers(&server.address))
            });
            if is_kept {
                leave_out_of_lists(&mut server);
                kept.push(server);
            }
        }
        *servers = kept;
    }
    nodes
}

fn leave_out_of_lists(primary: &mut Inspected) {
    let filter = Filter::of(primary);
    let is_kept = |replica: &Listed| !filter.covers(&replica.address);
    if let Some(Ok(sentinels)) = &mut primary.sentinels {
        sentinels.lists.iter_mut().for_each(|(_, listed)| listed.retain(is_kept));
        let most = sentinels.lists.iter().map(|(_, listed)| listed.len()).max().unwrap_or(0);
        sentinels.replicas = sentinels.replicas.min(most);
    }
    if let Some(Ok(cluster)) = &mut primary.cluster {
        cluster.replicas.retain(is_kept);
    }
    primary.unconnected.retain(|(address, _)| !filter.covers(address));
}

/// One server's list, applied to the servers around a primary.
#[derive(Default)]
struct Filter {
    list: Ignored,
    links: Vec<String>,
}

impl Filter {
    fn new(server: &Server, primary: &Server) -> Self {
        Self { list: server.ignored(), links: primary.all_links() }
    }

    fn of(primary: &Inspected) -> Self {
        let Ok(report) = &primary.report else { return Self::default() };
        let primary = Server::new(0, &primary.address, report);
        Self::new(&primary, &primary)
    }

    /// The module knows a replica only by the address of its link, which may not be the one at which `doctor` has found it.
    fn covers(&self, address: &str) -> bool {
        !self.list.is_empty() && names(&self.list, link_of(address, &self.links).unwrap_or(address))
    }
}

/// `setup` includes the ignored replicas. Every server's list is checked, because any server can become the primary.
pub(super) fn remarks<'a>(setup: &Setup<'a>) -> Vec<Remark<'a>> {
    let mut remarks = Vec::new();
    for server in &setup.servers {
        let primary = setup.primary_of(server).unwrap_or(server);
        let results = if server.is_replica() {
            [promotable(server, primary, setup), lacks_a_link(server, primary)]
        } else {
            [promotable(server, primary, setup).and_then(|()| silent(primary, setup)), unused(primary)]
        };
        let problems = results.into_iter().filter_map(Result::err);
        remarks.extend(problems.map(|problem| Remark { server: server.address, check: FAILOVER, problem }));
    }
    remarks
}

fn promotable<'a>(server: &Server<'a>, primary: &Server<'a>, setup: &Setup<'a>) -> Result<(), Problem> {
    let (name, barring) = if primary.is_in_cluster() {
        ("cluster-replica-no-failover", "yes")
    } else if primary.has_sentinel() {
        ("replica-priority", "0")
    } else {
        return Ok(());
    };
    let filter = Filter::new(server, primary);
    let group = setup.replicas_of(primary).chain(&primary.unconnected).chain([primary]);
    let others = group.filter(|other| other.address != server.address);
    // A cluster cannot elect a server that follows the primary without being one of its nodes.
    for other in others.filter(|other| other.is_in_cluster() == primary.is_in_cluster()) {
        if filter.covers(other.address) && other.setting(name)? != barring {
            return finding(
                format!(
                    "its {IGNORED} names {}, which can be promoted, so a failover can lose locks and writes",
                    other.address
                ),
                format!(
                    "remove that server from {IGNORED}, or set {name} {barring} on it, with CONFIG SET and in redis.conf. A host without a port names every server on that host"
                ),
            );
        }
    }
    Ok(())
}

/// An ignored replica that has not answered, although its sentinels reach it or its cluster lists it.
fn silent<'a>(primary: &Server<'a>, setup: &Setup<'a>) -> Result<(), Problem> {
    let listed: Vec<&Listed> = match (primary.sentinels, primary.cluster) {
        (Some(Ok(sentinels)), _) => {
            sentinels.lists.iter().flat_map(|(_, listed)| listed).filter(|one| !one.is_unreached).collect()
        }
        (_, Some(Ok(cluster))) => cluster.replicas.iter().collect(),
        _ => return Ok(()),
    };
    let filter = Filter::new(primary, primary);
    let has_answered = |replica: &Listed| {
        let mut answered = setup.replicas_of(primary).chain(&primary.unconnected);
        answered.any(|other| is_same_server(other.address, &replica.address))
    };
    match listed.into_iter().find(|replica| filter.covers(&replica.address) && !has_answered(replica)) {
        Some(replica) => Err(not_checked(
            format!("it is unknown whether {}, which its {IGNORED} names, can be promoted", replica.address),
            "run doctor on a host that can reach that replica, while the replica is connected",
        )),
        None => Ok(()),
    }
}

fn unused(primary: &Server) -> Result<(), Problem> {
    let list = primary.ignored();
    if list.is_empty() || primary.all_links().iter().any(|link| names(&list, link)) {
        return Ok(());
    }
    note(
        format!("its {IGNORED} names no link that is connected"),
        "write each address as INFO replication shows it, because names are not resolved. Remove a link that is gone for good",
    )
}

fn lacks_a_link(replica: &Server, primary: &Server) -> Result<(), Problem> {
    if replica.setting(IGNORED).is_err() || Filter::new(primary, primary).covers(replica.address) {
        return Ok(());
    }
    let (own, theirs) = (replica.ignored(), primary.ignored());
    match primary.all_links().iter().find(|link| names(&theirs, link) && !names(&own, link)) {
        Some(link) => note(
            format!("unlike its primary, it does not ignore {link}, and would wait for it after a failover"),
            format!("give every server the same {IGNORED}, with CONFIG SET and in redis.conf"),
        ),
        None => Ok(()),
    }
}
