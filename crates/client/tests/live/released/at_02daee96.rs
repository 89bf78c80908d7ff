use lockfence_client::Lockfence;

/// `sentinel` watches one primary.
pub(crate) async fn master_name(sentinel: &str) -> String {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let report = answers[0].answer.as_ref().unwrap()[0].sentinels.as_ref().unwrap().as_ref().unwrap();
    report.master_name.clone()
}
