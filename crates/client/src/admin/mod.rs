//! Administration: lists locks with their holders and waiters, ranks them by contention, breaks them, and reads the servers' logs
//! and settings.
//!
//! ```no_run
//! use lockfence_client::Lockfence;
//!
//! # async fn example() -> Result<(), lockfence_client::Error> {
//! let admin = Lockfence::builder().node("redis://a.example").build()?.admin();
//! for node in admin.list("deploy:*", 1).await {
//!     match node.answer {
//!         Ok(locks) => locks.iter().for_each(|lock| println!("{}: {lock:?}", node.node)),
//!         Err(cause) => eprintln!("{}: {cause}", node.node),
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! Requests return one result per node, which may already be out of date. On a quorum, a client holds a lock only if it has a
//! lease on a majority of the nodes.

mod ask;
mod inspect;
mod listing;
mod log;
mod members;
mod merge;
mod names;
mod state;
mod top;

use std::time::Duration;

use futures_util::future::join_all;
pub use lockfence_core::ids::Mode;
use lockfence_core::ids::Token;
use lockfence_core::request::Break;
use redis::Value;
use tokio::sync::watch;

use self::ask::states;
use self::inspect::Depth;
pub use self::inspect::{Inspected, Report};
pub use self::listing::Listing;
pub use self::log::LogEntry;
pub use self::members::{ClusterReport, Listed, SentinelDetails, SentinelReport};
pub use self::merge::{Lease, Merged, merge};
use self::names::Scope;
pub use self::state::{Holder, LockState, NoAnswer, Waiter};
pub use self::top::{Blocker, Contention};
use crate::client::Lockfence;
pub use crate::outages::Health;
use crate::transport::node::Node;
use crate::transport::request::Request;
use crate::transport::wire::{self, Answer, not_understood, number};

/// How long a node may take to answer, by default.
const WITHIN: Duration = Duration::from_secs(5);

/// A handle for inspecting and forcibly releasing locks on all of a client's nodes. It is cheap to clone.
///
/// Requests go to all nodes concurrently, and return one `AtNode` per node. If a node fails, its `answer` holds the error.
#[derive(Clone, Debug)]
pub struct Admin {
    client: Lockfence,
    within: Duration,
}

/// One node's result for an administrative request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtNode<T> {
    /// The node's name: its address, without secrets.
    pub node: String,
    /// The node's reply, or the reason why the request failed there.
    pub answer: Result<T, NoAnswer>,
}

impl Lockfence {
    /// Returns a handle for inspecting and forcibly releasing locks on this client's nodes.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone(), within: WITHIN }
    }
}

impl Admin {
    /// Sets the timeout for each reply from a node. The default is 5 s.
    ///
    /// A call can make several requests to each node, so its total time can exceed the timeout. The call gives up on a node that
    /// times out.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// Returns the nodes' names, in the order in which they were configured.
    #[must_use]
    pub fn nodes(&self) -> Vec<String> {
        self.client.0.nodes.iter().map(|node| node.name().to_owned()).collect()
    }

