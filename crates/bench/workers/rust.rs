//! The worker for Rust's libraries; `src/libraries/team.rs` describes its input and output.
//!
//! It is also built with the library of a release, so it uses only the released API.
#![allow(unexpected_cfgs, reason = "the manifest of a release may not have the rslock feature")]

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Options};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

trait Library: Clone + Send + Sync + 'static {
    const VERSION: &str;

    fn set_retry_ms(&mut self, _mean: u64) {}

    /// Acquires, holds and releases the lock, and returns the time of the grant.
    fn turn(&self, name: &str, hold: Duration) -> impl Future<Output = Result<Instant>> + Send;
}

impl Library for Lockfence {
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    async fn turn(&self, name: &str, hold: Duration) -> Result<Instant> {
        let held = self.acquire(name, Options::wait_forever()).await?;
        let granted = Instant::now();
        sleep(hold).await;
        held.release().await;
        Ok(granted)
    }
}

#[cfg(feature = "rslock")]
impl Library for rslock::LockManager {
    /// Pinned in Cargo.toml.
    const VERSION: &str = "0.10.0";

    fn set_retry_ms(&mut self, mean: u64) {
        // rslock sleeps for a random number of whole milliseconds below this limit.
        self.set_retry(u32::MAX, Duration::from_millis(2 * mean + 1));
    }

    async fn turn(&self, name: &str, hold: Duration) -> Result<Instant> {
        const TTL: Duration = Duration::from_secs(30);
        let held = self.acquire(name, TTL).await?;
        let granted = Instant::now();
        sleep(hold).await;
        held.release().await;
        Ok(granted)
    }
}

fn main() -> Result<()> {
    let library = std::env::args().nth(1).ok_or("usage: lockfence-bench-worker library port ...")?;
    let urls = std::env::args().skip(2).map(|port| format!("redis://127.0.0.1:{port}"));
    match library.as_str() {
        "lockfence" => serve(&urls.fold(Lockfence::builder(), |builder, url| builder.node(url)).build()?),
        #[cfg(feature = "rslock")]
        "rslock" => serve(&rslock::LockManager::new(urls.collect())),
        _ => Err(format!("built without {library}; use crates/bench/run").into()),
    }
}

fn serve<L: Library>(locks: &L) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    println!("{}", L::VERSION);

    for line in std::io::stdin().lines() {
        let line = line?;
        let [name, hold_ms, round_ms, setting] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("not a round: {line}").into());
        };
        let mut locks = locks.clone();
        if setting != "default" {
            locks.set_retry_ms(setting.parse()?);
        }
        let hold = Duration::from_millis(hold_ms.parse()?);
        let end = Instant::now() + Duration::from_millis(round_ms.parse()?);
        runtime.block_on(runtime.spawn(round(locks, name.to_owned(), hold, end)))??;
    }
    Ok(())
}

async fn round(locks: impl Library, name: String, hold: Duration, end: Instant) -> Result<()> {
    let mut grants = 0;
    let mut longest = Duration::ZERO;
    while Instant::now() < end {
        let asked = Instant::now();
        let granted = locks.turn(&name, hold).await?;
        longest = longest.max(granted - asked);
        grants += u64::from(granted < end);
    }
    println!("{grants} {}", longest.as_secs_f64() * 1000.0);
    Ok(())
}

async fn sleep(length: Duration) {
    if !length.is_zero() {
        // Tokio's own timer would add up to a millisecond.
        let _ = tokio::task::spawn_blocking(move || std::thread::sleep(length)).await;
    }
}
