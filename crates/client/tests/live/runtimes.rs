//! One client on several runtimes, such as a `static` in tests, or a runtime for each call or thread.

use futures_util::FutureExt as _;
use lockfence_client::{Lockfence, Options, Released};
use lockfence_testkit::{Sentinel, Server, ServerKind, cmd};
use tokio::runtime::{Builder, Runtime};

use crate::{LONG, client, client_of, get};

/// It runs its tasks only inside `block_on`.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Uses each kind of connection: the shared one, a waiter's, and that for data.
async fn count_twice(locks: &Lockfence) {
    for options in [Options::try_once(), Options::wait_up_to(LONG)] {
        let held = get(locks, options).await;
        held.transaction().call(redis::cmd("INCR").arg("count")).commit().await.unwrap();
        assert_eq!(held.release().await, Released::Ended);
    }
}

#[test]
fn a_client_outlives_its_runtimes() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    for _ in 0..10 {
        runtime().block_on(count_twice(&locks));
    }
    assert_eq!(cmd!(servers[0].connect(), "GET", "count").text(), "20");
}

#[test]
fn a_runtime_at_rest_does_not_stop_another_and_keeps_its_connections() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, runtimes) = (client(&servers), [runtime(), runtime()]);
    let turns = 20;
    for runtime in runtimes.iter().cycle().take(turns) {
        runtime.block_on(count_twice(&locks));
    }
    let opened: usize = servers[0].info("stats")["total_connections_received"].parse().unwrap();
    assert!(opened < turns, "{opened} connections");
}

#[test]
fn a_sentinel_is_asked_again_if_its_question_is_on_a_runtime_at_rest() {
    let server = Server::start(ServerKind::System);
    let sentinel = Sentinel::watch(&server);
    let url = format!("redis+sentinel://127.0.0.1:{}/main", sentinel.server().port());
    let (locks, at_rest) = (client_of([url.as_str()]).build().unwrap(), runtime());
    sentinel.server().pause();
    at_rest.block_on(async { assert!(locks.info("lock").now_or_never().is_none()) });
    sentinel.server().resume();
    runtime().block_on(async {
        assert_eq!(get(&locks, Options::wait_up_to(LONG)).await.release().await, Released::Ended);
    });
}
