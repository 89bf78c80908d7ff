//! The quorum program of crates/client/README.md, with its addresses in variables. A test compares the two.

use lockfence_client::{DataServer, Lockfence, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = Lockfence::builder()
        .node(std::env::var("AT_7380")?)
        .node(std::env::var("AT_7381")?)
        .node(std::env::var("AT_7382")?)
        .build()?;
    let data = DataServer::from(&redis::Client::open(std::env::var("AT_7379")?)?); // reuse it for all locks
    let held = locks.acquire("lock:stock", Options::wait_forever()).await?;
    let fenced = held.fence(&data).await?;
    let stock = fenced.read::<Option<i64>>("stock").await?.unwrap_or(0) + 5;
    fenced.write("stock", stock).await?;
    println!("stock: {stock}");
    held.release().await;
    Ok(())
}
