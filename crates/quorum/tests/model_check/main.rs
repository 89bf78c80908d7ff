//! Checks the quorum protocol exhaustively in small worlds: the model checker `stateright` tries every order of
//! messages and timers. Clients run the protocol's own state machines, and nodes run the core's transactions and token
//! issuer.
//!
//! A world has 3 nodes or 1, and 2 clients that acquire the lock once each. Time passes in ticks; a lease lasts a few of
//! them. A message may arrive in any later tick or never, and a timer may fire late. As often as the [`setup`] allows,
//! a node loses its data, a lock is broken at one node or at all, a request arrives twice, a connection breaks, or a
//! wall clock is stepped back.
//!
//! Checked in every state:
//! - at most one client regards the lock as held, unless a fault ended its lease early;
//! - under the same condition, no client holds it while the lease of a lost lock would still run;
//! - where messages and timers are on time, the crash of one node costs no lock;
//! - the tokens of two confirmed grants differ;
//! - a grant whose round began after another was confirmed has the higher token;
//! - after a LOCK.BREAK at all nodes no later request prolongs the hold. (Not checked if an ACQUIRE was still on its
//!   way: it takes the lock again, and its owner cannot know about the break.)
//!
//! Seen in at least one state: both clients get the lock one after the other, a confirm raises a token, a client waits,
//! a head waits at the next node, a node reserves the lock for a place, a grant from the queue needs no round.
//!
//! To keep the number of states small, releases are not repeated, messages that can no longer change anything are
//! dropped, and a world ends when no rule can be broken any more. All clocks run at the same rate; in the simulation
//! they drift.
//!
//! Deliberate bugs in clients and nodes must be found by the rule that they break.
//!
//! All of these tests are long, and need `--ignored`. `LOCKFENCE_MODEL_DEPTH=n` adds n ticks to each world and takes
//! minutes.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

mod client;
mod node;
mod rules;
mod setup;
mod state;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stateright::{Checker, CheckerBuilder, HasDiscoveries, Model};

use rules::{
    BOTH, CONFIRMS, HEAD_WAITS, NO_LOSS, ONE_HOLDER, PROLONGS, QUEUES, RESERVES, RISE, SKIPS_ROUND,
    STAYS_BROKEN, STOPS, STOPS_FIRST, UNIQUE, World,
};
use setup::{Chances, ClientBug, Counters, NodeBug, READS, RENEWS, Setup, TRIES, WAITS};

fn deeper() -> u64 {
    std::env::var("LOCKFENCE_MODEL_DEPTH").map_or(0, |value| value.parse().expect("a number"))
}

/// Visits every state of `setup`, and asserts that no rule is broken and that everything in `seen` occurs.
fn holds(name: &str, setup: Setup, seen: &[&str]) {
    let setup = Setup { ticks: setup.ticks + deeper(), ..setup };
    let began = Instant::now();
    let checker = checker(setup).spawn_dfs().join();
    let (states, took) = (checker.unique_state_count(), began.elapsed());
    println!("{name}: {states} states, longest way {}, {:.1} s", checker.max_depth(), took.as_secs_f64());
    let found = checker.discoveries();
    for rule in [UNIQUE, RISE, ONE_HOLDER, STAYS_BROKEN, STOPS_FIRST, NO_LOSS] {
        let way = found.get(rule).map(|path| path.clone().into_actions());
        assert!(way.is_none(), "{name}, broken: {rule}: {way:#?}");
    }
    let unseen: Vec<_> = seen.iter().filter(|what| !found.contains_key(**what)).collect();
    assert!(unseen.is_empty(), "{name}: not seen: {unseen:?}");
    assert!(took < limit(), "{name}: not all of it");
}

/// Asserts that some state of `setup` breaks `rule`.
fn finds(setup: Setup, rule: &'static str) {
    let began = Instant::now();
    let until = HasDiscoveries::AnyOf(BTreeSet::from([rule]));
    let checker = checker(setup).finish_when(until).spawn_bfs().join();
    let (states, took) = (checker.unique_state_count(), began.elapsed().as_secs_f64());
    let way = checker.discovery(rule).map(|path| path.into_actions());
    let what = (setup.client_bug, setup.node_bug);
    assert!(way.is_some(), "{what:?} not found in {states} states");
    println!(
        "{what:?} found after {} steps, {states} states, {took:.1} s: {way:?}",
        way.as_ref().map_or(0, Vec::len)
    );
}

fn limit() -> Duration {
    Duration::from_secs(600 + 6_600 * deeper())
}

fn checker(setup: Setup) -> CheckerBuilder<World> {
    let until = HasDiscoveries::AnyOf(BTreeSet::new());
    World(setup).checker().threads(2).finish_when(until).timeout(limit())
}

const LOW: Setup = Setup::new(Counters::Low);
const LEVEL: Setup = Setup::new(Counters::Level);
const UNEVEN: Setup = Setup::new(Counters::Uneven);
const ONE_BELOW: Setup = Setup::new(Counters::OneBelow);

