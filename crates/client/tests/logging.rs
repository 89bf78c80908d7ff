//! What the client logs, and that a log never holds up a lock. All clients of a process share one queue of events, so these
//! tests are a program of their own, and take turns.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

use std::collections::HashSet;
use std::io::{self, Write};
use std::process::{self, Command};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{env, thread};

use lockfence_client::{Error, Lockfence, Options, Released};
use lockfence_testkit::{Server, ServerKind, cmd, wait_until};
use tracing::Level;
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
            "DEBUG lockfence{lock=odd }: lockfence_client::lock::task: granted token=",
            "DEBUG lockfence{lock=job}: lockfence_client::lock::task: granted token=",
            " WARN lockfence{lock=job}: lockfence_client::lock::renewal: the lock was lost lock=job why=the lock was",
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
        if began.elapsed() >= Duration::from_millis(250) {
            thread::sleep(Duration::from_secs(2));
        }
        // As a watchdog does: this thread has never used the client.
        thread::spawn(|| process::exit(0)).join().unwrap();
    });
    assert!(log.contains("the lock was lost"), "{log}");
}

#[test]
fn work_beside_lost_is_not_polled_while_the_log_keeps_up() {
    let log = log_of_program("work_beside_lost_is_not_polled_while_the_log_keeps_up", async |locks| {
        let slow_output = || {
            thread::sleep(Duration::from_millis(5));
            io::sink()
        };
        tracing_subscriber::fmt().with_writer(slow_output).init();
        let began = Instant::now();
        let options = Options::wait_forever().max_hold(Duration::from_millis(1));
        let held = locks.acquire("job", options).await.unwrap();
        let work = std::future::poll_fn(|_| held.loss().map_or(Poll::Pending, Poll::Ready));
        tokio::select! {
            biased;
            _ = held.lost() => {}
            // On a busy machine, even this log can fall behind.
            _ = work => assert!(began.elapsed() >= Duration::from_millis(50)),
        }
        io::stderr().write_all(b"stopped").unwrap();
    });
    assert_eq!(log, "stopped");
}

/// A blocked thread would delay the renewals of other locks.
#[test]
fn lost_yields_to_a_slow_log_if_a_ttl_is_short() {
    let log = log_of_program("lost_yields_to_a_slow_log_if_a_ttl_is_short", async |locks| {
        let slow_output = || {
            thread::sleep(Duration::from_millis(20));
            io::sink()
        };
        tracing_subscriber::fmt().with_writer(slow_output).init();
        // On a busy machine, the log can finish before `lost` looks at it.
        for _ in 0..20 {
            let options =
                Options::wait_forever().ttl(Duration::from_secs(1)).max_hold(Duration::from_millis(1));
            let held = locks.acquire("job", options).await.unwrap();
            let other_work = std::future::poll_fn(|_| held.loss().map_or(Poll::Pending, Poll::Ready));
            tokio::select! {
                biased;
                _ = held.lost() => {}
                _ = other_work => return io::stderr().write_all(b"yielded").unwrap(),
            }
        }
    });
    assert_eq!(log, "yielded");
}

/// Each line is logged in time, but the waits for them must not add up.
#[test]
fn lost_yields_if_many_locks_are_lost_in_a_row() {
    let log = log_of_program("lost_yields_if_many_locks_are_lost_in_a_row", async |locks| {
        let slow_output = || {
            thread::sleep(Duration::from_millis(20));
            io::sink()
        };
        tracing_subscriber::fmt().with_writer(slow_output).init();
        let mut yields_in_a_row = 0;
        for _ in 0..200 {
            let options = Options::wait_forever().max_hold(Duration::from_millis(1));
            let held = locks.acquire("job", options).await.unwrap();
            let other_work = std::future::poll_fn(|_| held.loss().map_or(Poll::Pending, Poll::Ready));
            yields_in_a_row = tokio::select! {
                biased;
                _ = held.lost() => 0,
                _ = other_work => yields_in_a_row + 1,
            };
            // On a busy machine, a single yield can also come from a late line.
            if yields_in_a_row == 3 {
                return io::stderr().write_all(b"yielded").unwrap();
            }
            // This lets the log catch up.
            held.release().await;
        }
    });
    assert_eq!(log, "yielded");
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
