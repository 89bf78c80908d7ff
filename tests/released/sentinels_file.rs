//! Starts a server beside the file of sentinels that a release wrote as a primary with two sentinels and one replica.

use lockfence_testkit::{
    Reply, Sentinel, Server, ServerKind, cmd, previous_release, server_tests, wait_until,
};

use crate::fixtures::text;
use crate::{LONG_MS, PATIENCE};

/// One release for each version of the file.
fn releases() -> [&'static str; 1] {
    [previous_release()]
}

server_tests! {
    fn the_server_grants_nothing_until_its_sentinels_and_its_replica_return(kind: ServerKind) {
        for release in releases() {
            let primary = start_paused(release, kind);
            let replica = Server::start(kind);
            replica.replicate_from(&primary);
            let _sentinels = [(); 2].map(|()| sentinel_of(&primary));
            wait_for_grant(&primary);
        }
    }

    /// A file that cannot be read stands for three sentinels and two replicas, and then one sentinel would never do.
    #[ignore = "long: make test-all"]
    fn half_of_the_recorded_sentinels_end_the_pause(kind: ServerKind) {
        for release in releases() {
            let primary = start_paused(release, kind);
            let _sentinel = sentinel_of(&primary);
            wait_for_grant(&primary);
        }
    }
}

fn start_paused(release: &str, kind: ServerKind) -> Server {
    let file = text(release, "stored/primary.lockfence-sentinels");
    let server = Server::builder(kind).file("port-{port}.lockfence-sentinels", file.into()).start();
    acquire(&server).assert_err_prefix("NOREPLICAS ");
    server
}

/// It begins no failover while a test runs.
fn sentinel_of(primary: &Server) -> Sentinel {
    Sentinel::of(primary).quorum(2).down_after_ms(LONG_MS).start()
}

fn acquire(server: &Server) -> Reply {
    cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "me", LONG_MS)
}

fn wait_for_grant(server: &Server) {
    wait_until("a grant", PATIENCE, || acquire(server), |reply| !reply.is_err()).token();
}
