//! Finds the names of a node's locks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lockfence_quorum::CauseKind;
use redis::Value;

use super::ask::{answered, primaries};
use super::state::NoAnswer;
use crate::driver::timeout;
use crate::mutex::Mutex;
use crate::transport::node::Node;
use crate::transport::request::Request;
use crate::transport::server::Server;
use crate::transport::wire::{self, bytes, field};

/// The COUNT of `SCAN` and `LOCK.LIST`.
const COUNT: &[u8] = b"1000";
/// Unlike `SCAN`, `LOCK.LIST` may never end for a slow client, because the server keeps rescheduling the held locks.
const LIST_WITHIN: Duration = Duration::from_secs(30);

/// Which locks a search must find. It may find others too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that have a holder or a waiter.
    InUse,
    /// Free ones too, which only `SCAN` finds.
    All,
}

/// Collects the names that match a pattern, from any number of nodes at once.
pub(super) struct Search<'p> {
    pattern: &'p [u8],
    scope: Scope,
    within: Duration,
    names: Mutex<BTreeSet<Vec<u8>>>,
}

impl<'p> Search<'p> {
    pub(super) fn new(pattern: &'p [u8], scope: Scope, within: Duration) -> Self {
        Self { pattern, scope, within, names: Mutex::new(BTreeSet::new()) }
    }

    pub(super) fn into_names(self) -> BTreeSet<Vec<u8>> {
        std::mem::take(&mut *self.names.lock())
    }

    /// Adds the names on the node's primaries to those of the other nodes.
    pub(super) async fn add(&self, node: &Node) -> Result<(), NoAnswer> {
        self.check_readable(node).await?;
        if !self.pattern.iter().any(|byte| br"*?[\".contains(byte)) {
            self.names.lock().insert(self.pattern.to_vec());
            return Ok(());
        }
        for server in primaries(node, self.within).await? {
            self.add_server(&server).await?;
        }
        Ok(())
    }

    /// `SCAN` without the module, and `LOCK.LIST` for a user without `LOCK.INFO`, return an empty list instead of an error.
    async fn check_readable(&self, node: &Node) -> Result<(), NoAnswer> {
        let request = Request::plain([b"LOCK.INFO", self.pattern], self.within);
        let Value::ServerError(error) = node.send(request, self.pattern).await? else { return Ok(()) };
        let failure = wire::failure(&error);
        let hides_locks = failure.is(CauseKind::UnknownCommand)
            || (self.scope == Scope::InUse && failure.is(CauseKind::ForbiddenCommand));
        if hides_locks { Err(failure.into()) } else { Ok(()) }
    }

    async fn add_server(&self, server: &Arc<Server>) -> Result<(), NoAnswer> {
        if self.scope == Scope::InUse {
            let listing = self.iterate(server, b"LOCK.LIST", &[], |entry| bytes(field(entry, "lock")?));
            match timeout(LIST_WITHIN, listing).await {
                // The module is too old for the command, or the user may not run it. Such an error can quote a binary pattern.
                Some(Err(refusal)) if refusal.lasting || refusal.kind() == CauseKind::UnreadableError => {}
                Some(listed) => return listed,
                None => {}
            }
        }
        self.iterate(server, b"SCAN", &[b"TYPE", b"lockfence"], bytes).await
    }

    /// Follows the cursor of `command` to its end.
    async fn iterate(
        &self,
        server: &Arc<Server>,
        command: &[u8],
        options: &[&[u8]],
        name_of: fn(&Value) -> Option<&[u8]>,
    ) -> Result<(), NoAnswer> {
        let mut cursor = b"0".to_vec();
        loop {
            let words = [&[command, &cursor, b"MATCH", self.pattern, b"COUNT", COUNT], options].concat();
            let reply = answered(server.send(&Request::plain(words, self.within)).await)?;
            let (next, names) = page(&reply, name_of).ok_or_else(|| wire::not_understood(&reply))?;
            self.names.lock().extend(names.into_iter().map(<[u8]>::to_vec));
            if next == b"0" {
                return Ok(());
            }
            cursor = next.to_vec();
        }
    }
}

/// The next cursor, and the names on this page.
fn page(reply: &Value, name_of: fn(&Value) -> Option<&[u8]>) -> Option<(&[u8], Vec<&[u8]>)> {
    let [next, Value::Array(entries)] = reply.as_sequence()? else { return None };
    Some((bytes(next)?, entries.iter().map(name_of).collect::<Option<_>>()?))
}
