//! Locks on unusual threads, and at the end of a thread, a runtime or a process.

use std::cell::RefCell;
use std::process::{self, Command, Output};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};
use std::{env, thread};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use lockfence_client::{Options, blocking};
use lockfence_testkit::{Direction, Proxy, Reply, Server, ServerKind, cmd, wait_until};
use tokio::runtime::{Builder, Runtime};

use crate::relay::{Fault, Relay, relayed};
use crate::{LONG, client_of, get, is_free, ms, patient_client, run_in_order, three, until};

const URL: &str = "THREADS_URL";

/// Runs the test `name` in a process of its own, where `URL` is set.
fn in_child(name: &str, url: &str) -> Output {
    Command::new(env::current_exe().unwrap()).args([name, "--nocapture"]).env(URL, url).output().unwrap()
}

fn blocking_client(url: &str) -> blocking::Lockfence {
    blocking::Lockfence::new(client_of([url]).ttl(10 * LONG).node_timeout(LONG / 2)).unwrap()
}

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn exit_code_of(child: libc::pid_t) -> i32 {
    let mut status = -1;
    // SAFETY: `status` outlives the call.
    assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
    libc::WEXITSTATUS(status)
}

/// The guard can be dropped while the thread that read the grant still runs the lock's task.
#[test]
fn a_blocking_lock_that_is_dropped_at_once_is_free_when_the_drop_returns() {
    let server = Server::start(ServerKind::System);
    let (proxy, mut conn) = (Proxy::to(&server), server.connect());
    let locks = blocking_client(&proxy.url());
    proxy.delay(Direction::ToServer, ms(10));
    let stays_held = |name: &String| {
        drop(locks.try_acquire(name).unwrap());
        cmd!(conn, "LOCK.INFO", name.as_str()).field("state").text() != "free"
    };
    assert_eq!((0..100).map(|n| format!("lock:{n}")).filter(stays_held).count(), 0, "of 100");
}

#[test]
fn a_blocking_try_does_not_lose_to_the_lock_that_was_just_dropped() {
    let server = Server::start(ServerKind::System);
    let locks = blocking_client(&server.url());
    assert_eq!((0..3_000).filter(|_| locks.try_acquire("lock").is_err()).count(), 0, "of 3000");
}

