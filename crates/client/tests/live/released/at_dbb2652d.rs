use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use lockfence_client::{
    Builder, ConfigError, DataServer, Error, Held, LockEvent, Lockfence, Options, blocking, redis,
};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const MINUTE: Duration = Duration::from_secs(60);

fn builder(url: &str) -> Builder {
    Lockfence::builder().node(url).ttl(MINUTE).node_timeout(MINUTE / 4).fence_timeout(MINUTE).name("web")
}

pub(crate) async fn bank(url: &str) -> Outcome {
    let locks = builder(url).build()?;
    let held: Held =
        locks.acquire("lock:a", Options::wait_up_to(MINUTE).ttl(MINUTE).without_renewal()).await?;
    let (fenced, token): (_, u64) = (held.fence_here().ok_or("not a quorum")?, held.token());
    let reply = fenced.call(redis::cmd("GET").arg("a")).await?;
    fenced.write("a", redis::from_redis_value::<Option<i64>>(reply)?.unwrap_or(0) + 30).await?;
    held.extend().await?;
    let failing = held.transaction().call(redis::cmd("INCR").arg("a")).call(redis::cmd("LPOP").arg("a"));
    assert!(matches!(failing.commit().await, Err(Error::Incomplete(_))));
    assert!(matches!(fenced.call(redis::cmd("LPOP").arg("a")).await, Err(Error::Refused(_))));
    held.release().await;

    let both = locks.acquire_all(["lock:a", "lock:b"], Options::wait_forever()).await?;
    assert!(matches!(fenced.write("a", 0).await, Err(Error::Fenced(_))));
    let debit = both.transaction().call(redis::cmd("DECRBY").arg("a").arg(10));
    let replies = debit.call(redis::cmd("INCRBY").arg("b").arg(10)).commit().await?;
    assert_eq!(replies, [redis::Value::Int(21), redis::Value::Int(10)]);
    both.release().await;
    assert!(locks.try_acquire("lock:a").await?.token() > token);
    assert!(locks.settled(MINUTE).await && locks.info("lock:a").await?.is_none());
    Ok(())
}

pub(crate) async fn jobs(url: &str) -> Outcome {
    let locks = builder(url).build()?;
    let detached: String = locks.acquire("job", Options::try_once()).await?.detach().await?;
    let held = locks.clone().resume(&detached).await?;
    let info = locks.info("job").await?.ok_or("it is held")?;
    assert_eq!((info.holder.to_string(), info.token), ("web".to_owned(), held.token()));
    assert!(matches!(locks.resume(&detached).await, Err(Error::Lost(_))));
    let waited = locks.acquire("job", Options::wait_up_to(Duration::from_millis(50))).await;
    assert!(matches!(waited, Err(Error::TimedOut { .. })));

    locks.acquire("nightly", Options::wait_forever().hold_at_least(MINUTE)).await?.release().await;
    assert!(matches!(locks.try_acquire("nightly").await, Err(Error::Held { .. })));
    let at_least = Options::wait_forever().hold_at_least(MINUTE);
    locks.acquire("skipped", at_least).await?.release_now().await;
    locks.acquire_all(["skipped:a", "skipped:b"], at_least).await?.release_now().await;
    for name in ["skipped", "skipped:a", "skipped:b"] {
        assert!(locks.info(name).await?.is_none());
    }
    for (name, options) in [("readers", Options::try_once().shared()), ("pool", Options::try_once().limit(2))]
    {
        let (first, second) = (locks.acquire(name, options).await?, locks.acquire(name, options).await?);
        assert!(first.is_held() && second.is_held());
    }
    Ok(())
}

pub(crate) async fn losses(url: &str) -> Outcome {
    let (tell, events) = mpsc::channel();
    let observer = move |event: &LockEvent| {
        let (name, error) = (event.names[0].escape_ascii(), event.error.as_ref().map(Error::to_string));
        assert!(event.duration < MINUTE);
        tell.send((format!("{name} {} {}", event.phase, event.outcome), error)).unwrap();
    };
    let locks = builder(url).observer(observer).build()?;
    let job = async |held: &Held| {
        locks.admin().break_lock(held.name()).await;
        std::future::pending::<()>().await;
    };
    assert!(matches!(locks.with_lock("deploy", Options::try_once(), job).await, Err(Error::Lost(_))));
    assert_eq!(events.try_recv()?, ("deploy wait granted".to_owned(), None));
    assert_eq!(events.try_recv()?.0, "deploy hold lost");

    let hung = locks.acquire("hung", Options::try_once().max_hold(Duration::from_millis(100))).await?;
    hung.lost().await;
    assert!(!hung.is_held());
    Ok(())
}

/// The server at `url` has no replica, and the default user does not have the password `wrong`.
pub(crate) async fn settings(url: &str) -> Outcome {
    let try_with = async |builder: Builder| builder.build()?.try_acquire("settings").await;
    let replicated = builder(url).ttl(MINUTE / 10).node_timeout(MINUTE / 40).min_replicas(1);
    assert!(matches!(try_with(replicated).await, Err(Error::NotDurable { .. } | Error::Indeterminate(_))));
    let stranger = builder(&url.replace("://", "://stranger:wrong@"));
    assert!(matches!(try_with(stranger).await, Err(Error::RefusedByNodes(_))));
    assert!(matches!(try_with(builder("redis+unix:///dev/null/none.sock")).await, Err(Error::NoQuorum(_))));

    let tls = || builder("rediss://localhost").fsync().tls_lenient().tls_name("db.example");
    tls().build()?;
    let missing: Result<_, ConfigError> = tls().tls_files(Some(Path::new("/dev/null/ca.pem")), None).build();
    assert!(missing.is_err() && tls().tls_authorities("none").tls_identity("no", "no").build().is_err());
    Ok(())
}

pub(crate) async fn stock(nodes: &[String], data_url: &str) -> Outcome {
    let locks = nodes.iter().fold(Lockfence::builder(), Builder::node).node_timeout(MINUTE / 10).build()?;
    let client = redis::Client::open(data_url)?;
    let data = DataServer::from(&client).fence_expiry(MINUTE);
    let first = locks.acquire("lock:stock", Options::wait_forever()).await?;
    assert_eq!(first.fence_here().is_none(), nodes.len() > 1);
    let stale = first.fence(&data).await?;
    stale.write("stock", 5).await?;
    first.release().await;

    let second = locks.acquire("lock:stock", Options::wait_forever()).await?;
    let fenced = second.fence(&client).await?;
    assert!(matches!(stale.write("stock", 0).await, Err(Error::Fenced(_))));
    assert_eq!(redis::from_redis_value::<u64>(fenced.call(redis::cmd("GET").arg("stock")).await?)?, 5);
    assert!(redis::cmd("EXISTS").arg("fence:lock:stock").query::<bool>(&mut client.get_connection()?)?);
    second.fence(&builder(data_url).build()?).await?.write("stock", 6).await?;
    second.release().await;
    Ok(())
}

pub(crate) fn without_async(url: &str) -> Result<(), Error> {
    let locks = blocking::Lockfence::new(builder(url))?;
    assert!(locks.with_lock("lock:export", Options::wait_forever(), |held| held.is_held())?);
    Ok(())
}
