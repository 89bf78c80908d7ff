//! Administration: lists locks with their holders and waiters, breaks them, and reads the servers' logs and settings.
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
//! Each node answers for itself, and its answer may be outdated when it arrives. On a quorum, a client holds the lock if it
//! has a majority of the nodes.

mod ask;
mod inspect;
mod log;
mod members;
mod rights;
mod state;

use std::time::Duration;

use futures_util::future::join_all;
pub use lockfence_core::ids::Mode;
use lockfence_core::ids::Token;
use lockfence_core::request::Break;

use self::ask::{answered, is_of_that_key, names, states};
use self::inspect::Depth;
pub use self::inspect::{Inspected, Report};
pub use self::log::LogEntry;
pub use self::members::{ClusterReport, Listed, SentinelDetails, SentinelReport};
pub use self::rights::ExcessRights;
pub use self::state::{Holder, LockState, NoAnswer, Waiter};
use crate::client::Lockfence;
use crate::lock::nudge::sharing_woken_tasks;
use crate::transport::request::Request;
use crate::transport::server::Server;
use crate::transport::wire::{not_understood, number};

/// How long a node may take to answer, by default.
const WITHIN: Duration = Duration::from_secs(5);
/// How many locks a node is asked about at once.
const AT_ONCE: usize = 256;

/// Lists and breaks locks on all nodes of a client. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admin {
    client: Lockfence,
    within: Duration,
}

/// What one node answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtNode<T> {
    /// The node's name: its address, without secrets.
    pub node: String,
    /// Its answer, or why there is none.
    pub answer: Result<T, NoAnswer>,
}

impl Lockfence {
    /// Lists and breaks locks on all nodes of this client.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone(), within: WITHIN }
    }
}

impl Admin {
    /// How long a node may take for each answer: 5 s by default. All nodes are asked at once. After a timeout, a node gets no
    /// further requests.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// The nodes' names, in the order in which they were configured.
    #[must_use]
    pub fn nodes(&self) -> Vec<String> {
        self.client.0.servers.iter().map(|node| node.name().to_owned()).collect()
    }

    /// How many nodes are a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        (self.client.0.servers.len() / 2).saturating_add(1)
    }

    /// All locks whose name matches `pattern` (as in SCAN: `*`, `?`, `[…]`) at each node, sorted by name, with at most `count`
    /// holders and waiters each (0: all). Includes free locks that the node still remembers, and leaves out those that the
    /// user may not read.
    pub async fn list(&self, pattern: impl AsRef<[u8]>, count: u64) -> Vec<AtNode<Vec<LockState>>> {
        let (pattern, within) = (pattern.as_ref(), self.within);
        let list = |node| async move {
            let names = names(node, pattern, within).await?;
            let mut found = Vec::new();
            for names in names.chunks(AT_ONCE) {
                for answer in states(node, names, count, within).await {
                    match answer {
                        Ok(state) => found.extend(state),
                        Err(no) if is_of_that_key(&no) => {}
                        Err(no) => return Err(no),
                    }
                }
            }
            Ok(found)
        };
        self.at_all(list).await
    }

    /// One lock at each node, with at most `count` holders and waiters (0: all). `None` if the node does not know it: it is
    /// free there.
    pub async fn look(&self, lock: impl AsRef<[u8]>, count: u64) -> Vec<AtNode<Option<LockState>>> {
        self.client.0.odd_names.check(lock.as_ref()).await;
        let lock = lock.as_ref();
        self.at_all(|node| self.look_at(node, lock, count)).await
    }

    /// Repeats a look at the nodes that have answered it. The others keep their failures, and cost no further timeout.
    pub(crate) async fn look_again(&self, lock: &[u8], count: u64, seen: &mut [AtNode<Option<LockState>>]) {
        let answered = self.client.0.servers.iter().zip(seen).filter(|(_, at)| at.answer.is_ok());
        let looks =
            answered.map(|(node, at)| async move { at.answer = self.look_at(node, lock, count).await });
        sharing_woken_tasks(join_all(looks)).await;
    }

    async fn look_at(&self, node: &Server, lock: &[u8], count: u64) -> Result<Option<LockState>, NoAnswer> {
        states(node, &[lock.to_vec()], count, self.within).await.pop().unwrap_or(Ok(None))
    }

    /// Takes the lock away from its holders at each node, and returns how many there were. Their tokens are stale at once, they
    /// learn of it within about a second, and the next in the queue gets the lock. On a quorum a holder has lost the lock when
    /// a majority of the nodes has carried this out.
    pub async fn break_lock(&self, lock: impl AsRef<[u8]>) -> Vec<AtNode<u64>> {
        self.send_breaks(lock.as_ref(), |_| Ok(Some(Break::default()))).await
    }

    /// As [`Admin::break_lock`], but only for the holders that an [`Admin::look`] has seen: a client that got the lock since then
    /// keeps it. A node that did not know the lock then, or did not answer, is left alone.
    pub async fn break_seen(
        &self,
        lock: impl AsRef<[u8]>,
        seen: &[AtNode<Option<LockState>>],
    ) -> Vec<AtNode<u64>> {
        self.send_breaks(lock.as_ref(), |node| up_to(node, seen)).await
    }

    /// The last `count` fenced writes, expired leases and breaks at each node, of all databases, the newest first.
    pub async fn log(&self, count: usize) -> Vec<AtNode<Vec<LogEntry>>> {
        self.at_all(|node| log::read(node, count, self.within)).await
    }

    /// Empties the log at each node.
    pub async fn reset_log(&self) -> Vec<AtNode<()>> {
        self.at_all(|node| log::reset(node, self.within)).await
    }

    /// The state and settings of each node's primaries, and of the replicas that are connected to them. Replicas are asked
    /// with the node's login.
    pub async fn inspect(&self) -> Vec<AtNode<Vec<Inspected>>> {
        self.at_all(|node| inspect::all(node, Depth::Quick, self.within)).await
    }

    /// As [`Admin::inspect`], but also asks a cluster's shards without slots, and finds [`Report::excess_rights`] with several
    /// requests for each user.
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
        let carry_out = |node: &'s Server| async move {
            let Some(request) = request(node.name())? else { return Ok(0) };
            let ended = answered(node.send(Request::plain(request.words(lock), self.within), lock).await)?;
            number(&ended).ok_or_else(|| not_understood(&ended).into())
        };
        self.at_all(carry_out).await
    }

    /// Carries out `work` at all nodes at once.
    async fn at_all<'s, T, Work>(&'s self, work: impl Fn(&'s Server) -> Work) -> Vec<AtNode<T>>
    where
        Work: Future<Output = Result<T, NoAnswer>>,
    {
        let answers = sharing_woken_tasks(join_all(self.client.0.servers.iter().map(work))).await;
        self.nodes().into_iter().zip(answers).map(|(node, answer)| AtNode { node, answer }).collect()
    }
}

/// The request that breaks only the holders that were seen at that node.
fn up_to(node: &str, seen: &[AtNode<Option<LockState>>]) -> Result<Option<Break>, NoAnswer> {
    let then = seen.iter().find(|other| other.node == node);
    let Some(then) = then else { return Err(NoAnswer::passing("it was not asked before")) };
    let counter = then.answer.as_ref().map_err(Clone::clone)?.as_ref().map(|state| state.counter);
    Ok(counter.and_then(Token::new).map(|max| Break { max_token: Some(max) }))
}
