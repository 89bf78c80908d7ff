//! What `run` says while `lockfence.replica-wait-ms` stops locks, and what ends a false pause.

use lockfence_testkit::{Cluster, Server, ServerBuilder, ServerKind, cmd, wait_until};

use crate::common::*;
use crate::doctor::sound;
use crate::doctor_failover::{replica_of, turn_on};
use crate::pages::in_repository;
use crate::patient::{assert_filled, fill, send};

#[test]
fn each_message_names_the_missing_replica() {
    let primary = sound().start();
    let replica = replica_of(&primary, sound());
    turn_on(&primary, &[&replica], "600000");
    let cause = format!("NOREPLICAS replica 127.0.0.1:{}", replica.port());
    replica.pause();
    // The first request arrives before the pause, and loses its connection.
    for options in ["--no-wait", "--no-wait -q -E 0", "--wait 200ms"] {
        let ended = end(&mut run_sh([&primary], &format!("{options} --node-timeout 7s"), "echo ran"));
        ended.code(119).says("refuse for now").says(&cause);
    }
    let run = start(&mut run_sh([&primary], "", "echo ran"));
    assert!(run.message().contains("is not available yet"));
    assert!(run.message().contains(&cause));
    replica.resume();
    run.end().code(0).prints("ran");
}

/// Follows the row in docs/server-faults.md.
#[test]
#[ignore = "long: make test-all"]
fn a_failover_and_a_restart_end_the_pause_after_a_script_with_two_slots() {
    let durable = |node: ServerBuilder| node.arg("appendonly", "yes").arg("repl-diskless-sync", "no");
    let cluster = Cluster::builder(ServerKind::Valkey91).replicas(1).nodes(durable).start();
    let (first, second) = (cluster.node(0), cluster.node(3));
    fill(first);
    turn_on(first, &[second], "30000");
    send(first, "CONFIG REWRITE");
    let fail_over = |replica: &Server| {
        let mut script = with_usual_signals(in_repository("packaging/lockfence-maintain").to_str().unwrap());
        end(script.args(["failover", &format!("127.0.0.1:{}", replica.port())])).code(0);
        end(lockfence([replica]).args(["run", "-l", "{b}job", "--wait", "50s", "true"])).code(0);
        assert_filled(replica);
    };

    let reply = cmd!(first.connect(), "EVAL", "return redis.call('MGET', KEYS[1], 'other')", 1, "{b}data");
    assert!(reply.err().contains("non local key"), "{reply:?}");
    let acquire = || first.connect().try_cmd(["LOCK.ACQUIRE", "{b}other", "bob", "1000"], LONG);
    wait_until("the pause", LONG, acquire, |reply| format!("{reply:?}").contains("NOREPLICAS"));
    fail_over(second);
    first.restart();
    first.wait_in_sync(second);
    fail_over(first);
}
