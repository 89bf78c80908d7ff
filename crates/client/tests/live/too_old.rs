//! A module that lacks an option of a request.

use futures_util::future::join_all;
use lockfence_client::{Error, Held, Options};
use lockfence_testkit::cmd;

use crate::relay::{Fault, relayed};
use crate::{LONG, run, run_in_order};

const UNEXPECTED: Fault = Fault::Rejects("ERR unexpected argument \"OPTION\"");

#[track_caller]
fn assert_names_the_version(result: &Result<Held, Error>) {
    let expected =
        "ERR unexpected argument \"OPTION\": this request needs a newer lockfence module (2.0.0 or later)";
    let Err(Error::RefusedByNodes(nodes)) = result else { panic!("{result:?}") };
    assert!(nodes.iter().any(|node| node.cause == expected), "{nodes:?}");
}

#[test]
fn a_waiter_fails_at_once_and_the_next_call_tries_again() {
    for count in [1, 3] {
        let (servers, relays, locks) = relayed(count);
        for (server, relay) in servers.iter().zip(&relays) {
            cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", 600_000).token();
            relay.fail("KEEP", usize::MAX, UNEXPECTED);
        }
        run(async {
            for calls in 1..=2 {
                assert_names_the_version(&locks.acquire("lock", Options::wait_forever()).await);
                assert_eq!(relays.iter().map(|relay| relay.requests("KEEP").len()).sum::<usize>(), calls);
            }
        });
    }
}

#[test]
fn a_non_blocking_acquire_does_not_report_a_busy_lock() {
    for count in [1, 3] {
        let (_servers, relays, locks) = relayed(count);
        relays.iter().for_each(|relay| relay.fail("LOCK.ACQUIRE", usize::MAX, UNEXPECTED));
        assert_names_the_version(&run(locks.try_acquire("lock")));
        assert!(relays.iter().all(|relay| relay.requests("LOCK.ACQUIRE").len() == 1));
    }
}

#[test]
fn a_reader_does_not_retry_without_waited() {
    let (_servers, relays, locks) = relayed(1);
    relays[0].fail("WAITED", usize::MAX, UNEXPECTED);
    run_in_order(async {
        let readers =
            join_all((0..3).map(|_| locks.acquire("lock", Options::wait_up_to(LONG).shared()))).await;
        assert!(readers[0].is_ok());
        readers[1..].iter().for_each(assert_names_the_version);
    });
}
