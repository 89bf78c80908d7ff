//! A lock on three servers outlasts the crash of one, and a fence rejects the old holder's token. `make run-quorum` runs this.
//!
//! ```text
//! cargo run -p lockfence-client --example quorum_tour -- redis://data.example redis://a.example redis://b.example redis://c.example
//! ```
use std::time::Duration;

use lockfence_client::{DataServer, Error, Lockfence, Options};

const LOCK: &str = "lock:stock";
const TTL: Duration = Duration::from_secs(3);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    let [data, a, b, c] = urls.as_slice() else {
        return Err("name four servers: one for the data, and three for the locks".into());
    };
    let data_client = redis::Client::open(data.as_str())?;
    let data = DataServer::from(&data_client);
    let client = |name: &str| Lockfence::builder().node(a).node(b).node(c).name(name).ttl(TTL).build();
    let (alice, bob) = (client("alice")?, client("bob")?);
    let waiting = Options::wait_up_to(Duration::from_secs(30));

    println!("\n# Alice takes the lock on a majority of the servers, and writes through a fence.");
    let held = alice.acquire(LOCK, waiting).await?;
    let old_token = held.token();
    println!("alice: token {old_token}");
    let fenced = held.fence(&data).await?;
    fenced.write("stock", 100).await?;
    println!("alice: wrote 100");

    println!("\n# Kill one of the three servers, and press Enter.");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;

    println!("\n# More than the lock's TTL of {TTL:?} passes. The two other servers renew it.");
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;
    println!("alice: still holds the lock: {}", held.is_held());
    match bob.acquire(LOCK, Options::try_once()).await {
        Err(busy @ Error::Held { .. }) => println!("bob: {busy}"),
        other => return Err(format!("Bob expected a busy lock, and got {other:?}").into()),
    }

    println!("\n# Alice releases the lock. Bob gets it, with a higher token.");
    held.release().await;
    let held = bob.acquire(LOCK, waiting).await?;
    println!("bob: token {}", held.token());
    let fenced = held.fence(&data).await?;
    fenced.write("stock", 250).await?;
    println!("bob: wrote 250");

    println!("\n# A delayed write of Alice arrives, with her old token. The fence rejects it.");
    // The library sends nothing after a release, so this is the plain command.
    let mut late_write = redis::cmd("FENCE.WRITE");
    late_write.arg(format!("fence:{LOCK}")).arg(old_token).arg("stock").arg(101);
    match late_write.exec_async(&mut data_client.get_multiplexed_async_connection().await?).await {
        Err(rejection) => println!("alice: rejected: {rejection}"),
        Ok(()) => return Err("the fence accepted an old token".into()),
    }
    let stock: i64 = fenced.read("stock").await?;
    println!("bob: the stock is {stock}");
    held.release().await;
    Ok(())
}
