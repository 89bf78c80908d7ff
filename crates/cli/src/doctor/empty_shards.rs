//! The shards of a cluster that have no slots yet. They have no locks to lose, so their faults are notes.
//!
//! The exception is a replica that lacks its primary's module: slots move there without an error, and the replica drops their locks.

use lockfence_client::admin::{AtNode, Inspected};

use super::checks::{self, MODULE};
use super::remark::{Remark, Verdict};
use super::setup::Setup;

pub(super) fn left_out(nodes: &[AtNode<Vec<Inspected>>]) -> Vec<AtNode<Vec<Inspected>>> {
    let mut nodes = nodes.to_vec();
    for servers in nodes.iter_mut().flat_map(|at| &mut at.answer) {
        servers.retain(|server| !server.in_empty_shard);
    }
    nodes
}

/// `setup` has the servers of all shards.
pub(super) fn remarks<'a>(nodes: &'a [AtNode<Vec<Inspected>>], setup: &Setup<'a>) -> Vec<Remark<'a>> {
    let find = |address: &str| {
        let mut servers = nodes.iter().flat_map(|at| at.answer.iter().flatten());
        servers.find(|server| server.in_empty_shard && server.address == address)
    };
    let lacks_module = |server: &Inspected| server.report.as_ref().is_ok_and(|report| !report.has_module);
    let mut remarks = Vec::new();
    for mut remark in checks::all(nodes, setup) {
        let Some(server) = find(remark.server) else { continue };
        if lacks_module(server) && remark.check != MODULE {
            continue;
        }
        let primary = server.replica_of.as_deref().and_then(find);
        let drops_locks = lacks_module(server) && primary.is_some_and(|primary| !lacks_module(primary));
        if remark.problem.verdict == Verdict::Finding && !drops_locks {
            remark.problem.verdict = Verdict::Note;
        }
        remark.problem.message += "; its shard has no slots yet";
        remarks.push(remark);
    }
    remarks
}
