//! The idioms on rslock, and their ports. program.py describes the protocol.

use std::error::Error;
use std::io::stdin;
use std::time::Duration;

use lockfence_client::{Error as PortedError, Held, Lockfence, Options};
use rslock::{LockError, LockManager};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

enum Library {
    Old(LockManager, Duration),
    Ported(Lockfence, Options),
}

enum Lock {
    Old(rslock::Lock),
    Ported(Held),
}

impl Library {
    /// Returns `None` for the errors that applications take for a busy lock.
    async fn acquire(&self, name: &str) -> Result<Option<Lock>> {
        match self {
            Self::Old(locks, ttl) => match locks.lock(name, *ttl).await {
                Err(LockError::Unavailable) => Ok(None),
                result => Ok(Some(Lock::Old(result?))),
            },
            Self::Ported(locks, options) => match locks.acquire(name, *options).await {
                Err(PortedError::Held { .. } | PortedError::TimedOut { .. }) => Ok(None),
                result => Ok(Some(Lock::Ported(result?))),
            },
        }
    }
}

impl Lock {
    async fn release(self) {
        match self {
            Self::Old(lock) => lock.release().await,
            Self::Ported(held) => _ = held.release().await,
        }
    }
}

fn read_line() -> Option<String> {
    stdin().lines().next()?.ok()
}

fn work() -> &'static str {
    println!("working");
    if read_line().is_some_and(|line| line == "throw") { "work failed" } else { "ran" }
}

async fn outcome(locks: &Library, idiom: &str, name: &str) -> Result<&'static str> {
    let Some(lock) = locks.acquire(name).await? else { return Ok("skipped") };
    if idiom == "marker" {
        if matches!(lock, Lock::Ported(_)) {
            lock.release().await;
        }
        return Ok(work());
    }
    let outcome = work();
    let returns_early = idiom == "forget" && outcome != "ran";
    if !returns_early {
        lock.release().await;
    }
    Ok(outcome)
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, _, side, idiom, form, port, seconds] = &arguments[..] else {
        return Err("wrong arguments".into());
    };
    let (url, ttl) = (format!("redis://127.0.0.1:{port}"), Duration::from_secs(seconds.parse()?));
    let renewed = Options::wait_up_to(Duration::from_secs(1)).ttl(ttl);
    let options = match form.as_str() {
        "expiring" => renewed.without_renewal(),
        "marker" => renewed.hold_at_least(ttl),
        _ => renewed,
    };
    let locks = match side.as_str() {
        "old" => Library::Old(LockManager::new(vec![url]), ttl),
        _ => Library::Ported(Lockfence::builder().node(url).build()?, options),
    };
    println!("ready");
    while let Some(name) = read_line() {
        match outcome(&locks, idiom, &name).await {
            Ok(outcome) => println!("{outcome}"),
            Err(error) => println!("raised {error:?}"),
        }
    }
    Ok(())
}
