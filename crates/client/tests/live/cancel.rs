//! Futures dropped at every possible point: after each poll, and with each message delayed in turn.
//!
//! No lock and no waiter may remain. Leases last ten minutes here, so a test that passes did not just wait for their
//! end.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use lockfence_client::{Error, Held, Lockfence, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};
use tokio::task::JoinHandle;

use crate::common::{LONG, run, runtime};

/// Enough for a busy machine, and far less than [`TTL`].
const SOON: Duration = Duration::from_secs(20);
const TTL: Duration = Duration::from_secs(600);
/// Longer than any request takes that a proxy does not delay.
const NODE_TIMEOUT: Duration = Duration::from_secs(8);
/// More points than any operation has: a test that gets here is wrong itself.
const POINTS_MAX: u64 = 60;

/// Three nodes behind proxies.
struct Nodes {
    servers: Vec<Server>,
    proxies: Vec<Proxy>,
}

impl Nodes {
    fn start(kind: ServerKind) -> Self {
        let servers: Vec<Server> = (0..3).map(|_| Server::start(kind)).collect();
        let proxies = servers.iter().map(Proxy::to).collect();
        Self { servers, proxies }
    }

    fn through_proxies(&self) -> Lockfence {
        client(self.proxies.iter().map(Proxy::url))
    }

    fn direct(&self) -> Lockfence {
        client(self.servers.iter().map(Server::url))
    }

    fn hold_after(&self, direction: Direction, pieces: u64) {
        self.proxies.iter().for_each(|proxy| proxy.hold_after(direction, pieces));
    }

    fn pass(&self) {
        self.proxies.iter().for_each(Proxy::pass);
    }

    fn held_back(&self) -> usize {
        self.proxies.iter().map(Proxy::held).sum()
    }

    fn info(&self, lock: &str, field: &str) -> Vec<Option<String>> {
        let of = |server: &Server| {
            let info = cmd!(server.connect(), "LOCK.INFO", lock);
            (!info.is_nil()).then(|| format!("{:?}", info.field(field)))
        };
        self.servers.iter().map(of).collect()
    }

    fn has_waiter(&self, lock: &str) -> bool {
        self.info(lock, "waiters").iter().any(|waiters| waiters.as_deref() == Some("1"))
    }

    /// Waits until no node has a lease, a waiter or a blocked connection.
    #[track_caller]
    fn nothing_left(&self, lock: &str, within: Duration) {
        let look = || {
            let blocked: Vec<String> =
                self.servers.iter().map(|server| server.info("clients")["blocked_clients"].clone()).collect();
            (self.info(lock, "holders"), self.info(lock, "waiters"), blocked)
        };
        wait_until("nothing to be left", within, look, |(holders, waiters, blocked)| {
            let none = |counts: &[Option<String>]| counts.iter().flatten().all(|count| count == "0");
            none(holders) && none(waiters) && blocked.iter().all(|count| count == "0")
        });
    }

    /// Waits until every node has one lease and no waiter.
    #[track_caller]
    fn only_the_holder_left(&self, lock: &str) {
        let look = || (self.info(lock, "holders"), self.info(lock, "waiters"));
        wait_until("the holder alone", SOON, look, |(holders, waiters)| {
            holders.iter().all(|count| count.as_deref() == Some("1"))
                && waiters.iter().all(|count| count.as_deref() == Some("0"))
        });
    }
}

fn client(urls: impl Iterator<Item = String>) -> Lockfence {
    let builder = urls.fold(Lockfence::builder(), lockfence_client::Builder::node);
    builder.ttl(TTL).node_timeout(NODE_TIMEOUT).build().unwrap()
}

/// The future's result, or `None` if it was not ready after `polls` polls and was dropped.
async fn polled<T>(future: impl Future<Output = T>, polls: u64) -> Option<T> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Waits until the task ends or a proxy delays its message. Returns whether it ended.
#[track_caller]
fn over_or_held_back<T>(nodes: &Nodes, task: &JoinHandle<T>) -> bool {
    let look = || (task.is_finished(), nodes.held_back());
    wait_until("the end, or a message held back", LONG, look, |(over, held)| *over || *held > 0).0
}

