//! Clusters, failovers, restarts and slow networks.

use std::time::Duration;

use lockfence_testkit::{Cluster, Direction, Proxy, Sentinel, Server, ServerKind, cmd, wait_until};
use nix::sys::signal::Signal;

use crate::common::*;
use crate::doctor::finds;

#[test]
#[ignore = "long: make test-all"]
fn the_address_of_one_server_leads_to_its_whole_cluster() {
    let cluster = Cluster::start(ServerKind::System);
    let through_one = |args: &str| end(lockfence([cluster.node(0)]).args(args.split(' '))).code(0).clone();
    let locks = ["b", "c", "a"];
    assert_eq!(locks.map(|lock| cluster.owner_index(lock)), [0, 1, 2]);
    for lock in locks {
        through_one(&format!("run -l {lock} --hold-at-least 1h true"));
    }
    assert_eq!(through_one("ls").out.matches(" held ").count(), 3);
    for lock in locks {
        through_one(&format!("break --yes {lock}"));
    }
    assert_eq!(through_one("log").out.matches(" broken ").count(), 3);
    through_one("doctor").prints("3 servers, no findings");
    for args in ["ls", "run -l a true"] {
        end(lockfence(cluster.nodes()).args(args.split(' '))).code(125).says("redis+cluster://");
    }
    let listed = [("duplicate", cluster.node(1).port()), ("duplicate", cluster.node(2).port())];
    let report = finds(lockfence(cluster.nodes()), &listed);
    assert_eq!(report["servers"].as_array().unwrap().len(), 3, "{report:#}");
    assert!(report["findings"][0]["remedy"].as_str().unwrap().contains("redis+cluster://"), "{report:#}");
    // Without the list of servers, `ls` would show a part as if it were all.
    cmd!(cluster.node(0).connect(), "ACL", "SETUSER", "default", "-cluster|slots").ok();
    end(lockfence([cluster.node(0)]).arg("ls")).code(125).says("cluster|slots");
}

#[test]
#[ignore = "long: make test-all"]
fn a_holder_and_a_waiter_follow_a_failover() {
    let (primary, replica) = (server(), server());
    // With a second replica, the new primary does not pause for 15 s.
    let spare = Server::builder(ServerKind::System).arg("replica-priority", "0").start();
    for replica in [&replica, &spare] {
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
    }
    let sentinel = Sentinel::of(&primary).down_after_ms(2_000).start();
    sentinel.wait_known(2, 0);
    let url = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
    // Its finding is the quorum of 1.
    let doctor = end(at(&url).args(["doctor", "--json"])).code(1).json();
    assert_eq!(doctor["servers"][1], format!("127.0.0.1:{}", replica.port()));
    let holder = start(at(&url).args("run -l lock --ttl 10m sh -c".split(' ')).arg("echo ready; cat"));
    holder.line();
    let waiter = start(at(&url).args("run -l lock echo ran".split(' ')));
    wait_waiters(&primary, 1);
    replica.wait_in_sync(&primary);
    primary.pause();
    sentinel.wait_primary(&replica);
    wait_waiters(&replica, 1);
    holder.end().code(0);
    waiter.end().code(0).prints("ran");
    primary.resume();
}

#[test]
fn a_dead_primary_is_named_beside_its_sentinels() {
    let primary = Server::builder(ServerKind::System).may_die().start();
    let sentinel = Sentinel::of(&primary).down_after_ms(600_000).start();
    let url = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
    let cause = format!("127.0.0.1:{}: Connection refused", primary.port());
    primary.kill9();
    end(at(&url).arg("doctor")).prints(&cause);
    for command in ["ls", "log", "info lock", "watch --count 1", "run --no-wait -l lock true"] {
        end(at(&url).args(command.split(' '))).code(119).says(&cause);
    }
}

#[test]
fn a_wait_lasts_through_a_restart() {
    let server = Server::builder(ServerKind::System).default_lease_file().may_die().start();
    take(&server, "build7/secret");
    let run = start(&mut run_sh([&server], "--wait 10m", "echo ran"));
    wait_waiters(&server, 1);
    server.kill9();
    server.restart();
    run.end().code(0).prints("ran");
}

#[test]
fn held_at_a_majority_is_a_conflict_even_if_the_third_server_is_down() {
    let servers = three();
    servers[..2].iter().for_each(|server| take(server, "build7/secret"));
    servers[2].kill9();
    for options in ["-n", "--wait 200ms"] {
        end(&mut run_sh(&servers, options, "true")).code(117).says("build7");
    }
}

#[test]
fn a_wait_shorter_than_a_round_trip_still_gets_an_answer() {
    let server = server();
    let proxy = Proxy::to(&server);
    proxy.delay(Direction::ToClient, Duration::from_millis(50));
    let mut run = at(&proxy.url());
    end(run.args("run -l lock --wait 1ms --node-timeout 7s true".split(' '))).code(0);
    take(&server, "build7/secret");
    end(&mut run).code(117);
}

#[test]
fn a_release_is_sent_again_after_a_short_outage() {
    let server = server();
    let mut conn = server.connect();
    let script = format!("redis-cli -p {} config set min-replicas-to-write 1", server.port());
    let run = start(&mut run_sh([&server], "--ttl 1h", &script));
    let refusals = || {
        let stats = cmd!(conn, "INFO", "errorstats").text();
        stats.lines().find_map(|line| line.strip_prefix("errorstat_NOREPLICAS:count=")?.parse::<u32>().ok())
    };
    wait_until("a third attempt", LONG, refusals, |count| *count >= Some(3));
    cmd!(conn, "CONFIG", "SET", "min-replicas-to-write", 0).ok();
    assert_eq!(run.end().code(0).err, "");
    assert!(is_free(&server));
}

#[test]
#[ignore = "long: make test-all"]
fn a_program_that_stalled_does_not_blame_the_server() {
    let server = server();
    let run = start(&mut run_sh([&server], "--ttl 3s", "echo ready; exec sleep 600"));
    run.line();
    run.signal(Signal::SIGSTOP);
    wait_until("the lease to expire", LONG, || is_free(&server), |free| *free);
    run.signal(Signal::SIGCONT);
    run.end().code(118).says("the lease expired");
}
