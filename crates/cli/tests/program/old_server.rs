//! Redis 6 does not start with the module, so no message may advise loading it without naming the version.

use std::fs;

use lockfence_testkit::{Sentinel, Server, ServerKind, cmd};

use crate::common::*;
use crate::doctor::{finds, sound};
use crate::doctor_failover::{WAIT, replica_of, through};
use crate::patient::{advises, send};
use crate::relay;

const UPGRADE: &str = "upgrade the server to Redis 7.0.5 or later";

fn redis_6() -> Server {
    Server::builder(ServerKind::Redis62).without_module().start()
}

#[test]
#[ignore = "long: make test-all"]
fn doctor_asks_for_an_upgrade_and_nothing_else() {
    let old = redis_6();
    send(&old, "SET data kept");
    let sentinel = Sentinel::of(&old).down_after_ms(600_000).start();
    for command in [lockfence([&old]), through(&sentinel)] {
        let report = finds(command, &[("module", old.port())]);
        assert!(report["findings"][0]["message"].as_str().unwrap().contains("is too old"), "{report:#}");
        assert_eq!(report.to_string().matches("remedy").count(), 1, "{report:#}");
    }
    advises(&sentinel.server().url(), "findings", "name the sentinels");
    advises(&old.url(), "findings", UPGRADE);

    let new = server();
    old.shutdown_saving();
    new.shutdown_clean();
    fs::copy(old.dir().join("dump.rdb"), new.dir().join("dump.rdb")).unwrap();
    new.restart();
    finds(lockfence([&new]), &[]);
    assert_eq!(cmd!(new.connect(), "GET", "data").text(), "kept");
}

#[test]
#[ignore = "long: make test-all"]
fn doctor_blames_no_permission_halfway_through_an_upgrade() {
    let old = redis_6();
    let upgraded = replica_of(&old, sound());
    upgraded.config_set(WAIT, "15000");
    let ended = end(lockfence([&old]).args(["doctor", "--node-timeout", "1m"]));
    ended.code(1).prints(UPGRADE);
    assert!(!ended.out.contains("allow +"), "{}", ended.out);
}

#[test]
#[ignore = "long: make test-all"]
fn advice_that_does_not_know_the_version_names_the_oldest_one() {
    let old = redis_6();
    send(&old, "ACL SETUSER default -info");
    advises(&old.url(), "findings", "Redis 7.0.5 or later");
    for args in ["ls", "info lock", "log", "run -l lock true"] {
        let ended = end(lockfence([&old]).args(args.split(' ')));
        ended.code(125).says("Redis 7.0.5 or later");
        assert_eq!(ended.err.matches("load the lockfence module").count(), 1, "{}", ended.err);
    }
    let as_sentinel = format!("redis+sentinel://127.0.0.1:{}/main", old.port());
    advises(&as_sentinel, "findings", "this server is not a sentinel");
}

#[test]
fn doctor_asks_for_an_upgrade_of_redis_7_0_4() {
    let server = Server::builder(ServerKind::System).without_module().start();
    let port = relay::to(&server, |_, reply| {
        let Some((before, rest)) = reply.split_once("redis_version:") else { return Some(reply.to_owned()) };
        let (version, after) = rest.split_once('\r')?;
        // Leading zeros keep the length of the reply.
        Some(format!("{before}redis_version:7.0.{:0>width$}\r{after}", 4, width = version.len() - 4))
    });
    advises(&format!("redis://127.0.0.1:{port}"), "findings", UPGRADE);
}
