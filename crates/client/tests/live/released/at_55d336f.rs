use lockfence_client::Lockfence;
use lockfence_client::admin::{Inspected, SentinelDetails};

/// `sentinel` is the only one, and watches one primary.
pub(crate) async fn details(sentinel: &str, is_valkey: bool) {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let [Inspected { sentinels: Some(Ok(report)), .. }] = &answers[0].answer.as_ref().unwrap()[..] else {
        panic!("{answers:?}")
    };
    let (address, SentinelDetails { down_after_ms, valkey_version, .. }) = &report.details[0];
    assert!(sentinel.contains(address));
    assert!(*down_after_ms > Some(0_i64));
    assert_eq!(valkey_version.as_ref().unwrap().is_some(), is_valkey);
}
