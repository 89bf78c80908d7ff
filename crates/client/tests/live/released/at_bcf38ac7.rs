use std::sync::mpsc;
use std::time::Duration;

use lockfence_client::admin::{ClusterReport, Listed, SentinelDetails};
use lockfence_client::{Error, LockEvent, LockOutcome, LockPhase, Lockfence, Options};

pub(crate) async fn observer(server: &str) {
    let (tell, events) = mpsc::channel();
    let observer = move |event: &LockEvent| tell.send(event.clone()).unwrap();
    let locks = Lockfence::builder().node(server).observer(observer).build().unwrap();
    let held = locks.acquire("job", Options::wait_forever()).await.unwrap();
    locks.try_acquire("job").await.unwrap_err();
    held.release().await;
    for expected in [
        (LockPhase::Wait, LockOutcome::Granted),
        (LockPhase::Wait, LockOutcome::Held),
        (LockPhase::Hold, LockOutcome::Released),
    ] {
        let LockEvent { phase, names, duration, outcome, error, .. } = events.try_recv().unwrap();
        let (names, _, error): (Vec<Vec<u8>>, Duration, Option<Error>) = (names, duration, error);
        assert_eq!((phase, outcome), expected);
        assert_eq!(names, [b"job"]);
        assert!(error.is_none());
    }
    let others = [LockOutcome::Failed, LockOutcome::Cancelled, LockOutcome::Lost, LockOutcome::Detached];
    assert_eq!(others.map(LockOutcome::as_str), ["failed", "cancelled", "lost", "detached"]);
    assert_eq!(format!("{} {} {}", LockPhase::Wait.as_str(), LockPhase::Hold, others[2]), "wait hold lost");
}

/// `sentinel` watches one primary.
pub(crate) async fn peers(sentinel: &str) -> Vec<Listed> {
    let locks = Lockfence::builder().node(sentinel).build().unwrap();
    let answers = locks.admin().inspect().await;
    let report = answers[0].answer.as_ref().unwrap()[0].sentinels.as_ref().unwrap().as_ref().unwrap();
    let (_, SentinelDetails { peers, .. }) = &report.details[0];
    peers.clone()
}

/// The number of voters that one of the primaries reaches, and a hash tag for its slots.
pub(crate) async fn voters_and_hash_tag(cluster: &str) -> (usize, Option<String>) {
    let locks = Lockfence::builder().node(cluster).build().unwrap();
    let answers = locks.admin().inspect().await;
    let report = answers[0].answer.as_ref().unwrap()[0].cluster.as_ref().unwrap();
    let ClusterReport { reachable_voters, hash_tag, .. } = report.as_ref().unwrap();
    (*reachable_voters, hash_tag.clone())
}
