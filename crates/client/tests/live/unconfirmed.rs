//! The error `UNCONFIRMED`: a command has run, but the replicas did not confirm it. The client treats it as a lost reply.

use std::fmt::Debug;

use lockfence_client::{Error, Options};

use crate::relay::{Fault, Relay, relayed};
use crate::{get, run, wait_everywhere, wait_released};

const ALWAYS: usize = usize::MAX;

fn unconfirmed(relays: &[Relay], word: &'static str, times: usize) {
    relays.iter().for_each(|relay| relay.fail(word, times, Fault::Unconfirmed));
}

/// Asserts the error that a lost reply to a lock command would give on that many servers.
#[track_caller]
fn assert_outage<T: Debug>(result: &Result<T, Error>, servers: usize) {
    match result {
        Err(Error::Indeterminate(why)) if servers == 1 => assert!(why.contains("UNCONFIRMED"), "{why}"),
        Err(Error::NoQuorum(_)) if servers > 1 => assert_names_the_cause(result),
        _ => panic!("{result:?}"),
    }
}

#[track_caller]
fn assert_names_the_cause<T: Debug>(result: &Result<T, Error>) {
    let Err(Error::NoQuorum(nodes)) = result else { panic!("{result:?}") };
    assert!(nodes.iter().any(|node| node.cause.starts_with("UNCONFIRMED")), "{nodes:?}");
}

#[test]
fn extend_and_resume_can_be_repeated_and_detach_releases() {
    for count in [1, 3] {
        let (servers, relays, locks) = relayed(count);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            wait_everywhere(&servers);
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_names_the_cause(&held.extend().await);
            unconfirmed(&relays, "LOCK.EXTEND", 0);
            let detached = held.detach().await.unwrap();
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_outage(&locks.resume(&detached).await, count);
            unconfirmed(&relays, "LOCK.EXTEND", 0);
            let held = locks.resume(&detached).await.unwrap();
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_names_the_cause(&held.detach().await);
            wait_released(&servers);
        });
    }
}