    /// Returns the number of nodes that form a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        (self.client.0.nodes.len() / 2).saturating_add(1)
    }

    /// Returns a receiver of each node's health, in the order of [`Admin::nodes`].
    ///
    /// This sends no requests. The health changes with the replies to the client's own lock requests.
    #[must_use]
    pub fn health(&self) -> Vec<watch::Receiver<Health>> {
        self.client.0.outages.iter().map(|node| node.watch()).collect()
    }

    /// Lists each node's locks whose names match the glob `pattern`, as in `SCAN`, sorted by name.
    ///
    /// `count` limits the holders and waiters listed per lock, and 0 means no limit. The result includes free locks that the node
    /// still remembers, and omits locks that the ACL user cannot read.
    ///
    /// Unless `pattern` is an exact name, this scans every key in the database. [`Admin::in_use`] does not.
    pub async fn list(&self, pattern: impl AsRef<[u8]>, count: u64) -> Vec<AtNode<Vec<LockState>>> {
        let mut listing = self.scan(pattern, count).await;
        let empty = |at: &AtNode<()>| AtNode {
            node: at.node.clone(),
            answer: at.answer.clone().map(|()| Vec::new()),
        };
        let mut all: Vec<_> = listing.nodes().iter().map(empty).collect();
        while let Some(page) = listing.next_page().await {
            for (at, more) in all.iter_mut().zip(page) {
                match (&mut at.answer, more.answer) {
                    (Ok(locks), Ok(more)) => locks.extend(more),
                    (answer, failure) => *answer = failure,
                }
            }
        }
        all
    }

    /// Lists the same locks as [`Admin::list`], but a page at a time. Use it for servers with very many locks.
    pub async fn scan(&self, pattern: impl AsRef<[u8]>, count: u64) -> Listing {
        Listing::start(self, pattern.as_ref(), Scope::All, count).await
    }

    /// Lists the locks that have a holder or a waiter, a page at a time. The arguments are those of [`Admin::list`].
    ///
    /// This uses `LOCK.LIST`, whose cost does not depend on the number of other keys. If a server does not have that command,
    /// the ACL user may not run it, or it takes more than 30 s, this scans the server's keys instead.
    pub async fn in_use(&self, pattern: impl AsRef<[u8]>, count: u64) -> Listing {
        Listing::start(self, pattern.as_ref(), Scope::InUse, count).await
    }

    /// Returns each node's `LOCK.TOP` for its database: the recently contended locks, beginning with the one that has cost the
    /// most waiting.
    ///
    /// Several nodes of a quorum can count the same caller, so do not add up their figures.
    pub async fn top(&self) -> Vec<AtNode<Vec<Contention>>> {
        self.at_all(|node| top::read(node, self.within)).await
    }

    /// Returns the state of `lock` on each node. `None` means that the node has no record of the lock, so it is free there.
    ///
    /// `count` limits the holders and waiters listed, and 0 means no limit.
    pub async fn look(&self, lock: impl AsRef<[u8]>, count: u64) -> Vec<AtNode<Option<LockState>>> {
        self.client.0.odd_names.check(lock.as_ref()).await;
        let lock = lock.as_ref();
        self.at_all(|node| self.look_at(node, lock, count)).await
    }

    /// Refreshes `seen` for the nodes that replied. Failed nodes are skipped, to avoid another timeout.
    pub(crate) async fn look_again(&self, lock: &[u8], count: u64, seen: &mut [AtNode<Option<LockState>>]) {
        let answered = self.client.0.nodes.iter().zip(seen).filter(|(_, at)| at.answer.is_ok());
        let looks =
            answered.map(|(node, at)| async move { at.answer = self.look_at(node, lock, count).await });
        join_all(looks).await;
    }

    async fn look_at(&self, node: &Node, lock: &[u8], count: u64) -> Result<Option<LockState>, NoAnswer> {
        states(node, &[lock.to_vec()], count, self.within).await.pop().unwrap_or(Ok(None))
    }

    /// Forcibly releases `lock` on each node, and returns the number of holders removed there.
    ///
    /// Their tokens become stale on that node at once, and the next waiter gets the lock. Holders notice within about a second.
    /// On a quorum, the lock is broken once this succeeds on a majority of the nodes.
    ///
    /// If a node's reply is lost, or its replicas do not confirm the break, its error says that the break may or may not have run.
    pub async fn break_lock(&self, lock: impl AsRef<[u8]>) -> Vec<AtNode<u64>> {
        self.send_breaks(lock.as_ref(), |_| Ok(Some(Break::default()))).await
    }

    /// Forcibly releases `lock` like [`Admin::break_lock`], but spares holders that acquired it after the snapshot `seen`. Get
    /// the snapshot from [`Admin::look`].
    ///
    /// A node is skipped if its entry in `seen` is `None` or an error. Its result is then 0 or that error, respectively.
    pub async fn break_seen(
        &self,
        lock: impl AsRef<[u8]>,
        seen: &[AtNode<Option<LockState>>],
    ) -> Vec<AtNode<u64>> {
        self.send_breaks(lock.as_ref(), |node| up_to(node, seen)).await
    }

    /// Returns up to `count` entries of each node's `LOCK.LOG`, newest first.
    ///
    /// The log records rejected tokens, expired leases and broken locks in all databases.
    pub async fn log(&self, count: usize) -> Vec<AtNode<Vec<LogEntry>>> {
        self.at_all(|node| log::read(node, count, self.within)).await
    }

    /// Clears `LOCK.LOG` on each node.
    pub async fn reset_log(&self) -> Vec<AtNode<()>> {
        self.at_all(|node| log::reset(node, self.within)).await
    }

    /// Returns the state and settings of each node's primaries and their connected replicas.
    ///
    /// The client connects to the replicas with the node's credentials.
    pub async fn inspect(&self) -> Vec<AtNode<Vec<Inspected>>> {
        self.at_all(|node| inspect::all(node, Depth::Quick, self.within)).await
    }

    /// Returns the servers' state and settings like [`Admin::inspect`], but also covers cluster shards without slots.
    pub async fn inspect_fully(&self) -> Vec<AtNode<Vec<Inspected>>> {
        self.at_all(|node| inspect::all(node, Depth::Full, self.within)).await
    }

    /// Sends each node its request, and returns how many holders it had. 0 for nodes without a request.
    async fn send_breaks<'s>(
        &'s self,
        lock: &[u8],
        request: impl Fn(&str) -> Result<Option<Break>, NoAnswer>,
    ) -> Vec<AtNode<u64>> {
        self.client.0.odd_names.check(lock).await;
        let request = &request;
        let carry_out = |node: &'s Node| async move {
            let Some(request) = request(node.name())? else { return Ok(0) };
            let ended = broken(node.send(Request::plain(request.words(lock), self.within), lock).await)?;
            number(&ended).ok_or_else(|| not_understood(&ended).into())
        };
        self.at_all(carry_out).await
    }

    /// Carries out `work` at all nodes at once.
    async fn at_all<'s, T, Work>(&'s self, work: impl Fn(&'s Node) -> Work) -> Vec<AtNode<T>>
    where
        Work: Future<Output = Result<T, NoAnswer>>,
    {
        let answers = join_all(self.client.0.nodes.iter().map(|node| work(node))).await;
        self.nodes().into_iter().zip(answers).map(|(node, answer)| AtNode { node, answer }).collect()
    }
}

/// The reply to `LOCK.BREAK`. A failure says so if the break may have run.
fn broken(answer: Answer) -> Result<Value, NoAnswer> {
    let mut failure = match answer {
        Ok(Value::ServerError(error)) => wire::failure(&error),
        Ok(reply) => return Ok(reply),
        Err(failure) => failure,
    };
    if failure.kind.may_have_happened() {
        failure = failure.prefixed("the break may or may not have run");
    }
    Err(failure.into())
}

/// The request that breaks only the holders that were seen at that node.
fn up_to(node: &str, seen: &[AtNode<Option<LockState>>]) -> Result<Option<Break>, NoAnswer> {
    let then = seen.iter().find(|other| other.node == node);
    let Some(then) = then else { return Err(NoAnswer::passing("it was not asked before")) };
    let counter = then.answer.as_ref().map_err(Clone::clone)?.as_ref().map(|state| state.counter);
    Ok(counter.and_then(Token::new).map(|max| Break { max_token: Some(max) }))
}