const NONE: Chances = LOW.chances;
const CRASH: Chances = Chances { crashes: 1, ..NONE };
const BREAK: Chances = Chances { breaks: 1, ..NONE };

const AT_ONCE: Setup = Setup { ticks: 0, ..LOW };
const AT_ONCE_UNEVEN: Setup = Setup { ticks: 0, ..UNEVEN };
const AT_ONCE_ONE_BELOW: Setup = Setup { ticks: 0, ..ONE_BELOW };

const OUT_OF_REACH: Setup = Setup { restarts: [Some(22), Some(11), Some(0)], ..AT_ONCE };
const TWO_AHEAD: Setup = Setup { restarts: [None, Some(0), Some(0)], ..AT_ONCE };

const READER_AND_WRITER: Setup = Setup { behaviours: [READS, TRIES], ..AT_ONCE_UNEVEN };
/// One client that renews, and a LOCK.BREAK at all nodes.
const RENEWS_BROKEN: Setup = Setup {
    behaviours: [RENEWS, TRIES],
    contenders: 1,
    chances: Chances { breaks_all: 1, ..NONE },
    ttl: 2,
    ticks: 2,
    ..LOW
};
/// The first client waits for a holder that releases; then the second one tries.
const WAITS_FIRST: Setup =
    Setup { behaviours: [WAITS, TRIES], in_turn: true, taken: [true, true, false], ..AT_ONCE };
/// The same, from the moment at which its first wait is due to end.
const IN_QUEUE: Setup = Setup { begins_in_queue: true, ttl: 2, ticks: 1, ..WAITS_FIRST };
/// Two waiters on one node. A grant from the queue needs no round if it comes in the tick of its request.
const ONE_NODE: Setup = Setup { nodes: 1, behaviours: [WAITS; 2], ..LOW };
/// One client, which may get only two nodes. Any node may lose its data.
const LACKS_A_NODE: Setup = Setup {
    behaviours: [RENEWS, TRIES],
    contenders: 1,
    taken: [false, false, true],
    chances: CRASH,
    calm_until: Some(0),
    ttl: 60,
    ..LOW
};

const fn with_client_bug(setup: Setup, bug: ClientBug) -> Setup {
    Setup { client_bug: Some(bug), ..setup }
}

