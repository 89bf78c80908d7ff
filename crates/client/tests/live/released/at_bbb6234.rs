use lockfence_client::Lockfence;
use lockfence_client::admin::NoAnswer;

/// The users' rules, if the server's report has them.
pub(crate) async fn users(server: &str) -> Vec<Vec<u8>> {
    let builder = Lockfence::builder().node(server);
    #[cfg(feature = "tls")]
    let builder = builder.tls_files(None, None);
    let mut answers = builder.build().unwrap().admin().inspect().await;
    let report = answers.remove(0).answer.unwrap().remove(0).report.unwrap();
    let users: Option<Result<Vec<Vec<u8>>, NoAnswer>> = report.users;
    users.map(Result::unwrap).unwrap_or_default()
}
