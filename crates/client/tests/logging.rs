//! What the client logs, and that a log never holds up a lock. All clients of a process share one queue of events, so these
//! tests are a program of their own, and take turns.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

use std::collections::HashSet;
use std::io::{self, Write};
use std::process::{self, Command};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{env, thread};

use futures_util::future::join_all;
use lockfence_client::{Error, Lockfence, Options, Released};
use lockfence_testkit::{Proxy, Server, ServerKind, cmd, wait_until};
use tracing::{Instrument as _, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

const LONG: Duration = Duration::from_secs(60);

fn on_this_thread(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(LONG, test).await.unwrap() });
}

/// The output of a subscriber. It blocks while `stall` is locked.
#[derive(Clone, Default)]
struct Log {
    text: Arc<Mutex<String>>,
    stall: Arc<Mutex<()>>,
    threads: Arc<Mutex<HashSet<thread::ThreadId>>>,
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        wait_until("the log's reader", LONG, || self.stall.try_lock().is_ok(), |is_read| *is_read);
        self.threads.lock().unwrap().insert(thread::current().id());
        self.text.lock().unwrap().push_str(str::from_utf8(bytes).unwrap());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Runs the test on one thread, with a subscriber for that thread alone.
    fn of(&self, level: Level, test: impl Future<Output = ()>) {
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let log = self.clone();
        let subscriber = tracing_subscriber::fmt().with_max_level(level).without_time();
        tracing::subscriber::with_default(subscriber.with_writer(move || log.clone()).finish(), || {
            on_this_thread(test);
        });
    }

    fn text(&self) -> String {
        self.text.lock().unwrap().clone()
    }

    async fn shows(&self, part: &str) {
        while !self.text().contains(part) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits for all earlier events, however slow the log is. It provokes one more warning, which is logged after them.
    async fn flushed(&self, locks: &Lockfence) {
        let name = format!("flush {} ", self.text().len());
        drop(tokio::time::timeout(Duration::ZERO, locks.try_acquire(&name)).await);
        self.shows(&name).await;
    }

    fn failed_acquires(&self) -> Vec<String> {
        self.text().lines().filter(|line| line.contains("could not be acquired")).map(str::to_owned).collect()
    }
}

#[test]
#[expect(clippy::await_holding_lock, reason = "this stalls the log")]
fn a_stalled_log_holds_up_no_loss_renewal_or_release() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::DEBUG, async {
        let locks = Lockfence::builder().node(server.url()).build().unwrap();
        let stall = log.stall.lock().unwrap();
        let other = locks.try_acquire("odd ").await.unwrap();
        let job = locks.with_lock("job", Options::try_once(), async |_| {
            cmd!(server.connect(), "LOCK.BREAK", "job").no_err();
            std::future::pending::<()>().await;
        });
        assert!(matches!(job.await, Err(Error::Lost(_))));
        other.extend().await.unwrap();
        assert_eq!(other.release().await, Released::Ended);
        drop(stall);
        log.shows("was lost").await;
        let expected = [
            " WARN lockfence_client::warnings: the lock name \"odd \" has white space",
            "DEBUG lockfence{lock=odd }: lockfence_client::lease::life: granted token=",
            "DEBUG lockfence{lock=job}: lockfence_client::lease::life: granted token=",
            " WARN lockfence{lock=job}: lockfence_client::lease::life: the lock was lost lock=job why=the server no",
        ];
        let text = log.text();
        assert!(text.lines().zip(expected).all(|(line, start)| line.starts_with(start)), "{text}");
    });
}

#[test]
fn one_thread_logs_all_grants() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::DEBUG, async {
        let locks = Lockfence::builder().node(server.url()).build().unwrap();
        for _ in 0..10 {
            let held = locks.acquire("job", Options::wait_forever()).await.unwrap();
            log.shows(&held.token().to_string()).await;
        }
    });
    assert_eq!(log.threads.lock().unwrap().len(), 1);
}

async fn lose(locks: &Lockfence) {
    let options = Options::wait_forever().max_hold(Duration::from_millis(1));
    locks.acquire("job", options).await.unwrap().lost().await;
}