#[test]
fn a_blocking_client_can_be_a_thread_local() {
    thread_local!(static LOCKS: blocking::Lockfence = blocking_client(&env::var(URL).unwrap()));
    if env::var(URL).is_ok() {
        return thread::spawn(|| LOCKS.with(|locks| drop(locks.try_acquire("lock").unwrap())))
            .join()
            .unwrap();
    }
    let server = Server::start(ServerKind::System);
    let output = in_child("a_blocking_client_can_be_a_thread_local", &server.url());
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_guard_in_a_thread_local_is_released_before_its_thread_ends() {
    thread_local!(static HELD: RefCell<Option<blocking::Held>> = const { RefCell::new(None) });
    if let Ok(url) = env::var(URL) {
        let locks = blocking_client(&url);
        let own = locks.clone();
        thread::spawn(move || HELD.with_borrow_mut(|held| *held = own.try_acquire("lock").ok()))
            .join()
            .unwrap();
        process::exit(0);
    }
    let server = Server::start(ServerKind::System);
    let output = in_child("a_guard_in_a_thread_local", &server.url());
    assert!(output.status.success(), "{output:?}");
    wait_until("the release", ms(3_000), || is_free(&server), |free| *free);
}

#[test]
fn an_acquire_that_is_dropped_as_the_program_ends_leaves_no_lease() {
    if let Ok(url) = env::var(URL) {
        let locks = patient_client(&url);
        run_in_order(async {
            get(&locks, Options::try_once()).await.release().await;
            assert!(tokio::time::timeout(ms(200), locks.try_acquire("lock")).await.is_err());
        });
        drop(locks);
        process::exit(0);
    }
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    proxy.delay(Direction::ToClient, ms(600));
    let output = in_child("an_acquire_that_is_dropped_as_the_program_ends", &proxy.url());
    assert!(output.status.success(), "{output:?}");
    wait_until("the release", ms(3_000), || is_free(&server), |free| *free);
}

/// Tells when it is dropped.
struct Stamp(mpsc::Sender<Instant>);

impl Drop for Stamp {
    fn drop(&mut self) {
        self.0.send(Instant::now()).unwrap();
    }
}

#[test]
fn the_end_of_a_runtime_does_not_wait_for_a_failed_node_once_for_each_lock() {
    let (servers, (tell, stamps)) = (three(ServerKind::System), mpsc::channel());
    let urls = Vec::from_iter(servers.iter().map(Server::url));
    let locks = client_of(urls.iter().map(String::as_str)).ttl(LONG).build().unwrap();
    run_in_order(async {
        for n in 0..200 {
            let kept = (locks.try_acquire(n.to_string()).await.unwrap(), Stamp(tell.clone()));
            tokio::spawn(async move {
                let _kept = kept;
                std::future::pending::<()>().await;
            });
        }
        servers[2].kill9();
    });
    let is_released = |info: Reply| info.is_nil() || info.field("state").text() == "free";
    for mut conn in servers[..2].iter().map(Server::connect) {
        assert!((0..200).map(|n| cmd!(conn, "LOCK.INFO", n)).all(is_released));
    }
    // Waiting for a node takes longer than this. A busy machine delays some releases, but not all.
    let stamps = Vec::from_iter(stamps.try_iter());
    let quick = stamps.windows(2).filter(|pair| pair[1] - pair[0] < ms(20)).count();
    assert!(quick >= 10, "only {quick} of 200 releases were quick");
}

/// Ends a runtime whose tasks wait for a lock each, while replies take `delay`. Returns the shortest time between two drops.
fn quickest_drop_of_waiters(count: usize, node_timeout: Duration, delay: Duration) -> Duration {
    let (server, (tell, stamps)) = (Server::start(ServerKind::System), mpsc::channel());
    let (proxy, mut conn) = (Proxy::to(&server), server.connect());
    let locks = client_of([proxy.url().as_str()]).ttl(LONG).node_timeout(node_timeout).build().unwrap();
    run_in_order(async {
        for name in (0..count).map(|n| n.to_string()) {
            cmd!(conn, "LOCK.ACQUIRE", name.as_str(), "other", 60_000).int();
            let (locks, own, stamp) = (locks.clone(), name.clone(), Stamp(tell.clone()));
            tokio::spawn(async move {
                let _stamp = stamp;
                locks.acquire(own, Options::wait_forever()).await
            });
            until(|| cmd!(server.connect(), "LOCK.INFO", name.as_str()).field("waiters").int() > 0).await;
        }
        proxy.delay(Direction::ToClient, delay);
    });
    Vec::from_iter(stamps.try_iter()).windows(2).map(|pair| pair[1] - pair[0]).min().unwrap()
}

/// The first `RELEASE` may overtake the waiter's `ACQUIRE`. The second follows after a sixteenth of the node timeout.
#[test]
fn the_end_of_a_runtime_waits_for_a_waiters_second_release() {
    let quickest = quickest_drop_of_waiters(2, 16 * ms(500), Duration::ZERO);
    assert!(quickest >= ms(500), "{quickest:?}");
}

#[test]
fn the_end_of_a_runtime_waits_one_node_timeout_for_all_its_waiters() {
    let quickest = quickest_drop_of_waiters(12, ms(500), ms(100));
    assert!(quickest < ms(100), "{quickest:?}");
}

/// An exit closes the connection. If the late request's grant then waits for replicas, the server never runs that release.
#[test]
fn an_exit_waits_for_the_release_behind_a_late_wait() {
    for calls_settled in [true, false] {
        let server = Server::start(ServerKind::System);
        let (relay, node_timeout) = (Relay::to(&server), ms(16_000));
        let locks =
            client_of([relay.url().as_str()]).ttl(10 * LONG).node_timeout(node_timeout).build().unwrap();
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", 60_000).int();
        // The release on the shared connection is repeated after half of this time.
        relay.fail("WAIT", 1, Fault::Delays(node_timeout / 8));
        run_in_order(async {
            tokio::select! {
                _ = locks.acquire("lock", Options::wait_forever()) => panic!("the wait has ended"),
                () = until(|| !relay.requests("WAIT").is_empty()) => {}
            }
            cmd!(server.connect(), "LOCK.RELEASE", "lock", "other").int();
            assert!(!calls_settled || locks.settled(LONG).await);
            assert!(!calls_settled || relay.requests("LOCK.RELEASE").len() == 3);
        });
        assert_eq!(relay.requests("LOCK.RELEASE").len(), 3);
        assert!(is_free(&server));
    }
}

/// Polls its future as soon as it is woken, as the fastest possible application thread would.
struct Eager(Mutex<Option<BoxFuture<'static, ()>>>);

impl Wake for Eager {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(self.clone());
        let mut future = self.0.lock().unwrap();
        future.take_if(|future| future.poll_unpin(&mut Context::from_waker(&waker)).is_ready());
    }
}

/// The release would otherwise let a writer in that came after all of them.
#[test]
fn invited_readers_ask_before_the_first_reader_can_release() {
    let (servers, relays, locks) = relayed(1);
    let reader = || {
        let locks = locks.clone();
        async move { drop(get(&locks, Options::wait_forever().shared()).await) }.boxed()
    };
    // All are in line before the first grant.
    servers[0].pause();
    Arc::new(Eager(Mutex::new(Some(reader())))).wake();
    let mut invited = Box::pin(join_all([reader(), reader()]));
    assert!(invited.as_mut().now_or_never().is_none());
    servers[0].resume();
    pollster::block_on(invited);
    let commands = Vec::from_iter(relays[0].requests("lock").into_iter().map(|words| words[0].clone()));
    assert_eq!(commands[..3], ["LOCK.ACQUIRE"; 3]);
}

#[test]
fn the_blocking_client_does_not_panic_on_a_runtime_without_io() {
    if let Ok(url) = env::var(URL) {
        let (locks, runtime) = (blocking_client(&url), Builder::new_current_thread().build().unwrap());
        let work = move || (0..5).for_each(|_| drop(locks.try_acquire("lock").unwrap()));
        return runtime.block_on(runtime.spawn_blocking(work)).unwrap();
    }
    let server = Server::start(ServerKind::System);
    let output = in_child("the_blocking_client_does_not_panic", &server.url());
    assert!(!String::from_utf8_lossy(&output.stderr).contains("panicked"), "{output:?}");
}

#[test]
fn the_blocking_client_leaves_no_tasks_on_a_runtime_that_it_blocks() {
    let server = Server::start(ServerKind::System);
    let (locks, runtime) = (blocking_client(&server.url()), one_thread());
    let work = || {
        let began = Instant::now();
        (0..100).for_each(|n| drop(locks.try_acquire(n.to_string()).unwrap()));
        began.elapsed()
    };
    let (outside, inside) = (work(), runtime.block_on(async { work() }));
    let tasks = runtime.metrics().num_alive_tasks();
    assert!(
        tasks < 10,
        "{tasks} tasks; 100 locks took {outside:?} outside the runtime, and {inside:?} in it"
    );
}

#[test]
fn a_forked_child_does_not_hold_its_parents_lock() {
    let Ok(url) = env::var(URL) else {
        let server = Server::start(ServerKind::System);
        let output = in_child("a_forked_child_does_not_hold", &server.url());
        return assert!(output.status.success(), "{output:?}");
    };
    let locks = blocking_client(&url);
    let held = locks.try_acquire("lock").unwrap();
    thread::sleep(ms(200));
    // SAFETY: the child has one thread, and ends with `_exit`.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: this only ends the process.
        unsafe { libc::_exit(held.is_held().into()) };
    }
    assert_eq!(exit_code_of(child), 0, "`is_held` is true in the child");
}

