//! The connections to one server: a shared one for most requests, and one for each request that blocks, such as a WAIT.
//!
//! The shared connection sends requests in order, so a RELEASE always follows its ACQUIRE. After a request without an answer,
//! all connections are replaced.
//!
//! A blocking request leaves its connection to the next one. If the request is dropped, the connection is closed, and the
//! server removes the request from its queue.
//!
//! The `ConnectionManager` of redis-rs does not know sentinels, cannot check a new connection before its first use, and keeps
//! a connection that has stopped answering.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, ConnectionAddr, ErrorKind, Pipeline, RedisResult, ServerError, Value};
use tokio::time::Instant;

use super::connect::{Server, no_connection};
use super::identity::Identity;
use super::sentinel::Sentinels;
use super::wire::{Answer, refusal};
use crate::clock;
use crate::quorum::{Failure, FailureKind};

/// How many connections are kept for blocking requests.
const IDLE_MAX: usize = 8;
/// For how long: servers and routers may close idle connections.
const IDLE_FOR: Duration = Duration::from_secs(60);
/// A connection that was used this recently is not checked.
const SURELY_OPEN: Duration = Duration::from_millis(10);

/// The server to connect to.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    /// The server with that address.
    Fixed(Server),
    /// The primary. The sentinels are asked for it each time.
    Primary(Sentinels),
}

impl Endpoint {
    async fn connect(&self, within: Duration) -> Result<MultiplexedConnection, Failure> {
        match self {
            Self::Fixed(info) => info.open(within).await,
            Self::Primary(sentinels) => sentinels.connect(within).await,
        }
    }

    /// The host, if it is fixed.
    pub(crate) fn host(&self) -> Option<&str> {
        match self {
            Self::Fixed(info) => match info.addr() {
                ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => Some(host),
                _ => None,
            },
            Self::Primary(_) => None,
        }
    }
}

/// Commands that are sent together.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    cmds: Vec<Cmd>,
    /// Whether to send ASKING first: the key is being moved to this server.
    pub(crate) asking: bool,
}

impl Request {
    /// Several commands: the answer is an array.
    pub(crate) const fn batch(cmds: Vec<Cmd>) -> Self {
        Self { cmds, asking: false }
    }
}

impl From<Cmd> for Request {
    fn from(cmd: Cmd) -> Self {
        Self { cmds: vec![cmd], asking: false }
    }
}

type Connecting = Shared<BoxFuture<'static, Result<MultiplexedConnection, Failure>>>;

/// A connection of an earlier epoch is not used again.
struct Epoch<T> {
    epoch: u64,
    connection: T,
    used_at: Instant,
}

/// The connections to one server.
pub(crate) struct ConnectionPool {
    endpoint: Endpoint,
    identity: Option<Identity>,
    /// Rises when the connections are given up.
    epoch: AtomicU64,
    shared: Mutex<Option<Epoch<Connecting>>>,
    idle: Mutex<Vec<Epoch<MultiplexedConnection>>>,
}

