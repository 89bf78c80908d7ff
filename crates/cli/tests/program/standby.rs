//! What a `run` that waits for a held lock says about its servers.

use lockfence_testkit::{Proxy, Server, ServerKind, cmd};
use nix::sys::signal::Signal;

use crate::common::*;

const HELD: &str = "lockfence: lock \"lock\" is held by build7: waiting";
const GONE: &str = "lockfence: lock \"lock\" cannot be reached: too few servers answered:";
const BACK: &str = "lockfence: lock \"lock\" can be reached again: the servers are back";

#[test]
fn an_outage_and_its_end_are_each_said_once_unless_quiet() {
    let server = Server::builder(ServerKind::System).may_die().start();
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