/// A thread keeps the captured output of the test that started it, so a later test would miss its warnings.
#[test]
fn the_thread_ends_after_a_warning() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::WARN, async {
        let locks = Lockfence::builder().node(server.url()).build().unwrap();
        while log.threads.lock().unwrap().len() < 2 {
            lose(&locks).await;
        }
    });
    assert!(log.text().lines().all(|line| line.contains("the lock was lost")), "{}", log.text());
}

/// Runs `program` in a process of its own, as the test `name`, and returns its error output.
fn log_of_program(name: &str, program: impl AsyncFnOnce(Lockfence)) -> String {
    if let Ok(url) = env::var(name) {
        on_this_thread(program(Lockfence::builder().node(url).build().unwrap()));
        process::exit(0);
    }
    let (server, mut test) = (Server::start(ServerKind::System), Command::new(env::current_exe().unwrap()));
    String::from_utf8(test.args([name, "--nocapture"]).env(name, server.url()).output().unwrap().stderr)
        .unwrap()
}

#[test]
fn a_program_that_exits_at_a_loss_has_logged_it() {
    let log = log_of_program("a_program_that_exits_at_a_loss_has_logged_it", async |locks| {
        let slow_output = || {
            thread::sleep(Duration::from_millis(5));
            io::stderr()
        };
        tracing_subscriber::fmt().with_writer(slow_output).init();
        let began = Instant::now();
        lose(&locks).await;
        // On a busy machine, even this log can count as stalled.
        if began.elapsed() >= Duration::from_millis(50) {
            thread::sleep(Duration::from_secs(2));
        }
        // As a watchdog does: this thread has never used the client.
        thread::spawn(|| process::exit(0)).join().unwrap();
    });
    assert!(log.contains("the lock was lost"), "{log}");
}

#[test]
#[expect(clippy::await_holding_lock, reason = "this stalls the log")]
fn work_beside_lost_is_not_polled_after_the_loss() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::WARN, async {
        let locks = Lockfence::builder().node(server.url()).build().unwrap();
        let stall = log.stall.lock().unwrap();
        let jobs = (0..20).map(async |job| {
            let options = Options::wait_forever().max_hold(Duration::from_millis(1));
            let held = locks.acquire(format!("job:{job}"), options).await.unwrap();
            let work = std::future::poll_fn(|_| held.loss().map_or(Poll::Pending, Poll::Ready));
            tokio::select! {
                biased;
                _ = held.lost() => false,
                _ = work => true,
            }
        });
        let was_polled = join_all(jobs).await;
        drop(stall);
        assert_eq!(was_polled, [false; 20]);
        log.flushed(&locks).await;
        assert_eq!(log.text().matches("the lock was lost").count(), 20);
    });
}

/// Loses locks one after another, with a log that takes 20 ms for a line. Prints whether `lost` has returned before its line
/// was written three times in a row. On a busy machine, a single line can be late for other reasons.
async fn outrun_a_slow_log(locks: Lockfence, ttl: Duration, pause: Duration) {
    static LINES: AtomicUsize = AtomicUsize::new(0);
    let slow_output = || {
        thread::sleep(Duration::from_millis(20));
        LINES.fetch_add(1, Ordering::Relaxed);
        io::sink()
    };
    tracing_subscriber::fmt().with_max_level(Level::WARN).with_writer(slow_output).init();
    let mut in_a_row = 0;
    for _ in 0..50 {
        let options = Options::wait_forever().ttl(ttl).max_hold(Duration::from_millis(1));
        let lines_before = LINES.load(Ordering::Relaxed);
        let held = locks.acquire("job", options).await.unwrap();
        held.lost().await;
        in_a_row = if LINES.load(Ordering::Relaxed) == lines_before { in_a_row + 1 } else { 0 };
        if in_a_row == 3 {
            return io::stderr().write_all(b"outran").unwrap();
        }
        // This lets the log catch up.
        held.release().await;
        tokio::time::sleep(pause).await;
    }
}

/// A blocked thread would delay the work under other locks.
#[test]
fn lost_does_not_wait_for_a_slow_log_if_a_ttl_is_short() {
    let log = log_of_program("lost_does_not_wait_for_a_slow_log_if_a_ttl_is_short", async |locks| {
        outrun_a_slow_log(locks, Duration::from_secs(1), Duration::from_millis(100)).await;
    });
    assert_eq!(log, "outran");
}

