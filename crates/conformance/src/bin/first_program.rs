//! The first program of the library's README, with its address in a variable. A test compares the two.

use std::time::Duration;

use lockfence_client::{Lockfence, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = Lockfence::builder().node(std::env::var("NODE")?.as_str()).build()?;
    let held = locks.acquire("lock:{acct:42}", Options::wait_up_to(Duration::from_secs(60))).await?;
    let fenced = held.fence_here().ok_or("on a quorum, use held.fence(&data)")?;
    let balance = fenced.read::<Option<i64>>("{acct:42}:balance").await?.unwrap_or(0) + 30;
    // The server rejects this write if another client has got the lock since.
    fenced.write("{acct:42}:balance", balance).await?;
    println!("balance: {balance}");
    held.release().await;
    Ok(())
}