impl ConnectionPool {
    /// `identity` is set for the nodes of a quorum.
    pub(crate) fn new(endpoint: Endpoint, identity: Option<Identity>) -> Self {
        Self {
            endpoint,
            identity,
            epoch: AtomicU64::new(0),
            shared: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    pub(crate) const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// A pool for another server of the same node.
    pub(crate) fn beside(&self, endpoint: Endpoint) -> Self {
        Self::new(endpoint, self.identity.clone())
    }

    /// Sends `request` on the shared connection.
    pub(crate) async fn send(&self, request: &Request, within: Duration) -> Answer {
        let expires = deadline(within);
        let (epoch, connecting) = self.shared(within);
        let answer = match tokio::time::timeout_at(expires, connecting).await {
            Ok(Ok(mut connection)) => {
                let answer = tokio::time::timeout_at(expires, carry_out(&mut connection, request)).await;
                answer.unwrap_or_else(|_| Err(no_answer(within)))
            }
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(no_connection(within)),
        };
        self.give_up_if_broken(&answer, epoch);
        answer
    }

    /// Sends `request` on a connection of its own, which closes if this future is dropped.
    pub(crate) async fn send_alone(
        &self,
        request: &Request,
        connect_within: Duration,
        within: Option<Duration>,
    ) -> Answer {
        let epoch = self.epoch();
        let mut connection = match self.idle() {
            Some(idle) => idle,
            None => self.endpoint.connect(connect_within).await?,
        };
        let answer = carry_out(&mut connection, request);
        let answer = match within {
            None => answer.await,
            Some(within) => {
                tokio::time::timeout(within, answer).await.unwrap_or_else(|_| Err(no_answer(within)))
            }
        };
        self.give_up_if_broken(&answer, epoch);
        if answer.is_ok() && epoch == self.epoch() {
            let mut idle = lock(&self.idle);
            if idle.len() < IDLE_MAX {
                idle.push(Epoch { epoch, connection, used_at: Instant::now() });
            }
        }
        answer
    }

    fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Gives up the connections of `epoch` if the answer shows that they are broken or lead to a replica.
    fn give_up_if_broken(&self, answer: &Answer, epoch: u64) {
        let is_replica = |error: &ServerError| matches!(error.code(), "READONLY" | "UNBLOCKED");
        if answer.is_err() || refusal(answer).is_some_and(is_replica) {
            let next = epoch.wrapping_add(1);
            // Another request may have done so already.
            let _ = self.epoch.compare_exchange(epoch, next, Ordering::AcqRel, Ordering::Acquire);
            tracing::debug!(?answer, "connections given up");
        }
    }

    /// The shared connection, or the attempt to open it.
    fn shared(&self, within: Duration) -> (u64, Connecting) {
        let (epoch, used_at) = (self.epoch(), Instant::now());
        let mut shared = lock(&self.shared);
        if let Some(shared) = &mut *shared
            && shared.epoch == epoch
            && is_usable(shared)
        {
            shared.used_at = used_at;
            return (epoch, shared.connection.clone());
        }
        // Some time must be left for the answer.
        let connection = self.connect(within.mul_f32(0.875));
        *shared = Some(Epoch { epoch, connection: connection.clone(), used_at });
        (epoch, connection)
    }

    /// Opens a shared connection in the background: the request that starts it may be dropped before.
    fn connect(&self, within: Duration) -> Connecting {
        let (endpoint, identity) = (self.endpoint.clone(), self.identity.clone());
        let connecting = tokio::spawn(async move {
            let connected = tokio::time::timeout(within, async {
                let mut connection = endpoint.connect(within).await?;
                if let Some(identity) = &identity {
                    identity.check(&mut connection).await?;
                }
                Ok(connection)
            });
            let connected = connected.await.unwrap_or_else(|_| Err(no_connection(within)));
            if let (Err(Failure { kind: FailureKind::NotSent, .. }), Some(identity)) = (&connected, &identity)
            {
                identity.unreachable();
            }
            connected
        });
        let connected = async {
            connecting.await.unwrap_or_else(|_| Err(Failure::new(FailureKind::NotSent, "the runtime ended")))
        };
        connected.boxed().shared()
    }

    fn idle(&self) -> Option<MultiplexedConnection> {
        let epoch = self.epoch();
        let mut idle = lock(&self.idle);
        idle.retain(|idle| idle.epoch == epoch && idle.used_at.elapsed() < IDLE_FOR);
        while let Some(mut idle) = idle.pop() {
            if idle.used_at.elapsed() < SURELY_OPEN || is_open(&mut idle.connection) {
                return Some(idle.connection);
            }
        }
        None
    }
}

impl std::fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionPool").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The end of that time from now, at most in a hundred years: the clock could overflow.
pub(crate) fn deadline(within: Duration) -> Instant {
    const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    let now = Instant::now();
    now.checked_add(within.min(LONGEST)).unwrap_or(now)
}

/// Whether it is open or still connecting.
fn is_usable(shared: &Epoch<Connecting>) -> bool {
    match shared.connection.peek() {
        None => true,
        Some(Ok(_)) if shared.used_at.elapsed() < SURELY_OPEN => true,
        Some(Ok(connection)) => is_open(&mut connection.clone()),
        Some(Err(_)) => false,
    }
}

/// Whether the connection is still open. A request on a closed one would have an unknown outcome.
///
/// On a closed connection, this PING fails at once. On an open one it is dropped before redis-rs sends it.
fn is_open(connection: &mut MultiplexedConnection) -> bool {
    let ping = redis::cmd("PING");
    // Otherwise tokio may return Pending only because this task has used up its budget.
    let ping = pin!(tokio::task::unconstrained(connection.send_packed_command(&ping)));
    match ping.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => answer.is_ok(),
        Poll::Pending => true,
    }
}

async fn carry_out(connection: &mut MultiplexedConnection, request: &Request) -> Answer {
    if let (false, [cmd]) = (request.asking, request.cmds.as_slice()) {
        return outcome(connection.send_packed_command(cmd).await);
    }
    let asking = usize::from(request.asking);
    let mut pipeline = Pipeline::with_capacity(request.cmds.len().saturating_add(asking));
    if request.asking {
        pipeline.cmd("ASKING");
    }
    for cmd in &request.cmds {
        pipeline.add_command(cmd.clone());
    }
    let answers = connection.send_packed_commands(&pipeline, asking, request.cmds.len()).await;
    let answer = answers.map(|mut answers| match request.cmds.len() {
        1 => answers.pop().unwrap_or(Value::Nil),
        _ => Value::Array(answers),
    });
    outcome(answer)
}

/// Separates the server's answers, which include errors, from broken connections and answers that are not RESP.
fn outcome(answer: RedisResult<Value>) -> Answer {
    answer.map_err(|error| {
        let text = error.to_string();
        // redis-rs reports a connection that ends within an answer as one that it cannot parse.
        let garbled = error.kind() == ErrorKind::Parse && !text.contains("end of input");
        let kind = if garbled { FailureKind::NotUnderstood } else { FailureKind::Unknown };
        Failure::new(kind, text)
    })
}

fn no_answer(within: Duration) -> Failure {
    Failure::new(FailureKind::Unknown, format!("no answer within {}", clock::in_ms(within)))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// The failure of a request if the server sends these bytes and closes the connection.
    async fn answered_by(bytes: &'static [u8]) -> FailureKind {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut connection, _) = server.accept().unwrap();
            let _ = connection.read(&mut [0; 1_024]);
            let _ = connection.write_all(bytes);
        });
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        let answer = match client.get_multiplexed_async_connection().await {
            Ok(mut open) => open.send_packed_command(&redis::cmd("PING")).await,
            Err(error) => Err(error),
        };
        outcome(answer).unwrap_err().kind
    }

    #[tokio::test]
    async fn a_truncated_answer_has_an_unknown_outcome_and_garbage_is_not_understood() {
        assert_eq!(answered_by(b"$100\r\nabc").await, FailureKind::Unknown);
        assert_eq!(answered_by(b":17").await, FailureKind::Unknown);
        assert_eq!(answered_by(b"").await, FailureKind::Unknown);
        assert_eq!(answered_by(b"<html>\r\n").await, FailureKind::NotUnderstood);
    }
}