/// Each line is logged in time, but the waits for them must not add up.
#[test]
fn lost_stops_waiting_if_many_locks_are_lost_in_a_row() {
    let log = log_of_program("lost_stops_waiting_if_many_locks_are_lost_in_a_row", async |locks| {
        outrun_a_slow_log(locks, LONG, Duration::ZERO).await;
    });
    assert_eq!(log, "outran");
}

#[test]
fn a_filter_on_a_layer_passes_the_programs_own_lines() {
    let log = log_of_program("a_filter_on_a_layer_passes_the_programs_own_lines", async |locks| {
        let filter: Targets = "warn,app=debug".parse().unwrap();
        let layer = tracing_subscriber::fmt::layer().with_writer(io::stderr);
        tracing_subscriber::registry().with(layer.with_filter(filter)).init();
        for _ in 0..5 {
            let _held = locks.acquire("job", Options::wait_forever()).await.unwrap();
            tracing::error!(target: "app", "payment failed");
        }
    });
    assert_eq!(log.matches("payment failed").count(), 5, "{log}");
}

#[test]
fn lost_returns_although_the_log_has_stalled() {
    let log = log_of_program("lost_returns_although_the_log_has_stalled", async |locks| {
        let stalled_output = || {
            thread::sleep(2 * LONG);
            io::sink()
        };
        tracing_subscriber::fmt().with_writer(stalled_output).init();
        lose(&locks).await;
        io::stderr().write_all(b"heard").unwrap();
    });
    assert_eq!(log, "heard");
}

/// Each client stands for one job of an application that takes any error for a busy lock.
#[test]
fn a_refused_acquire_is_logged_once_for_each_cause() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    let plain = Server::builder(ServerKind::System).without_module().start();
    let mut control = server.connect();
    cmd!(control, "ACL", "SETUSER", "reader", "on", ">secret", "~*", "+get").ok();
    cmd!(control, "CONFIG", "SET", "maxmemory", 1).ok();
    let login = |login: &str| format!("redis://{login}@127.0.0.1:{}", server.port());
    let causes = [
        (plain.url(), "module"),
        (login("reader:wrong-secret"), "authentication failed"),
        (login("reader:secret"), "NOPERM"),
        (server.url(), "OOM"),
    ];
    log.of(Level::WARN, async {
        let healthy = Server::start(ServerKind::System);
        for (url, _) in &causes {
            let job =
                || Lockfence::builder().node(url).name("owner").node_timeout(LONG / 10).build().unwrap();
            job().try_acquire("first\njob").await.unwrap_err();
            job().acquire_all(["a", "b"], Options::try_once()).await.unwrap_err();
        }
        log.flushed(&Lockfence::builder().node(healthy.url()).build().unwrap()).await;
    });
    let lines = log.failed_acquires();
    assert_eq!(lines.len(), causes.len(), "{lines:#?}");
    for (line, (_, cause)) in lines.iter().zip(causes) {
        assert!(line.contains("WARN") && line.contains("lock=first\\njob") && line.contains(cause), "{line}");
        assert!(!line.contains("owner") && !line.contains("secret"), "{line}");
    }
}

#[test]
fn a_failing_wait_is_logged_and_never_looks_like_a_busy_lock() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    let proxies = [(); 3].map(|()| Proxy::to(&server));
    proxies.iter().for_each(Proxy::refuse);
    let client = |url| Lockfence::builder().node(url).build().unwrap();
    let [down, cancelled, queued] = proxies.each_ref().map(|proxy| client(proxy.url()));
    log.of(Level::WARN, async {
        let began = Instant::now();
        let (short, long) = (Options::wait_up_to(Duration::from_millis(100)), Options::wait_up_to(LONG));
        let waits = join_all([queued.acquire("queued", long), down.acquire("down", Options::wait_forever())]);
        let checks = async {
            let behind = queued.acquire("queued", short).await;
            assert!(matches!(behind, Err(Error::NoQuorum(_))), "{behind:?}");
            tokio::time::timeout(Duration::from_secs(3), cancelled.acquire("cancelled", long))
                .await
                .unwrap_err();
            log.shows("lock=down why").await;
            assert!(began.elapsed() >= Duration::from_secs(5));
        };
        let early = tokio::select! {
            biased;
            early = waits => early,
            () = checks => Vec::new(),
        };
        assert!(early.is_empty(), "{early:?}");
        log.flushed(&client(server.url())).await;
    });
    let lines = log.failed_acquires();
    for (lock, keeps_trying) in [("queued", false), ("cancelled", false), ("down", true)] {
        let line = lines.iter().find(|line| line.contains(&format!("lock={lock} why"))).expect(lock);
        assert_eq!(line.contains("keeps trying"), keeps_trying, "{line}");
    }
}

