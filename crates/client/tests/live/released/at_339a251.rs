use lockfence_client::Lockfence;
use lockfence_client::admin::{ClusterReport, Inspected, SentinelReport};

/// `sentinel` is the only one, and watches one primary.
pub(crate) async fn inspection(sentinel: &str) {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let [Inspected { sentinels: Some(Ok(SentinelReport { quorums, .. })), cluster, .. }] =
        &answers[0].answer.as_ref().unwrap()[..]
    else {
        panic!("{answers:?}")
    };
    assert!(matches!(&quorums[..], [(address, Ok(1_u32))] if sentinel.contains(address)), "{quorums:?}");
    let voters: usize = cluster.iter().flatten().map(|ClusterReport { voters, .. }| voters).sum();
    assert_eq!(voters, 0);
}
