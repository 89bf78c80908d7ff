use lockfence_client::admin::{ClusterReport, Inspected, Listed, Report, SentinelReport};
use lockfence_client::{Error, Lockfence, Options, blocking};

/// `sentinel` watches one primary without replicas.
pub(crate) async fn inspection(sentinel: &str) {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let [Inspected { report: Ok(report), sentinels: Some(Ok(sentinels)), cluster, unconnected, .. }] =
        &answers[0].answer.as_ref().unwrap()[..]
    else {
        panic!("{answers:?}")
    };
    assert_eq!(report.mode(), Some("standalone"));
    let SentinelReport { lists, down, .. } = sentinels;
    assert!(down.is_empty() && lists.iter().all(|(_, replicas)| missing(replicas).is_empty()));
    let faults = |ClusterReport { replicas, down, .. }: &ClusterReport| missing(replicas).len() + down.len();
    assert_eq!(cluster.iter().flatten().map(faults).next(), None);
    let unconnected: &Vec<(String, Report)> = unconnected;
    assert!(unconnected.is_empty());
}

fn missing(replicas: &[Listed]) -> Vec<&String> {
    let missing = replicas.iter().filter(|replica| replica.is_down || replica.is_unreached);
    missing.map(|replica| &replica.address).collect()
}

/// Many threads write through one lock, and its drop releases it.
pub(crate) fn batch(url: &str) -> Result<(), Error> {
    let locks = blocking::Lockfence::new(Lockfence::builder().node(format!("{url}?ssl_cert_reqs=none")))?;
    let held = locks.acquire("batch", Options::wait_forever())?;
    let fenced = held.fence_here().unwrap();
    let increment = || fenced.call(redis::cmd("INCR").arg("count"));
    std::thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| increment().unwrap());
        }
    });
    assert_eq!(increment()?, redis::Value::Int(31));
    drop(held);
    locks.try_acquire("batch").map(drop)
}
