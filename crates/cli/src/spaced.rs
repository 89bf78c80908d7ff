//! Spaces after the commas within one address, as in `redis+cluster://a, b, c`. Elsewhere, a space separates the servers of a quorum.

use lockfence_client::admin::{Admin, AtNode, Inspected, Report};

use crate::args::Servers;
use crate::failure::{Failure, USAGE};
use crate::text;

const BETWEEN_SENTINELS: &str = "a space ends an address: remove the spaces between the sentinels";
const REMOVE_SPACES: &str = "warning: a space ends an address, so the hosts after it count as servers of a quorum; \
                             if they belong to the cluster, remove the spaces";

/// A cluster can be one server of a quorum, so only the hosts themselves can tell whether they belong to its address.
pub(crate) async fn join_hosts(servers: &mut Servers) -> Result<(), Failure> {
    let mut lists = servers.typed();
    for list in &mut lists {
        match kind_of_spaced_address(list) {
            Some("sentinel") => return Err(Failure::new(USAGE, BETWEEN_SENTINELS)),
            Some("cluster") if is_one_cluster(&servers.admin()?).await => list.retain(|c| !c.is_whitespace()),
            _ => {}
        }
    }
    servers.nodes = lists;
    Ok(())
}

/// The word after the `+` of the scheme, if the list would be one address without its spaces.
fn kind_of_spaced_address(list: &str) -> Option<&str> {
    let (scheme, rest) = list.trim_start().split_once("://")?;
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (_, earlier) = words.split_last()?;
    let are_hosts = earlier.iter().all(|word| word.ends_with(',') && !word.contains(['/', '?']));
    // A space before an @ is a part of the password.
    let has_other_parts = scheme.contains([' ', ','])
        || words.iter().skip(1).any(|word| word.contains("://") || word.contains('@'));
    let (_, kind) = scheme.split_once('+')?;
    (!earlier.is_empty() && are_hosts && !has_other_parts).then_some(kind)
}

/// Whether the hosts that answer belong to the cluster. Warns if that stays open, as it does if they need its login or TLS.
async fn is_one_cluster(admin: &Admin) -> bool {
    let inspected = admin.inspect().await;
    let (cluster, hosts): (Vec<_>, Vec<_>) = inspected.iter().partition(|at| at.node.starts_with("cluster "));
    let (members, hosts) = (reports(&cluster), reports(&hosts));
    let is_member = |host: &&Report| {
        run_id(host).is_some() && members.iter().any(|member| run_id(member) == run_id(host))
    };
    let is_one = !hosts.is_empty() && hosts.iter().all(is_member);
    if !is_one && hosts.iter().all(|host| host.mode() == Some("cluster")) {
        text::say(REMOVE_SPACES);
    }
    is_one
}

fn reports<'a>(nodes: &[&'a AtNode<Vec<Inspected>>]) -> Vec<&'a Report> {
    nodes.iter().flat_map(|at| at.answer.iter().flatten()).flat_map(|server| &server.report).collect()
}

fn run_id(report: &Report) -> Option<&String> {
    report.info.as_ref().ok()?.get("run_id")
}
