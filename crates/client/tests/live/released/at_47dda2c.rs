use std::time::Duration;

use lockfence_client::quorum::{NodeId, Settings, order};
use lockfence_client::{
    Builder, DataServer, Error, Group, LockInfo, Lockfence, Lost, Options, Released, Stats, Transaction,
    blocking,
};
use redis::Value;

const MINUTE: Duration = Duration::from_secs(60);

fn builder(url: &str) -> Builder {
    Lockfence::builder()
        .node(url)
        .ttl(MINUTE)
        .node_timeout(MINUTE / 4)
        .fallback_password("unused")
        .name("web")
}

fn transfer(transaction: Transaction) -> Transaction {
    transaction.call(redis::cmd("DECRBY").arg("a").arg(30)).call(redis::cmd("INCRBY").arg("b").arg(30))
}

pub(crate) async fn bank(url: &str, url_without_module: &str) -> Result<(), Error> {
    let locks = builder(url).build()?;
    let both: Group = locks.acquire_all(["lock:b", "lock:a"], Options::wait_up_to(MINUTE)).await?;
    assert_eq!(transfer(both.transaction()).commit().await?, [Value::Int(-30), Value::Int(30)]);
    let data = DataServer::from(&redis::Client::open(url_without_module).unwrap()).fence_expiry(MINUTE);
    let fenced = both.fence(&data).await?;
    fenced.write("b", "text").await?;
    match transfer(fenced.transaction()).commit().await {
        Err(Error::Incomplete(why)) => {
            assert!(why.starts_with("ERR value is not an integer"), "{why}");
            assert!(why.ends_with("(command 2 of the transaction; those before it have run)"), "{why}");
        }
        other => panic!("{other:?}"),
    }
    both.extend().await?;
    assert!(both.is_held() && both.remaining() <= MINUTE && both.locks().len() == 2);
    assert_eq!(both.release().await, Released::Ended);
    let Stats { asked, granted, refused, lost } = locks.stats();
    assert_eq!((asked, granted, refused, lost), (2, 2, 0, 0));
    Ok(())
}

pub(crate) async fn jobs(url: &str) -> Result<(), Error> {
    let locks = builder(url).build()?;
    let detached: String =
        locks.acquire("job", Options::try_once().hold_at_least(MINUTE)).await?.detach().await?;
    let held = builder(url).build()?.resume(&detached).await?;
    let LockInfo { holder, token, .. } = locks.info("job").await?.unwrap();
    assert_eq!((holder.to_string(), token), ("web".to_owned(), held.token()));
    assert_eq!(held.release_now().await, Released::Ended);
    let held = locks.acquire("job", Options::try_once().max_hold(MINUTE / 6_000)).await?;
    assert_eq!(held.lost().await, Lost::HeldTooLong);
    assert!(locks.admin().within(MINUTE).log(1).await[0].answer.is_ok());
    Ok(())
}

pub(crate) fn without_async(url: &str) -> Result<(), Error> {
    let locks = blocking::Lockfence::new(builder(url))?;
    let group = locks.acquire_all(["x", "y"], Options::try_once())?;
    assert_eq!(group.transaction().call(redis::cmd("INCR").arg("n")).commit()?, [Value::Int(1)]);
    assert_eq!(group.release(), Released::Ended);
    Ok(())
}

pub(crate) fn settings() {
    assert_eq!((Settings::new(3, 1_000).majority(), order(b"lock", &["a"])), (2, vec![NodeId(0)]));
    let tls = builder("rediss://localhost").tls_lenient().tls_name("db.example");
    assert!(tls.build().is_ok() && redis::Client::open("rediss://localhost").is_ok());
}
