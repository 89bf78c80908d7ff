//! Many concurrent requests with lockfence or rslock; `src/libraries/load.rs` describes the input and output.
//!
//! If there are several ports, the last is the data server and the others form a quorum.
//!
//! It is also built with the library of a release, so it uses only the released API.
#![allow(unexpected_cfgs, reason = "the manifest of a release may not have the rslock feature")]

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{DataServer, Lockfence, Options, redis};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const USAGE: &str = "usage: lockfence-bench-load driver port ...";

#[derive(Clone, Copy)]
struct Work {
    reads: u32,
    writes: u32,
}

trait Library: Clone + Send + 'static {
    /// Acquires the lock, reads and writes the key, and releases the lock.
    fn cycle(&mut self, name: &str, key: &str, work: Work) -> impl Future<Output = Result<()>> + Send;
}

#[derive(Clone)]
struct Ours {
    locks: Lockfence,
    data: DataServer,
}

impl Ours {
    fn new(nodes: &[String], data: &redis::Client) -> Result<Self> {
        let locks =
            nodes.iter().fold(Lockfence::builder(), |builder, url| builder.node(url.as_str())).build()?;
        Ok(Self { locks, data: DataServer::from(data) })
    }
}

impl Library for Ours {
    async fn cycle(&mut self, name: &str, key: &str, work: Work) -> Result<()> {
        let held = self.locks.acquire(name, Options::wait_forever()).await?;
        if work.reads > 0 || work.writes > 0 {
            let fenced = match held.fence_here() {
                Some(fenced) => fenced,
                None => held.fence(&self.data).await?,
            };
            for _ in 0..work.reads {
                fenced.call(redis::cmd("GET").arg(key)).await?;
            }
            for _ in 0..work.writes {
                fenced.write(key, "value").await?;
            }
        }
        held.release().await;
        Ok(())
    }
}

#[cfg(feature = "rslock")]
#[derive(Clone)]
struct Peer {
    locks: rslock::LockManager,
    data: redis::aio::MultiplexedConnection,
}

#[cfg(feature = "rslock")]
impl Library for Peer {
    async fn cycle(&mut self, name: &str, key: &str, work: Work) -> Result<()> {
        const TTL: Duration = Duration::from_secs(30);
        let held = self.locks.lock(name, TTL).await?;
        for _ in 0..work.reads {
            redis::cmd("GET").arg(key).exec_async(&mut self.data).await?;
        }
        for _ in 0..work.writes {
            redis::cmd("SET").arg(key).arg("value").exec_async(&mut self.data).await?;
        }
        held.release().await;
        Ok(())
    }
}

fn main() -> Result<()> {
    let driver = std::env::args().nth(1).ok_or(USAGE)?;
    let urls: Vec<String> =
        std::env::args().skip(2).map(|port| format!("redis://127.0.0.1:{port}")).collect();
    let (data, quorum) = urls.split_last().ok_or(USAGE)?;
    let nodes = if quorum.is_empty() { &urls } else { quorum };
    let data = redis::Client::open(data.as_str())?;

    match driver.as_str() {
        "tokio" => serve(&Runtime::new()?, &Ours::new(nodes, &data)?),
        "tokio with one worker" => {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            serve(&runtime, &Ours::new(nodes, &data)?)
        }
        "tokio on one thread" => serve(&one_thread()?, &Ours::new(nodes, &data)?),
        #[cfg(feature = "rslock")]
        "rslock" | "rslock on one thread" => {
            let runtime = if driver == "rslock" { Runtime::new()? } else { one_thread()? };
            let data = runtime.block_on(data.get_multiplexed_async_connection())?;
            serve(&runtime, &Peer { locks: rslock::LockManager::new(nodes.to_vec()), data })
        }
        _ => Err(format!("built without {driver}; use crates/bench/run").into()),
    }
}

fn one_thread() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

fn serve(runtime: &Runtime, library: &impl Library) -> Result<()> {
    for line in std::io::stdin().lines() {
        let line = line?;
        let [name, requests, round_ms, reads, writes] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("not a round: {line}").into());
        };
        let length = Duration::from_millis(round_ms.parse()?);
        let work = Work { reads: reads.parse()?, writes: writes.parse()? };
        runtime.block_on(round(library, name, requests.parse()?, work, length))?;
    }
    Ok(())
}

async fn round(
    library: &impl Library,
    name: &str,
    requests: u32,
    work: Work,
    length: Duration,
) -> Result<()> {
    let began = Instant::now();
    let start = |number| repeat(library.clone(), format!("{name}:{number}"), work, began + length);
    let tasks: JoinSet<_> = (0..requests).map(start).collect();
    let turns: u32 = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
    println!("{turns} {}", began.elapsed().as_secs_f64());
    Ok(())
}

async fn repeat(mut library: impl Library, name: String, work: Work, end: Instant) -> Result<u32> {
    let (key, mut turns) = (format!("{name}:data"), 0_u32);
    while Instant::now() < end {
        library.cycle(&name, &key, work).await?;
        turns = turns.saturating_add(1);
    }
    Ok(turns)
}
