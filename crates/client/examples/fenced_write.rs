//! The lock is on some servers, the data on another: a fence there refuses the late write of a worker that lost the lock
//! without noticing.
//!
//! ```text
//! cargo run -p lockfence-client --example fenced_write -- redis://data.example redis://a.example [redis://b.example redis://c.example]
//! ```
use std::time::Duration;

use lockfence_client::{DataServer, Error, Lockfence, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut urls = std::env::args().skip(1);
    let data_url = urls.next().unwrap_or_else(|| "redis://127.0.0.1:6379".to_owned());
    let data = DataServer::from(&redis::Client::open(data_url)?);
    let nodes: Vec<String> = urls.collect();
    let locks = |name: &str| {
        let builder = nodes.iter().fold(Lockfence::builder(), |builder, url| builder.node(url));
        builder.ttl(Duration::from_secs(3)).name(name).build()
    };
    let waiting = Options::wait_up_to(Duration::from_secs(30));

    // Alice's lease expires while she is busy: here, because she does not renew it.
    let alice = locks("alice")?.acquire("acct:42", waiting.without_renewal()).await?;
    let by_alice = alice.fence(&data).await?;
    by_alice.write("balance", 100).await?;
    println!("alice wrote 100");

    // Bob gets the lock when her lease expires. `fence` announces his token on the server with the data.
    let bob = locks("bob")?.acquire("acct:42", waiting).await?;
    let by_bob = bob.fence(&data).await?;
    by_bob.write("balance", 250).await?;
    println!("bob wrote 250; his token is higher: {}", bob.token() > alice.token());

    // Alice does not know that she lost the lock. The server with the data rejects her write.
    match by_alice.write("balance", 101).await {
        Err(Error::Fenced(_)) => println!("alice is fenced; her write changed nothing"),
        other => println!("alice: {other:?}"),
    }
    // `call` runs any other data command.
    by_bob.call(redis::cmd("INCRBY").arg("balance").arg(50)).await?;
    // Read through the fence, too: after a failover, a plain GET can still read the old primary.
    let balance: i64 = by_bob.read("balance").await?;
    println!("balance {balance}");
    bob.release().await;
    Ok(())
}
