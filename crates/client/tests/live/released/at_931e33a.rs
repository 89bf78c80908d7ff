use lockfence_client::Lockfence;
use lockfence_client::admin::{Inspected, Report, SentinelReport};

/// `sentinel` watches one primary without replicas.
pub(crate) async fn inspection(sentinel: &str) {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let [Inspected { replica_of: None, report, sentinels: Some(sentinels), .. }] =
        &answers[0].answer.as_ref().unwrap()[..]
    else {
        panic!("{answers:?}")
    };
    let SentinelReport { addresses, replicas, .. } = sentinels.as_ref().unwrap();
    assert_eq!((addresses.len(), *replicas), (1, 0));
    let Report { renamed, has_sentinel, .. } = report.as_ref().unwrap();
    assert_eq!(renamed, &Ok(Vec::<String>::new()));
    let _: &Result<bool, _> = has_sentinel;
}
