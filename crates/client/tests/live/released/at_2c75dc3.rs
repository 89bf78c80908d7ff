use std::time::Duration;

use lockfence_client::admin::Mode;
use lockfence_client::{
    Builder, ConfigError, DataServer, Error, Fenced, Held, Lockfence, Lost, NodeError, Options, Owner,
    Released, blocking,
};

const MINUTE: Duration = Duration::from_secs(60);

fn builder(url: &str) -> Builder {
    Lockfence::builder().node(url).ttl(MINUTE).node_timeout(MINUTE / 4).fence_timeout(MINUTE).name("worker")
}

pub(crate) async fn worker(url: &str) -> Result<(), Error> {
    let (locks, data) = (builder(url).build()?, redis::Client::open(url).unwrap());
    let held: Held = locks.acquire("lock", Options::wait_up_to(MINUTE).ttl(MINUTE).without_renewal()).await?;
    let here: Fenced = held.fence_here().unwrap();
    here.write("n", 1).await?;
    held.fence(&data).await?.check().await?;
    let there = held.fence_at(DataServer::from(&locks), "fence").await?;
    assert_eq!(there.call(redis::cmd("INCR").arg("n")).await?, redis::Value::Int(2));

    let seen = locks.admin().within(MINUTE).look("lock", 1).await;
    let state = seen[0].answer.clone().unwrap().unwrap();
    assert_eq!(
        (state.mode, Owner::name(&state.holder_list[0].owner)),
        (Some(Mode::Exclusive), Some(&b"worker"[..]))
    );
    assert_eq!(locks.admin().break_seen("lock", &seen).await[0].answer, Ok(1));
    let lost = held.lost().await;
    assert!(matches!((&lost, lost.nodes()), (Lost::Broken(_), [NodeError { node: _, cause: _ }])));
    assert!(matches!(here.check().await, Err(Error::Fenced(_))));
    match held.release().await {
        Released::NotHeld => {}
        Released::Ended | Released::Unconfirmed => panic!("it was broken"),
    }

    for options in [Options::wait_forever().shared(), Options::try_once().limit(2)] {
        assert!(locks.with_lock("many", options, async |held| held.is_held()).await?);
    }
    assert!(matches!(builder(url).fsync().ttl(Duration::ZERO).build(), Err(ConfigError::BadTime { .. })));
    assert!(locks.settled(MINUTE).await);
    Ok(())
}

pub(crate) fn without_async(url: &str) -> Result<(), Error> {
    let locks = blocking::Lockfence::new(builder(url))?;
    let held = locks.try_acquire("nightly")?;
    let shared_view: &Held = &held;
    assert_eq!((shared_view.name(), held.wait_lost(Duration::ZERO)), (&b"nightly"[..], None));
    held.fence(&locks)?.write("done", 1)?;
    assert_eq!(held.release(), Released::Ended);
    Ok(())
}
