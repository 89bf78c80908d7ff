use std::time::Duration;

use lockfence_client::{ConfigError, Error, Lockfence, Lost, Options, Released, Stats, blocking};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) async fn topologies(sentinel: &str, cluster: &str) -> Result<(), Error> {
    for builder in
        [Lockfence::builder().sentinel("main", [sentinel]), Lockfence::builder().cluster([cluster])]
    {
        let held = builder.node_timeout(ms(7_000)).build()?.acquire("lock", Options::wait_forever()).await?;
        assert_eq!(held.release().await, Released::Ended);
    }
    Ok(())
}

pub(crate) async fn limits(url: &str) -> Result<(), Error> {
    let builder = Lockfence::builder().node(url).name("worker").node_timeout(ms(7_000));
    let locks = builder.wait_slice(ms(100)).ack_timeout(ms(50)).build()?;
    let hung = locks.acquire("job", Options::try_once().max_hold(ms(300))).await?;
    let next = locks.acquire("job", Options::wait_forever()).await?;
    match hung.lost().await {
        Lost::HeldTooLong => assert!(!hung.is_held() && next.is_held()),
        Lost::Taken { by } => panic!("{by}"),
        other => panic!("{other}"),
    }
    let Err(Error::Held { by: Some(by), .. }) = locks.try_acquire("job").await else { panic!("it is held") };
    assert_eq!(by.beginning(), &by.bytes()[.."worker/".len() + 8]);
    assert_eq!(locks.stats(), Stats { asked: 3, granted: 2, refused: 1, lost: 1 });

    let (impatient, began) = (impatient(url)?, std::time::Instant::now());
    assert!(matches!(impatient.try_acquire("durable").await, Err(Error::NotDurable { wanted: 1, .. })));
    assert!(began.elapsed() < ms(5_000));
    assert!(locks.acquire("pool", Options::try_once().limit(10_000)).await?.is_held());
    Ok(())
}

fn impatient(url: &str) -> Result<Lockfence, ConfigError> {
    Lockfence::builder().node(url).node_timeout(ms(7_000)).min_replicas(1).ack_timeout(ms(20)).build()
}

pub(crate) fn without_async(url: &str) -> Result<(), Error> {
    let locks = blocking::Lockfence::new(Lockfence::builder().node(url))?;
    assert!(locks.with_lock("nightly", Options::wait_forever(), blocking::Held::token)? > 0);
    assert!(locks.with_lock("nightly", Options::wait_forever(), blocking::Held::is_held)?);
    assert_eq!(locks.stats().granted, 2);
    Ok(())
}

pub(crate) fn bad_settings(url: &str) {
    let builder = || Lockfence::builder().node(url);
    let setting = |error| match error {
        ConfigError::BadTtl(_) | ConfigError::BadMaxHold(_) => "lease",
        ConfigError::BadNodeTimeout { .. } | ConfigError::BadFenceTimeout(_) => "timeout",
        ConfigError::BadAckTimeout { .. } => "acknowledgement",
        ConfigError::BadWaitSlice(_) => "slice",
        _ => "other",
    };
    assert!(builder().ttl(ms(10)).build().is_ok());
    assert_eq!(setting(builder().wait_slice(ms(99)).build().unwrap_err()), "slice");
    assert_eq!(setting(builder().ack_timeout(ms(5_001)).build().unwrap_err()), "acknowledgement");
}
