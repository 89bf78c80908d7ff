//! Elects one leader among any number of programs: the holder of a lock leads until it steps down or loses the lock.
//!
//! ```text
//! cargo run -p lockfence-client --example leader_election -- NAME forever redis://127.0.0.1:6379 […]
//! ```
//! Start it several times; end one with Ctrl-C or kill -9 and see another take over. With a number in place of `forever`,
//! it leads for that many short terms. It needs tokio's feature `signal`.
use std::time::Duration;

use lockfence_client::{Builder, Error, Held, Lockfence, Options};
use tokio::signal;

const ELECTION: &str = "lock:{report}:leader";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_else(|| "worker".to_owned());
    let (terms, beats) = match args.next().and_then(|terms| terms.parse().ok()) {
        Some(terms) => (terms, 1),
        None => (u64::MAX, u64::MAX),
    };
    // The default TTL of 30 s outlasts a failover.
    let locks = args.fold(Lockfence::builder(), Builder::node).name(&name).build()?;

    #[cfg(unix)]
    let mut terminate = signal::unix::signal(signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = signal::windows::ctrl_break()?;
    for _ in 0..terms {
        // A signal drops the campaign, and that releases its lock in the background.
        tokio::select! {
            ended = campaign(&locks, &name, beats) => ended?,
            _ = terminate.recv() => break,
            _ = signal::ctrl_c() => break,
        }
    }
    locks.settled(Duration::from_secs(5)).await;
    Ok(())
}

async fn campaign(locks: &Lockfence, name: &str, beats: u64) -> Result<(), Error> {
    if let Ok(Some(leader)) = locks.info(ELECTION).await {
        println!("{name} follows {}", leader.holder);
    }
    let term = async |held: &Held| {
        println!("{name} leads, term {}", held.token());
        lead(held, beats).await
    };
    // Waits in the server's queue, even through outages. If the lock is lost, `with_lock` drops the term at once.
    match locks.with_lock(ELECTION, Options::wait_forever(), term).await {
        Ok(ended) => {
            println!("{name} steps down");
            ended?;
        }
        Err(Error::Lost(lost)) => println!("{name} leads no more: {lost}"),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The leader's work. On a quorum, its writes need `held.fence(&data)`.
async fn lead(held: &Held, beats: u64) -> Result<(), Error> {
    for beat in 0..beats {
        if let Some(fenced) = held.fence_here() {
            match fenced.write("{report}:leader:heartbeat", beat).await {
                Ok(()) => {}
                Err(Error::Fenced(_) | Error::Lost(_)) => break,
                Err(error) if error.to_string().contains("NOPERM") => return Err(error),
                // In a pause or a failover, a write fails although this program still leads.
                Err(error) => eprintln!("no heartbeat: {error}"),
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}
