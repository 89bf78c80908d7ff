//! Many locks at once with lockfence; `src/libraries/batch.rs` describes the input and output.

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Options};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Result<()> {
    let port = std::env::args().nth(2).ok_or("usage: lockfence-bench-batch driver port")?;
    let locks = Lockfence::builder().node(format!("redis://127.0.0.1:{port}")).build()?;
    let runtime = Runtime::new()?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let [name, kind, count] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("not a round: {line}").into());
        };
        let (acquiring, releasing) = runtime.block_on(round(&locks, name, kind, count.parse()?))?;
        println!("{} {}", acquiring.as_secs_f64(), releasing.as_secs_f64());
    }
    Ok(())
}

async fn round(locks: &Lockfence, name: &str, kind: &str, count: u32) -> Result<(Duration, Duration)> {
    let numbered = (0..count).map(|number| format!("{name}:{number}"));
    let same = (0..count).map(|_| name.to_owned());
    let options = Options::wait_forever();
    match kind {
        "locks" => holders(locks, numbered, options).await,
        "readers" => holders(locks, same, options.shared()).await,
        "semaphore" => holders(locks, same, options.limit(count)).await,
        "group" => group(locks, numbered, options).await,
        _ => Err(format!("not a kind of round: {kind}").into()),
    }
}

async fn holders(
    locks: &Lockfence,
    names: impl Iterator<Item = String>,
    options: Options,
) -> Result<(Duration, Duration)> {
    let began = Instant::now();
    let acquire = |name| {
        let locks = locks.clone();
        async move { locks.acquire(name, options).await }
    };
    let grants = names.map(acquire).collect::<JoinSet<_>>().join_all().await;
    let acquired = Instant::now();
    let mut releases = JoinSet::new();
    for grant in grants {
        releases.spawn(grant?.release());
    }
    releases.join_all().await;
    Ok((acquired - began, acquired.elapsed()))
}

async fn group(
    locks: &Lockfence,
    names: impl Iterator<Item = String>,
    options: Options,
) -> Result<(Duration, Duration)> {
    let began = Instant::now();
    let group = locks.acquire_all(names, options).await?;
    let acquired = Instant::now();
    group.release().await;
    Ok((acquired - began, acquired.elapsed()))
}
