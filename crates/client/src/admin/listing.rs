//! Lists locks a page at a time, so that only their names have to fit in memory.

use std::collections::btree_set;

use futures_util::future::join_all;

use super::ask::{is_of_that_key, states};
use super::names::{Scope, Search};
use super::state::{LockState, NoAnswer};
use super::{Admin, AtNode};
use crate::transport::node::Node;

/// How many locks a node is asked about at once.
const PAGE: usize = 256;

/// A list of locks that is read in pages, returned by [`Admin::scan`] and [`Admin::in_use`].
#[derive(Debug)]
pub struct Listing {
    admin: Admin,
    scope: Scope,
    count: u64,
    /// The names that any node has, and that no page has covered yet.
    names: btree_set::IntoIter<Vec<u8>>,
    nodes: Vec<AtNode<()>>,
}

impl Listing {
    pub(super) async fn start(admin: &Admin, pattern: &[u8], scope: Scope, count: u64) -> Self {
        let search = Search::new(pattern, scope, admin.within);
        let nodes = admin.at_all(|node| search.add(node)).await;
        Self { admin: admin.clone(), scope, count, names: search.into_names().into_iter(), nodes }
    }

    /// Returns each node's state of the next locks in the order of their names, or `None` after the last page.
    ///
    /// A node that fails is not asked again, and has the same error on all later pages.
    pub async fn next_page(&mut self) -> Option<Vec<AtNode<Vec<LockState>>>> {
        let names: Vec<Vec<u8>> = self.names.by_ref().take(PAGE).collect();
        if names.is_empty() {
            return None;
        }
        let nodes = self.admin.client.0.nodes.iter().zip(&self.nodes);
        let page = join_all(nodes.map(|(node, at)| self.page_of(node, at, &names))).await;
        for (at, found) in self.nodes.iter_mut().zip(&page) {
            at.answer = found.answer.as_ref().map(drop).map_err(Clone::clone);
        }
        Some(page)
    }

    /// Returns whether each node has answered so far.
    #[must_use]
    pub fn nodes(&self) -> &[AtNode<()>] {
        &self.nodes
    }

    async fn page_of(&self, node: &Node, at: &AtNode<()>, names: &[Vec<u8>]) -> AtNode<Vec<LockState>> {
        let answer = match &at.answer {
            Ok(()) => locks(states(node, names, self.count, self.admin.within).await, self.scope),
            Err(no) => Err(no.clone()),
        };
        AtNode { node: at.node.clone(), answer }
    }
}

fn locks(
    answers: Vec<Result<Option<LockState>, NoAnswer>>,
    scope: Scope,
) -> Result<Vec<LockState>, NoAnswer> {
    let answers = answers.into_iter().filter(|answer| !answer.as_ref().is_err_and(is_of_that_key));
    let mut locks = answers.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
    locks.retain(|lock| scope == Scope::All || lock.holders > 0 || lock.waiters > 0);
    Ok(locks)
}
