//! What the client logs, and that a log never holds up a lock. All clients of a process share one queue of events, so these
//! tests are a program of their own, and take turns.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

mod common;

use std::io::{self, Write};
use std::process::{self, Command};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{env, thread};

use lockfence_client::{Error, Lockfence, Options, Released};
use lockfence_testkit::{Server, ServerKind, cmd, wait_until};
use tracing::Level;

use common::LONG;

/// The output of a subscriber. It blocks while `stall` is locked.
#[derive(Clone, Default)]
struct Log {
    text: Arc<Mutex<String>>,
    stall: Arc<Mutex<()>>,
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        wait_until("the log's reader", LONG, || self.stall.try_lock().is_ok(), |is_read| *is_read);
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tracing::subscriber::with_default(subscriber.with_writer(move || log.clone()).finish(), || {
            runtime.block_on(async { tokio::time::timeout(LONG, test).await.unwrap() });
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
#[cfg(target_env = "gnu")]
fn a_program_that_exits_at_a_loss_has_logged_it() {
    const NAME: &str = "a_program_that_exits_at_a_loss_has_logged_it";
    let Ok(url) = env::var(NAME) else {
        let (server, mut program) =
            (Server::start(ServerKind::System), Command::new(env::current_exe().unwrap()));
        let ended = program.args([NAME, "--nocapture"]).env(NAME, server.url()).output().unwrap();
        return assert!(String::from_utf8_lossy(&ended.stderr).contains("the lock was lost"), "{ended:?}");
    };
    let slow_output = || {
        thread::sleep(Duration::from_millis(5));
        io::stderr()
    };
    tracing_subscriber::fmt().with_writer(slow_output).init();
    common::run(async {
        let locks = Lockfence::builder().node(url).build().unwrap();
        let options = Options::wait_forever().max_hold(Duration::from_millis(1));
        locks.acquire("job", options).await.unwrap().lost().await;
        process::exit(0)
    })
}
