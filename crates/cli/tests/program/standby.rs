//! What a `run` that waits for a held lock says about its servers.

use lockfence_testkit::{Proxy, Server, ServerKind, cmd, wait_until};
use nix::sys::signal::Signal;

use crate::common::*;

const HELD: &str = "lockfence: lock \"lock\" is held by build7: waiting";
const GONE: &str = "lockfence: lock \"lock\" cannot be reached: too few servers answered:";
const BACK: &str = "lockfence: lock \"lock\" can be reached again: the servers are back";

#[test]
fn an_outage_and_its_end_are_each_said_once_unless_quiet() {
    let server = Server::builder(ServerKind::System).default_lease_file().may_die().start();
    take(&server, "build7/secret");
    let [quiet, run] = ["--quiet", ""].map(|options| start(&mut run_sh([&server], options, "echo ran")));
    wait_waiters(&server, 2);
    assert_eq!(run.message(), HELD);
    server.kill9();
    assert_eq!(run.message(), GONE);
    assert!(run.message().contains(&format!("127.0.0.1:{}", server.port())));
    server.restart();
    assert_eq!(run.end().code(0).prints("ran").err, format!("{BACK}\n"));
    assert_eq!(quiet.end().code(0).prints("ran").err, "");
}

#[test]
#[ignore = "long: make test-all"]
fn a_quorum_is_gone_without_a_majority_and_back_with_one() {
    let servers = three();
    servers.iter().for_each(|server| take(server, "build7/secret"));
    servers[0].kill9();
    let run = start(&mut run_sh(&servers, "", "echo ran"));
    assert_eq!(run.message(), HELD);
    for hanging in &servers[1..] {
        hanging.pause();
        assert_eq!(run.message(), GONE);
        for server in [&servers[0], hanging] {
            assert!(run.message().contains(&format!("127.0.0.1:{}", server.port())));
        }
        hanging.resume();
        assert_eq!(run.message(), BACK);
    }
    run.signal(Signal::SIGTERM);
    assert_eq!(run.end().code(143).err, "");
}

#[test]
#[ignore = "long: make test-all"]
fn an_outage_at_the_start_is_not_said_again() {
    let server = server();
    let proxy = Proxy::to(&server);
    take(&server, "build7/secret");
    proxy.refuse();
    let run = start(at(&proxy.url()).args("run -l lock echo ran".split(' ')));
    assert!(run.message().contains("is not available yet"));
    std::thread::sleep(std::time::Duration::from_secs(4));
    proxy.pass();
    wait_waiters(&server, 1);
    cmd!(server.connect(), "LOCK.RELEASE", "lock", "build7/secret").no_err();
    let ended = run.end();
    assert!(!ended.code(0).says(BACK).err.contains("cannot be reached"), "{ended:?}");
}

#[test]
fn a_short_outage_at_the_start_ends_while_the_lock_is_still_held() {
    let server = server();
    let proxy = Proxy::to(&server);
    take(&server, "build7/secret");
    proxy.refuse();
    let run = start(at(&proxy.url()).args("run -l lock true".split(' ')));
    assert!(run.message().contains("is not available yet"));
    run.message();
    proxy.pass();
    assert_eq!(run.message(), BACK);
}

#[test]
#[ignore = "long: make test-all"]
fn a_server_that_refuses_locks_is_not_back_and_is_not_polled() {
    let server = server();
    let proxy = Proxy::to(&server);
    take(&server, "build7/secret");
    let run = start(at(&proxy.url()).args("run -l lock true".split(' ')));
    assert_eq!(run.message(), HELD);
    proxy.refuse();
    proxy.cut();
    assert_eq!(run.message(), GONE);
    run.message();
    server.config_set("min-replicas-to-write", "1");
    proxy.pass();
    let refusals =
        || server.info("errorstats").get("errorstat_NOREPLICAS")?.strip_prefix("count=")?.parse().ok();
    wait_until("several refusals", LONG, refusals, |count: &Option<u32>| *count > Some(3));
    assert!(!server.info("commandstats").contains_key("cmdstat_lock.info"));
    run.signal(Signal::SIGTERM);
    assert_eq!(run.end().code(143).err, "");
}

#[test]
#[ignore = "long: make test-all"]
fn a_holder_names_a_failing_server_only_to_a_person() {
    let servers = three();
    let [cron, verbose] = ["--shared", "--shared --verbose"].map(|options| {
        let run = start(&mut run_sh(&servers, options, "echo ready; cat"));
        run.line();
        run
    });
    let name = format!("127.0.0.1:{}/0", servers[0].port());
    servers[0].kill9();
    let [_requested, _acquired, warning] = [(); 3].map(|()| verbose.message());
    assert!(warning.contains(&format!("warning: a server keeps failing: {name}: ")), "{warning}");
    servers[0].restart();
    assert_eq!(verbose.message(), format!("lockfence: the server {name} is back"));
    assert_eq!(cron.end().code(0).err, "");
}
