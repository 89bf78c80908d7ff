//! Many locks at once with lockfence; `src/libraries/batch.rs` describes the input and output.
//!
//! It is also built with the library of a release, so it uses only the released API.

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Options};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy)]
struct Pace {
    gap: Duration,
    hold: Duration,
    wait: Duration,
}

fn main() -> Result<()> {
    let port = std::env::args().nth(2).ok_or("usage: lockfence-bench-batch driver port")?;
    let locks = Lockfence::builder().node(format!("redis://127.0.0.1:{port}")).build()?;
    let runtime = Runtime::new()?;
    for line in std::io::stdin().lines() {
        let line = line?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            [name, "stream", count, gap, hold, wait] => {
                let ms = |word: &str| word.parse().map(Duration::from_millis);
                let pace = Pace { gap: ms(gap)?, hold: ms(hold)?, wait: ms(wait)? };
                let (admitted, longest) = runtime.block_on(stream(&locks, name, count.parse()?, pace))?;
                println!("{admitted} {}", longest.as_secs_f64());
            }
            [name, kind, count] => {
                let (acquiring, releasing) = runtime.block_on(round(&locks, name, kind, count.parse()?))?;
                println!("{} {}", acquiring.as_secs_f64(), releasing.as_secs_f64());
            }
            _ => return Err(format!("not a round: {line}").into()),
        }
    }
    Ok(())
}

async fn stream(locks: &Lockfence, name: &str, count: u32, pace: Pace) -> Result<(usize, Duration)> {
    let start = |number| read(locks.clone(), name.to_owned(), pace.gap.saturating_mul(number), pace);
    let readers: JoinSet<_> = (0..count).map(start).collect();
    let readers = readers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let admitted = readers.iter().filter(|(is_admitted, _)| *is_admitted).count();
    Ok((admitted, readers.iter().map(|&(_, waited)| waited).max().unwrap_or_default()))
}

/// Returns whether the reader got the lock, and how long it waited.
async fn read(locks: Lockfence, name: String, delay: Duration, pace: Pace) -> Result<(bool, Duration)> {
    sleep(delay).await;
    let asked = Instant::now();
    let held = match locks.acquire(name, Options::wait_up_to(pace.wait).shared()).await {
        Err(lockfence_client::Error::TimedOut { .. }) => return Ok((false, asked.elapsed())),
        outcome => outcome?,
    };
    let waited = asked.elapsed();
    sleep(pace.hold).await;
    held.release().await;
    Ok((true, waited))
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
