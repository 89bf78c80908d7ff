//! Start this on several hosts at once: one runs the job, and the others skip it after a minute.
//!
//! ```text
//! cargo run -p lockfence-client --example nightly_job -- JOB redis://127.0.0.1:6379
//! ```
use std::time::{Duration, Instant};

use lockfence_client::{Error, Fenced, Lockfence, Options};
use tokio::time::sleep;

/// Outlasts a pause or a failover.
const WAIT: Duration = Duration::from_secs(60);
/// Outlasts the other hosts' waits.
const HOLD: Duration = Duration::from_secs(300);
/// Outlasts HOLD, so the lock stays even if the release fails.
const TTL: Duration = Duration::from_secs(360);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, job, address] = &args[..] else { return Err("usage: nightly_job JOB ADDRESS".into()) };
    let locks = Lockfence::builder().node(address.as_str()).build()?;
    let key = format!("{{report}}:{job}");

    let options = Options::wait_up_to(WAIT).ttl(TTL).hold_at_least(HOLD);
    let held = match locks.acquire(format!("lock:{key}"), options).await {
        Err(error @ Error::TimedOut { .. }) => {
            println!("skipped: {error}");
            return Ok(());
        }
        other => other?,
    };
    let fenced = held.fence_here().ok_or("on a quorum, use held.fence(&data)")?;
    println!("running the job");
    sleep(Duration::from_secs(2)).await; // your work
    save(&fenced, &key, "done").await?;
    held.release().await;
    Ok(())
}

/// A write that has failed may have run. This one is safe to repeat, unlike an `INCRBY`.
async fn save(fenced: &Fenced, key: &str, result: &str) -> Result<(), Error> {
    let deadline = Instant::now() + WAIT;
    loop {
        match fenced.write(key, result).await {
            Err(error @ (Error::Refused(_) | Error::Indeterminate(_))) if Instant::now() < deadline => {
                eprintln!("not saved yet: {error}");
                sleep(Duration::from_secs(1)).await;
            }
            outcome => return outcome,
        }
    }
}
