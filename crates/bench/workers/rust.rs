//! The worker for the Rust library; `src/libraries/team.rs` describes its input and output.
//!
//! It is also built with the library of a release, so it uses only the released API.

use std::error::Error;
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Options};

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let urls = std::env::args().skip(2).map(|port| format!("redis://127.0.0.1:{port}"));
    let locks = urls.fold(Lockfence::builder(), |builder, url| builder.node(url)).build()?;
    println!(env!("CARGO_PKG_VERSION"));

    for line in std::io::stdin().lines() {
        let line = line?;
        let [name, hold_ms, round_ms, _setting] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("not a round: {line}").into());
        };
        let hold = Duration::from_millis(hold_ms.parse()?);
        let end = Instant::now() + Duration::from_millis(round_ms.parse()?);
        runtime.block_on(runtime.spawn(round(locks.clone(), name.to_owned(), hold, end)))??;
    }
    Ok(())
}

async fn round(
    locks: Lockfence,
    name: String,
    hold: Duration,
    end: Instant,
) -> Result<(), lockfence_client::Error> {
    let mut grants = 0;
    let mut longest = Duration::ZERO;
    while Instant::now() < end {
        let asked = Instant::now();
        let held = locks.acquire(&name, Options::wait_forever()).await?;
        let granted = Instant::now();
        longest = longest.max(granted - asked);
        grants += u64::from(granted < end);
        if !hold.is_zero() {
            // Tokio's own timer would add up to a millisecond.
            let _ = tokio::task::spawn_blocking(move || std::thread::sleep(hold)).await;
        }
        held.release().await;
    }
    println!("{grants} {}", longest.as_secs_f64() * 1000.0);
    Ok(())
}