async fn dropped<T>(task: JoinHandle<T>) -> Option<T> {
    task.abort();
    task.await.ok()
}

async fn get(locks: &Lockfence, lock: &str) -> Result<Held, Error> {
    locks.acquire(lock, Options::wait_up_to(Duration::from_secs(300))).await
}

/// Unlike `sleep`, this can wait for less than a millisecond.
async fn spin(time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        tokio::task::yield_now().await;
    }
}

const BOTH: [Direction; 2] = [Direction::ToServer, Direction::ToClient];

server_tests! {
    fn an_acquire_dropped_after_any_poll_leaves_nothing(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            let (locks, other) = (nodes.direct(), nodes.direct());
            for polls in 1..POINTS_MAX {
                let over = polled(get(&locks, "free"), polls).await;
                let is_over = over.is_some();
                drop(over);
                nodes.nothing_left("free", SOON);
                if is_over {
                    break;
                }
            }
            for polls in 1..POINTS_MAX {
                let held = get(&other, "held").await.unwrap();
                let release = async {
                    tokio::time::timeout(Duration::from_millis(300), std::future::pending::<()>()).await.unwrap_err();
                    held.release().await;
                };
                let (over, ()) = tokio::join!(polled(get(&locks, "held"), polls), release);
                let is_over = over.is_some();
                drop(over);
                nodes.nothing_left("held", SOON);
                if is_over {
                    break;
                }
            }
        });
    }

    fn an_acquire_dropped_while_any_message_is_delayed_leaves_nothing(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            for direction in BOTH {
                let mut points = 0;
                for pieces in 0..POINTS_MAX {
                    let locks = nodes.through_proxies();
                    nodes.hold_after(direction, pieces);
                    let task = tokio::spawn(async move { get(&locks, "lock").await });
                    let is_over = over_or_held_back(&nodes, &task);
                    drop(dropped(task).await);
                    if direction == Direction::ToClient {
                        // Requests still arrive, and the release does not wait for the delayed replies.
                        nodes.nothing_left("lock", SOON);
                    }
                    nodes.pass();
                    nodes.nothing_left("lock", SOON);
                    points = pieces;
                    if is_over {
                        break;
                    }
                }
                assert!((1..POINTS_MAX - 1).contains(&points), "{direction:?}: {points}");
            }
        });
    }

    /// The holder keeps the lock, or releases it before the drop.
    #[ignore = "long: make test-all"]
    fn a_wait_dropped_while_any_message_is_delayed_leaves_nothing(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            for direction in BOTH {
                for gives_back in [false, true] {
                    let other = nodes.direct();
                    let mut waited = 0;
                    let mut used = Vec::new();
                    for pieces in 0..POINTS_MAX {
                        // A late request of the turn before must not take a node from this holder.
                        let lock = format!("lock:{direction:?}:{gives_back}:{pieces}");
                        used.push(lock.clone());
                        let held = get(&other, &lock).await.unwrap();
                        nodes.only_the_holder_left(&lock);
                        let locks = nodes.through_proxies();
                        nodes.hold_after(direction, pieces);
                        let task = tokio::spawn({
                            let lock = lock.clone();
                            async move { get(&locks, &lock).await }
                        });
                        let look = || (nodes.held_back(), nodes.has_waiter(&lock));
                        let (_, waits) = wait_until("a waiter, or a message held back", LONG, look, |(held, waits)| {
                            *held > 0 || *waits
                        });
                        waited += u64::from(waits);
                        let mut is_over = waits && nodes.held_back() == 0;
                        let mut held = Some(held);
                        if gives_back {
                            held.take().unwrap().release().await;
                            // If the release came first, the task has ended without a wait.
                            is_over = over_or_held_back(&nodes, &task) && waits;
                        }
                        drop(dropped(task).await);
                        if held.is_some() && direction == Direction::ToClient {
                            nodes.only_the_holder_left(&lock);
                        }
                        nodes.pass();
                        if let Some(held) = held {
                            nodes.only_the_holder_left(&lock);
                            assert_eq!(held.release().await, Released::Ended);
                        }
                        nodes.nothing_left(&lock, SOON);
                        if is_over {
                            break;
                        }
                    }
                    used.iter().for_each(|lock| nodes.nothing_left(lock, SOON));
                    assert!(waited > 0, "{direction:?}, gives back {gives_back}");
                }
            }
        });
    }

    fn a_dropped_wait_closes_its_connection(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            let (locks, other) = (nodes.direct(), nodes.direct());
            drop(get(&locks, "warm up").await.unwrap());
            assert!(locks.settled(LONG).await);
            let _held = get(&other, "lock").await.unwrap();
            nodes.only_the_holder_left("lock");
            let task = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, "lock").await }
            });
            let waiting = |(node, server): (usize, &Server)| {
                let clients = cmd!(server.connect(), "CLIENT", "LIST").text();
                let line = clients.lines().find(|line| line.contains("cmd=lock.acquire") && line.contains("flags=b"))?;
                Some((node, line.strip_prefix("id=")?.split(' ').next()?.to_owned()))
            };
            let anywhere = || nodes.servers.iter().enumerate().find_map(waiting);
            let (node, id) = wait_until("a connection that waits", LONG, anywhere, Option::is_some).unwrap();
            drop(dropped(task).await);
            let listed = || cmd!(nodes.servers[node].connect(), "CLIENT", "LIST", "ID", &id).text();
            wait_until("that connection to close", SOON, listed, String::is_empty);
            assert_eq!(anywhere(), None);
        });
    }

    fn a_dropped_wait_is_settled_as_soon_as_the_nodes_answer(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            let (locks, other) = (nodes.direct(), nodes.direct());
            let held = get(&other, "lock").await.unwrap();
            nodes.only_the_holder_left("lock");
            let task = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, "lock").await }
            });
            wait_until("a waiter", LONG, || nodes.has_waiter("lock"), |waits| *waits);
            drop(dropped(task).await);
            assert!(locks.settled(SOON).await);
            nodes.only_the_holder_left("lock");
            assert_eq!(held.release().await, Released::Ended);
        });
    }

    #[ignore = "long: make test-all"]
    fn a_wait_dropped_just_as_it_is_granted_leaves_nothing(kind: ServerKind) {
        const LOCKS: u64 = 60;
        let nodes = Nodes::start(kind);
        let names: Vec<String> = (0..LOCKS).map(|n| format!("lock:{n}")).collect();
        run(async {
            let (locks, other) = (nodes.direct(), nodes.direct());
            let mut pairs = Vec::new();
            for name in names.clone() {
                let (held, locks) = (get(&other, &name).await.unwrap(), locks.clone());
                nodes.only_the_holder_left(&name); // otherwise the waiter might get a majority at once
                pairs.push((held, tokio::spawn(async move { get(&locks, &name).await })));
            }
            for name in &names {
                wait_until("a waiter", LONG, || nodes.has_waiter(name), |waits| *waits);
            }
            let ended = pairs.into_iter().zip(0..).map(|((held, task), n)| {
                let release = async move {
                    spin(Duration::from_micros(n % 30 * 100)).await;
                    held.release().await
                };
                let cancel = async move {
                    spin(Duration::from_micros(1_500)).await;
                    drop(dropped(task).await);
                };
                tokio::spawn(async move { tokio::join!(release, cancel) })
            });
            for pair in ended.collect::<Vec<_>>() {
                assert_eq!(pair.await.unwrap().0, Released::Ended);
            }
            assert!(locks.settled(SOON).await && other.settled(SOON).await);
            for name in &names {
                nodes.nothing_left(name, SOON); // `settled` does not wait for a slow node
            }
        });
    }

    fn with_lock_dropped_at_any_point_leaves_nothing(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        run(async {
            let body = async |_: &Held| {
                for _ in 0..5 {
                    tokio::task::yield_now().await;
                }
            };
            let locks = nodes.direct();
            for polls in 1..POINTS_MAX {
                let over = polled(locks.with_lock("lock", Options::try_once(), body), polls).await;
                nodes.nothing_left("lock", SOON);
                if over.is_some() {
                    break;
                }
            }
            for direction in BOTH {
                for pieces in 0..POINTS_MAX {
                    let locks = nodes.through_proxies();
                    nodes.hold_after(direction, pieces);
                    let task = tokio::spawn(async move {
                        let options = Options::wait_up_to(LONG);
                        locks.with_lock("lock", options, async |_| tokio::task::yield_now().await).await
                    });
                    let is_over = over_or_held_back(&nodes, &task);
                    drop(dropped(task).await);
                    nodes.pass();
                    nodes.nothing_left("lock", SOON);
                    if is_over && nodes.held_back() == 0 {
                        break;
                    }
                    assert!(pieces + 1 < POINTS_MAX, "{direction:?}");
                }
            }
        });
    }

    fn a_dropped_release_still_releases_and_a_dropped_fence_keeps_the_lock(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        let data = Server::start(kind);
        let data_client = redis::Client::open(data.url()).unwrap();
        run(async {
            let locks = nodes.direct();
            for polls in 0..POINTS_MAX {
                let held = get(&locks, "lock").await.unwrap();
                let over = polled(held.release(), polls).await;
                nodes.nothing_left("lock", SOON);
                if let Some(released) = over {
                    assert_eq!(released, Released::Ended);
                    break;
                }
                assert!(polls + 1 < POINTS_MAX);
            }
            for polls in 0..POINTS_MAX {
                let held = get(&locks, "lock").await.unwrap();
                let over = polled(held.fence(&data_client), polls).await;
                assert!(held.is_held());
                held.fence(&data_client).await.unwrap().write("data", polls).await.unwrap();
                assert_eq!(held.release().await, Released::Ended);
                nodes.nothing_left("lock", SOON);
                if over.is_some() {
                    break;
                }
                assert!(polls + 1 < POINTS_MAX);
            }
        });
    }

    fn a_release_after_the_runtime_ended_is_confirmed(kind: ServerKind) {
        let nodes = Nodes::start(kind);
        let locks = nodes.direct();
        let first = runtime();
        let held = first.block_on(get(&locks, "lock")).unwrap();
        nodes.only_the_holder_left("lock");
        first.shutdown_timeout(Duration::from_secs(10));
        assert!(held.is_held());
        assert_eq!(run(held.release()), Released::Ended);
        nodes.nothing_left("lock", SOON);
    }

    fn a_runtime_that_ends_withdraws_its_waiters_but_not_a_guard_that_outlives_it(kind: ServerKind) {
        const TTL: Duration = Duration::from_secs(3);
        let nodes = Nodes::start(kind);
        let (locks, short) = (nodes.direct(), Options::wait_forever().ttl(TTL));
        let first = runtime();
        let held = first.block_on(locks.acquire("lock", short)).unwrap();
        let task = first.spawn({
            let locks = locks.clone();
            async move { locks.acquire("lock", short).await }
        });
        wait_until("a waiter", LONG, || nodes.has_waiter("lock"), |waits| *waits);
        first.shutdown_timeout(Duration::from_secs(10));
        assert!(task.is_finished());
        nodes.only_the_holder_left("lock");
        run(async {
            let token = held.token();
            assert!(tokio::time::timeout(TTL, held.lost()).await.is_err());
            assert_eq!(held.release().await, Released::Ended);
            let again = get(&locks, "lock").await.unwrap();
            assert!(again.token() > token);
            assert_eq!(again.release().await, Released::Ended);
        });
    }
}
