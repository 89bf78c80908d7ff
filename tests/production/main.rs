//! The module on servers as operators configure them, and with all that those servers offer.
//!
//! The production profile runs the module under load with many server features enabled at once: I/O threads, AOF
//! rewrites, a replica, lazy freeing, keyspace notifications, an ACL user, and active defragmentation if the build
//! supports it. The servers stay near `maxmemory`, and alternate between evicting keys and rejecting writes.
//!
//! 24 clients pipeline every module command in four forms: directly, in `MULTI`, in a script and in a function. They
//! also send stale tokens and forbidden keys in each form. The load runs on a single primary, with and without
//! `lockfence.replica-wait-ms`, and on a cluster. Valkey 9.0.3 and 9.1.0 run it without I/O threads, because the module
//! grants no lock there with them.
//!
//! The test fails on a crash, a second holder, a token that does not increase, a lost or stale write, or a partly
//! applied transaction. At the end, the primary, the replica and the AOF must have the same digest.
//!
//! The load runs for 5 s on each server, or 600 s with `LOCKFENCE_LENGTH=full`. With `--nocapture` it prints figures.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod coverage;
mod data_commands;
mod diagnostics;
mod form;
mod load;
mod profile;
mod worker;

use std::time::Duration;

use lockfence_testkit::{Cluster, Server, ServerKind, server_tests};

use load::Shard;

/// A lease that does not end while it is needed.
const LONG_MS: u64 = 600_000;
/// If a step takes longer, it hangs.
const PATIENCE: Duration = Duration::from_secs(120);

server_tests! {
    #[ignore = "long: make test-all"]
    fn a_primary_and_its_replica_under_load(kind: ServerKind) {
        let builder = profile::configure(kind, Server::builder(kind));
        let (primary, replica) = (builder.clone().start(), builder.start());
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        load::run(&[Shard { primary: &primary, replica: &replica }], |_| &primary);
    }

    #[ignore = "long: make test-all"]
    fn a_primary_that_waits_for_its_replica_under_load(kind: ServerKind) {
        let builder = profile::configure(kind, Server::builder(kind));
        let (primary, replica) = (builder.clone().start(), builder.start());
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        primary.config_set("lockfence.replica-wait-ms", "15000");
        load::run(&[Shard { primary: &primary, replica: &replica }], |_| &primary);
    }

    #[ignore = "long: make test-all"]
    fn a_cluster_under_load(kind: ServerKind) {
        let nodes = move |node| profile::configure(kind, node);
        let cluster = Cluster::builder(kind).primaries(2).replicas(1).nodes(nodes).start();
        let shards = [0, 1].map(|index| Shard { primary: cluster.node(index), replica: cluster.replicas_of(index)[0] });
        load::run(&shards, |key| cluster.owner(key));
    }
}
