//! Many concurrent requests with the Rust library; `src/libraries/load.rs` describes the input and output.

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Options};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let port = std::env::args().nth(2).ok_or("usage: lockfence-bench-load driver port")?;
    let locks = Lockfence::builder().node(format!("redis://127.0.0.1:{port}")).build()?;

    for line in std::io::stdin().lines() {
        let line = line?;
        let [name, requests, round_ms] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("not a round: {line}").into());
        };
        let length = Duration::from_millis(round_ms.parse()?);
        println!("{}", runtime.block_on(rate(&locks, name, requests.parse()?, length))?);
    }
    Ok(())
}

async fn rate(locks: &Lockfence, name: &str, requests: u32, length: Duration) -> Result<f64> {
    let began = Instant::now();
    let start = |number| repeat(locks.clone(), format!("{name}:{number}"), began, length);
    let tasks: JoinSet<_> = (0..requests).map(start).collect();
    let turns: u32 = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
    Ok(f64::from(turns) / began.elapsed().as_secs_f64())
}

async fn repeat(locks: Lockfence, name: String, began: Instant, length: Duration) -> Result<u32> {
    let (key, mut turns) = (format!("{name}:data"), 0_u32);
    while began.elapsed() < length {
        let held = locks.acquire(&name, Options::wait_forever()).await?;
        held.fence_here().ok_or("no fence")?.write(&key, "value").await?;
        held.release().await;
        turns = turns.saturating_add(1);
    }
    Ok(turns)
}
