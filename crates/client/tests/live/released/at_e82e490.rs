use lockfence_client::admin::{ExcessRights, NoAnswer};
use lockfence_client::{Lockfence, redis};

/// Each user who may run commands of a category that it lacks.
pub(crate) async fn excess_rights(server: &str) -> Vec<(Vec<u8>, &'static str, Vec<&'static str>)> {
    redis::Client::open(server).unwrap();
    let mut answers = Lockfence::builder().node(server).build().unwrap().admin().inspect_fully().await;
    let inspected = answers.remove(0).answer.unwrap().remove(0);
    assert!(!inspected.in_empty_shard);
    let found: Option<Result<Vec<ExcessRights>, NoAnswer>> = inspected.report.unwrap().excess_rights;
    found.into_iter().flat_map(Result::unwrap).map(|each| (each.user, each.category, each.commands)).collect()
}
