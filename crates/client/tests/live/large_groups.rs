//! The cost of a group grows with its size, and no faster.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use lockfence_client::{Lockfence, Options};
use lockfence_testkit::{Server, ServerKind, server_tests};
use rustix::time::{ClockId, clock_gettime};

use crate::{LONG, client_of, run};

/// The processor time of this future's own polls. Neither other tasks nor other processes count.
async fn processor_time(work: impl Future<Output = ()>) -> Duration {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let (mut work, mut spent) = (pin!(work), Duration::ZERO);
    poll_fn(|cx| {
        let before = now();
        let progress = work.as_mut().poll(cx);
        spent += now().saturating_sub(before);
        progress
    })
    .await;
    spent
}

async fn cost_of_each(locks: &Lockfence, size: u32) -> Duration {
    let work = async {
        let names = (0..size).map(|number| format!("{size}:{number}"));
        let group = locks.acquire_all(names, Options::wait_forever()).await.unwrap();
        assert!(group.lost().now_or_never().is_none());
        group.release().await;
    };
    processor_time(work).await / size
}

server_tests! {
    fn a_lock_costs_about_the_same_in_a_large_group(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client_of([server.url().as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
        run(async {
            let (small, large) = (cost_of_each(&locks, 50).await, cost_of_each(&locks, 1000).await);
            assert!(large < 4 * small, "{large:?} for each lock, but {small:?} in a small group");
        });
    }
}