const fn with_node_bug(setup: Setup, bug: NodeBug) -> Setup {
    Setup { node_bug: Some(bug), ..setup }
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_for_two_clients_that_try() {
    holds("level counters", Setup { ticks: 0, ..LEVEL }, &[BOTH]);
    holds("one counter below", AT_ONCE_ONE_BELOW, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn in_larger_worlds_the_rules_hold_for_two_clients_that_try() {
    holds("low counters", LOW, &[BOTH]);
    holds("uneven counters", UNEVEN, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_a_node_loses_its_data() {
    let crash = |setup| Setup { chances: CRASH, ..setup };
    holds("amnesia, low counters, at once", crash(AT_ONCE), &[BOTH]);
}

#[test]
#[ignore = "long: make test-all"]
fn in_larger_worlds_the_rules_hold_when_a_node_loses_its_data() {
    let crash = |setup| Setup { chances: CRASH, ..setup };
    holds("amnesia, uneven counters, at once", crash(AT_ONCE_UNEVEN), &[BOTH, CONFIRMS]);
    holds("amnesia, low counters", Setup { in_turn: true, ..crash(LOW) }, &[BOTH]);
}

/// Two clients may then hold the lock, but tokens must still rise, thanks to the restart floor.
#[test]
#[ignore = "long: make test-all"]
fn tokens_rise_when_a_node_loses_its_data_and_grants_at_once() {
    let crash = |setup| Setup { chances: CRASH, quarantine: false, ..setup };
    holds("no quarantine, low counters", crash(AT_ONCE), &[BOTH]);
    holds("no quarantine, one counter below", crash(AT_ONCE_ONE_BELOW), &[BOTH, CONFIRMS]);
}

/// Two clients may then hold the lock, but tokens must still rise.
#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_after_lock_break() {
    holds("LOCK.BREAK everywhere", RENEWS_BROKEN, &[PROLONGS]);
}

#[test]
#[ignore = "long: make test-all"]
fn in_larger_worlds_the_rules_hold_after_lock_break() {
    holds("LOCK.BREAK at a node", Setup { chances: BREAK, ..AT_ONCE_ONE_BELOW }, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_a_request_arrives_twice() {
    let chances = Chances { doubles: 1, ..NONE };
    holds("a request twice", Setup { chances, ..AT_ONCE_ONE_BELOW }, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_a_connection_breaks() {
    let chances = Chances { cuts: 1, ..NONE };
    holds("a connection breaks", Setup { chances, ..AT_ONCE_ONE_BELOW }, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_a_wall_clock_is_stepped_back() {
    let chances = Chances { steps: 1, ..NONE };
    holds("wall clock", Setup { chances, ..AT_ONCE }, &[BOTH]);
}

#[test]
#[ignore = "long: make test-all"]
fn in_larger_worlds_the_rules_hold_when_a_wall_clock_is_stepped_back() {
    let chances = Chances { steps: 1, ..NONE };
    holds("wall clock, later", Setup { chances, in_turn: true, ..LOW }, &[BOTH]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_with_renewals() {
    holds("renewed", Setup { behaviours: [RENEWS, TRIES], ttl: 2, ..LOW }, &[PROLONGS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_for_a_reader_and_a_writer() {
    holds("reader and writer", READER_AND_WRITER, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_with_a_waiter() {
    holds("waits", WAITS_FIRST, &[BOTH, QUEUES, HEAD_WAITS]);
    holds("in the queue, not in turn", Setup { in_turn: false, ..IN_QUEUE }, &[BOTH, HEAD_WAITS, RESERVES]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_for_waiters_on_one_node() {
    for (name, was_refused) in [("one node, a try first", false), ("one node, queued at once", true)] {
        let setup = Setup { was_refused, ..ONE_NODE };
        holds(name, setup, &[BOTH, QUEUES, SKIPS_ROUND]);
        holds(name, Setup { ttl: 2, ticks: 2, ..setup }, &[BOTH, QUEUES, RESERVES, SKIPS_ROUND]);
        finds(with_client_bug(setup, ClientBug::LongerLeases), ONE_HOLDER);
    }
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_the_turn_comes_between_two_waits() {
    holds("in the queue", Setup { taken: [true, false, false], ..IN_QUEUE }, &[BOTH, RESERVES]);
}

#[test]
#[ignore = "long: make test-all"]
fn the_rules_hold_when_nodes_refuse_each_others_tokens() {
    holds("out of reach", Setup { in_turn: true, ..OUT_OF_REACH }, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn in_larger_worlds_the_rules_hold_when_nodes_refuse_each_others_tokens() {
    holds("out of reach, LOCK.BREAK", Setup { chances: BREAK, ..OUT_OF_REACH }, &[BOTH, CONFIRMS]);
    holds("two ahead, LOCK.BREAK", Setup { chances: BREAK, ..TWO_AHEAD }, &[BOTH, CONFIRMS]);
}

#[test]
#[ignore = "long: make test-all"]
fn a_lost_lock_keeps_others_out_while_its_holder_stops() {
    let setup = Setup { contenders: 2, after_loss: true, ..LACKS_A_NODE };
    holds("lost to a crash", setup, &[STOPS]);
    finds(with_client_bug(setup, ClientBug::ReleasesAtLoss), STOPS_FIRST);
}

#[test]
#[ignore = "long: make test-all"]
fn one_crash_costs_no_lock_unless_it_comes_right_after_the_grant() {
    // The client needs one tick to take the third node, and one for a renewal without that node.
    holds("a rival at the grant", Setup { calm_until: Some(3), ticks: 5, ..LACKS_A_NODE }, &[PROLONGS]);
    finds(LACKS_A_NODE, NO_LOSS);
}

/// Why a majority must have exactly the token.
#[test]
#[ignore = "long: make test-all"]
fn finds_a_client_that_always_counts_higher_tokens() {
    finds(with_client_bug(Setup { chances: BREAK, ..AT_ONCE_ONE_BELOW }, ClientBug::CountsHigher), UNIQUE);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_a_token_that_is_not_confirmed() {
    finds(with_client_bug(AT_ONCE_UNEVEN, ClientBug::ConfirmsItself), RISE);
    finds(with_client_bug(READER_AND_WRITER, ClientBug::ConfirmsItself), RISE);
    let setup = Setup { chances: BREAK, ..AT_ONCE_ONE_BELOW };
    finds(with_node_bug(setup, NodeBug::ConfirmReacquires), UNIQUE);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_one_owner_for_two_tries() {
    finds(with_client_bug(WAITS_FIRST, ClientBug::OneOwner), ONE_HOLDER);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_leases_that_a_client_counts_too_long() {
    finds(with_client_bug(Setup { in_turn: true, ..LOW }, ClientBug::LongerLeases), ONE_HOLDER);
    let chances = Chances { steps: 1, ..NONE };
    finds(with_client_bug(Setup { chances, in_turn: true, ..LOW }, ClientBug::WallClock), ONE_HOLDER);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_a_renewal_that_undoes_lock_break() {
    finds(with_node_bug(RENEWS_BROKEN, NodeBug::RenewalReacquires), STAYS_BROKEN);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_a_node_that_loses_its_data_and_grants_at_once() {
    let setup = Setup { chances: CRASH, ..AT_ONCE };
    finds(with_node_bug(setup, NodeBug::ForgetsAndGrants), ONE_HOLDER);
    finds(with_node_bug(Setup { quarantine: false, ..setup }, NodeBug::NoFloor), UNIQUE);
}

#[test]
#[ignore = "long: make test-all"]
fn finds_a_node_that_grants_a_writer_beside_readers() {
    let level = Setup { counters: Counters::Low, ..READER_AND_WRITER };
    finds(with_node_bug(level, NodeBug::WriterBesideReaders), ONE_HOLDER);
}