#[test]
fn a_busy_lock_a_short_outage_and_a_bad_argument_are_not_logged() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    let mut control = server.connect();
    log.of(Level::WARN, async {
        let locks = Lockfence::builder().node(server.url()).node_timeout(LONG / 10).build().unwrap();
        let _held = locks.try_acquire("job").await.unwrap();
        let short = Duration::from_millis(50);
        assert!(matches!(locks.try_acquire("job").await, Err(Error::Held { .. })));
        let late = locks.acquire("job", Options::wait_up_to(short)).await;
        assert!(matches!(late, Err(Error::TimedOut { .. })), "{late:?}");
        tokio::time::timeout(short, locks.acquire("job", Options::wait_forever())).await.unwrap_err();
        assert!(matches!(locks.acquire_all([""], Options::try_once()).await, Err(Error::Config(_))));

        cmd!(control, "CONFIG", "SET", "maxmemory", 1).ok();
        let recover = async {
            while !cmd!(control, "INFO", "errorstats").text().contains("OOM") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            cmd!(control, "CONFIG", "SET", "maxmemory", 0).ok();
        };
        assert!(tokio::join!(locks.acquire("other", Options::wait_forever()), recover).0.is_ok());
        log.flushed(&locks).await;
    });
    assert_eq!(log.text().lines().count(), 1, "{}", log.text());
}

mod readme {
    include!("common/traces.rs");

    pub(super) fn client(url: &str) -> Lockfence {
        assert!(include_str!("../README.md").contains(include_str!("common/traces.rs")));
        traced_client(url).unwrap()
    }
}

#[test]
fn the_readme_traces_a_wait_behind_a_local_waiter_under_its_request() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::INFO, async {
        let locks = readme::client(&server.url());
        let request = async || drop(locks.acquire("lock:{acct:42}", Options::wait_forever()).await.unwrap());
        let held = locks.try_acquire("lock:{acct:42}").await.unwrap();
        let release = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            held.release().instrument(tracing::info_span!("holder")).await;
        };
        tokio::join!(biased; request(), request().instrument(tracing::info_span!("second")), release);
        drop(locks.try_acquire(b"\xff").await.unwrap());
    });
    let text = log.text();
    let seconds = |start: &str| {
        let (_, rest) = text.split_once(&format!("{start} seconds=")).expect(&text);
        rest.lines().next().unwrap().parse::<f64>().unwrap()
    };
    assert!(seconds("second: logging::readme: lock wait outcome=granted kind=\"acct\"") >= 0.05);
    assert!(seconds("holder: logging::readme: lock hold outcome=released kind=\"acct\"") >= 0.05);
    assert!(text.contains("lock wait outcome=granted kind=\"other\""), "{text}");
}

#[test]
fn an_observer_that_panics_changes_nothing_and_is_logged_once() {
    let (server, log) = (Server::start(ServerKind::System), Log::default());
    log.of(Level::WARN, async {
        let builder = Lockfence::builder().node(server.url());
        let locks = builder.observer(|_| std::panic::resume_unwind(Box::new(()))).build().unwrap();
        assert_eq!(locks.try_acquire("job").await.unwrap().release().await, Released::Ended);
        let held = locks.try_acquire("job").await.unwrap();
        // The guard is dropped while its task unwinds from another panic.
        let job = async move {
            let _held = held;
            std::panic::resume_unwind(Box::new(()))
        };
        assert!(tokio::spawn(job).await.is_err());
        assert_eq!(locks.try_acquire("job").await.unwrap().release().await, Released::Ended);
        log.flushed(&locks).await;
        assert_eq!(log.text().matches("the observer panicked").count(), 1);
    });
}
