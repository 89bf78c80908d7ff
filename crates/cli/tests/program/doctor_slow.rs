//! `lockfence doctor` tells a late answer from a wrong address. tests/network has the slow disks and links.

use std::time::Duration;

use lockfence_testkit::{Direction, Proxy, wait_until};

use crate::common::*;
use crate::doctor::sound;

#[test]
fn a_server_that_answers_only_the_second_attempt_is_slow() {
    let server = sound().start();
    let link = Proxy::to(&server);
    link.delay(Direction::ToClient, Duration::from_millis(1200));
    std::thread::scope(|scope| {
        let doctor = scope.spawn(|| end(at(&link.url()).arg("doctor")));
        wait_until("the second attempt", LONG, || link.stats().connections, |count| *count > 1);
        link.pass();
        let ended = doctor.join().unwrap();
        ended.code(1).prints("connection: a server at this address is slow").prints("1 server, 1 finding");
        assert!(!ended.out.contains("TLS"), "{}", ended.out);
    });
}

#[test]
fn a_frozen_server_is_not_only_blamed_on_its_address() {
    let server = sound().start();
    server.pause();
    let ended = end(lockfence([&server]).args(["doctor", "--node-timeout", "100ms"]));
    server.resume();
    ended.code(1).prints("no connection within").prints("it may be slow or frozen");
    end(lockfence([&server]).args(["doctor", "--node-timeout", "30s"])).code(0);
}
