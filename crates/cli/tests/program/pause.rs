//! What `run` says while `lockfence.replica-wait-ms` stops locks.

use crate::common::*;
use crate::doctor::sound;
use crate::doctor_failover::{replica_of, turn_on, wait_state};

#[test]
fn each_message_names_the_missing_replica() {
    let primary = sound().start();
    let replica = replica_of(&primary, sound());
    turn_on(&primary, &[&replica], "600000");
    let cause = format!("NOREPLICAS replica 127.0.0.1:{}", replica.port());
    replica.pause();
    // The first request arrives before the pause, so its error may be UNCONFIRMED, which names no replica.
    end(&mut run_sh([&primary], "--no-wait --node-timeout 7s", "echo ran")).code(119);
    wait_state(&primary, "replica_wait_state:paused");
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