#[test]
fn a_forked_child_does_not_wait_behind_its_parents_waiter() {
    let Ok(url) = env::var(URL) else {
        let server = Server::start(ServerKind::System);
        let output = in_child("a_forked_child_does_not_wait", &server.url());
        return assert!(output.status.success(), "{output:?}");
    };
    let locks = patient_client(&url);
    let held = run_in_order(get(&locks, Options::try_once()));
    let mut waiting = Box::pin(locks.acquire("lock", Options::wait_forever()));
    assert!((&mut waiting).now_or_never().is_none());
    thread::sleep(ms(150));
    // SAFETY: the child has one thread, and ends with `_exit`.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let acquire = locks.acquire("lock", Options::wait_forever());
        let is_stuck = run_in_order(async { tokio::time::timeout(ms(5_000), acquire).await }).is_err();
        // SAFETY: this only ends the process.
        unsafe { libc::_exit(is_stuck.into()) };
    }
    drop((waiting, held));
    assert_eq!(exit_code_of(child), 0, "the child does not get the free lock");
}

#[test]
fn an_observer_is_not_dropped_on_the_thread_that_renews() {
    struct Exporter(mpsc::Sender<Option<String>>);
    impl Drop for Exporter {
        fn drop(&mut self) {
            drop(self.0.send(thread::current().name().map(str::to_owned)));
        }
    }
    let server = Server::start(ServerKind::System);
    let (proxy, (tell, dropped_on)) = (Proxy::to(&server), mpsc::channel());
    let exporter = Exporter(tell);
    let locks = client_of([proxy.url().as_str()]).observer(move |_| _ = &exporter).build().unwrap();
    let held = pollster::block_on(get(&locks, Options::try_once()));
    proxy.hold(Direction::ToClient);
    drop((held, locks));
    proxy.pass();
    assert_ne!(dropped_on.recv_timeout(LONG).unwrap().as_deref(), Some("lockfence"));
}

#[test]
fn a_waker_that_panics_does_not_end_the_renewals() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            // Without the panic hook, whose backtrace can take longer than the TTL.
            std::panic::resume_unwind(Box::new("the executor has shut down"));
        }
    }
    let Ok(url) = env::var(URL) else {
        let server = Server::start(ServerKind::System);
        let output = in_child("a_waker_that_panics", &server.url());
        return assert!(output.status.success(), "{output:?}");
    };
    let locks = patient_client(&url);
    let held = run_in_order(get(&locks, Options::try_once().ttl(ms(2_000))));
    let (waker, mut settled) = (Arc::new(Panics).into(), Box::pin(locks.settled(ms(50))));
    assert!(settled.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    thread::sleep(ms(3_000));
    process::exit((!held.is_held()).into());
}
