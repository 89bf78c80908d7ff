//! Detects two nodes of a quorum that lead to one server, by two names or a proxy: it would have two votes. Two
//! databases of one server may both vote, with a warning: that is how people try a quorum out.
//!
//! A server is identified by its `run_id` (`INFO server`), which changes with each start. Each new shared connection asks for
//! it before the first request. If the user may not run INFO, nothing is detected.

use std::sync::{Arc, Once};

use lockfence_quorum::{Failure, FailureKind};

use crate::error::ConfigError;
use crate::mutex::Mutex;
use crate::{logging, warnings};

/// The servers of a quorum.
#[derive(Debug)]
pub(crate) struct Identities {
    seen: Mutex<Vec<Seen>>,
    warning: Once,
}

/// The server to which the last connection of one node led.
#[derive(Debug, Default)]
struct Seen {
    name: String,
    /// The server's `run_id`, unless it is unknown or another node already votes for that server.
    run_id: Option<String>,
    /// The other node that already votes for the same server.
    same_as: Option<String>,
}

/// One node's entry among the servers of a quorum.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    all: Arc<Identities>,
    node: usize,
}

impl Identities {
    pub(crate) fn new(names: &[String]) -> Arc<Self> {
        let seen = |name: &String| Seen { name: name.clone(), ..Seen::default() };
        let all = Self { seen: Mutex::new(names.iter().map(seen).collect()), warning: Once::new() };
        for name in names {
            if let Some(other) = names.iter().find(|other| *other != name && address(other) == address(name))
            {
                all.warning
                    .call_once(|| tracing::warn!(target: warnings::TARGET, "{}", one_server(name, other)));
            }
        }
        Arc::new(all)
    }

    pub(crate) fn node(self: &Arc<Self>, node: usize) -> Identity {
        Identity { all: self.clone(), node }
    }

    /// Two nodes that lead to one server.
    pub(crate) fn same(&self) -> Option<ConfigError> {
        self.seen.lock().iter().find_map(|seen| {
            let other = seen.same_as.clone()?;
            Some(ConfigError::OneServerTwice { node: seen.name.clone(), other })
        })
    }

    fn warn_of_one_server(&self, name: &str, other: &str) {
        self.warning.call_once(|| {
            logging::event!(target: warnings::TARGET, WARN, [warning = one_server(name, other)], "{warning}");
        });
    }
}

impl Identity {
    /// Refuses a server that has a vote already.
    pub(super) fn check(&self, run_id: Option<String>) -> Result<(), Failure> {
        if run_id.is_none() {
            logging::event!(DEBUG, [], "a node does not say which server it is (INFO)");
        }
        match self.enter(run_id) {
            None => Ok(()),
            Some(other) => {
                logging::event!(ERROR, [other = other.clone()], %other, "two nodes of a quorum lead to the same server");
                let text = format!("the same server as {other}: one server has one vote");
                Err(Failure::new(FailureKind::Fatal, text))
            }
        }
    }

    /// Forgets the node's server, because it cannot be reached.
    pub(crate) fn unreachable(&self) {
        if let Some(seen) = self.all.seen.lock().get_mut(self.node) {
            (seen.run_id, seen.same_as) = (None, None);
        }
    }

    /// Records the node's server. Returns the other node that leads to the same one.
    fn enter(&self, run_id: Option<String>) -> Option<String> {
        let mut nodes = self.all.seen.lock();
        let name = &nodes.get(self.node)?.name;
        let mut same_as = None;
        for other in
            nodes.iter().filter(|other| other.name != *name && run_id.is_some() && other.run_id == run_id)
        {
            if database(&other.name) == database(name) {
                same_as = Some(other.name.clone());
            } else {
                self.all.warn_of_one_server(name, &other.name);
            }
        }
        let seen = nodes.get_mut(self.node)?;
        seen.run_id = run_id.filter(|_| same_as.is_none());
        seen.same_as.clone_from(&same_as);
        same_as
    }
}

fn one_server(name: &str, other: &str) -> String {
    format!("{name} and {other} are databases of the same server: both votes fail with it")
}

/// A name is an address, a slash and the database.
fn address(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(address, _)| address)
}

fn database(name: &str) -> Option<&str> {
    name.rsplit_once('/').map(|(_, database)| database)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_has_one_vote() {
        let all = Identities::new(&["a".to_owned(), "b".to_owned()]);
        let (a, b) = (all.node(0), all.node(1));
        let leads_to = |node: &Identity, server: &str| node.enter(Some(server.to_owned()));
        assert_eq!((leads_to(&a, "x"), leads_to(&b, "x")), (None, Some("a".to_owned())));
        assert!(all.same().is_some());
        b.unreachable();
        assert_eq!(all.same(), None);
        a.unreachable();
        assert_eq!((leads_to(&b, "x"), leads_to(&a, "z")), (None, None));
        // The names now lead to each other's server.
        assert_eq!((leads_to(&b, "y"), leads_to(&a, "y")), (None, Some("b".to_owned())));
        assert_eq!((leads_to(&b, "x"), leads_to(&a, "y")), (None, None));
        assert_eq!(all.same(), None);
        // Users who may not run INFO.
        assert_eq!((a.enter(None), b.enter(None)), (None, None));
    }
}
