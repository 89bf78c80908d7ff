use lockfence_client::Lockfence;

/// `sentinel` is the only one, and watches one primary.
pub(crate) async fn failover_timeout(sentinel: &str) -> Option<i64> {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let report = answers[0].answer.as_ref().unwrap()[0].sentinels.as_ref().unwrap().as_ref().unwrap();
    report.details[0].1.failover_timeout_ms
}
