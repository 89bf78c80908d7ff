//! Who gets a contended lock, how soon, and at what cost.

use lockfence_core::ids::Mode;
use lockfence_quorum::{Command, KEEP_MS, NodeId, OwnerId, SendId};

use crate::faults::Fault;
use crate::rng::Rng;
use crate::stats::Stats;
use crate::world::{Broken, Event, Plan, World};
use crate::{Ask, Msg, TTL_US, worlds};

/// Asserts that each contender gets at least 0.8 of its fair share in each world without faults, although all of them
/// ask again as soon as they have released.
fn expect_fair_shares(contenders: usize) {
    let mut longest = 0;
    for seed in 0..worlds(200) {
        let mut world = World::crowded(seed, contenders, 0);
        world.run();
        assert!(world.report.is_none(), "{:?}", world.report);
        let won = world.won_by_each();
        longest = world.clients.iter().map(|client| client.longest_wait_us).fold(longest, u64::max);
        let fair = won.iter().sum::<u64>() as f64 / won.len() as f64;
        let enough = |won: &u64| (*won + 1) as f64 >= 0.8 * fair; // the end may have cut off one turn
        assert!(won.iter().all(enough), "world {seed}: {won:?}");
    }
    println!("{contenders} contenders, longest wait {} ms", longest / 1000);
}

#[test]
#[ignore = "long: make test-all"]
fn contenders_get_equal_shares() {
    for contenders in [2, 3, 8] {
        expect_fair_shares(contenders);
    }
}

/// When the queue node comes back, clients that were just served queue there, where the queue is short, while the
/// others still wait in the long one of its substitute.
#[test]
#[ignore = "long: make test-all"]
fn a_returning_queue_node_does_not_favour_the_clients_served_last() {
    let overtaken = (0..worlds(200)).map(|seed| {
        let mut world = World::crowded_with_a_queue_node_that_comes_back(seed, 12);
        world.run();
        assert!(world.report.is_none(), "{:?}", world.report);
        world.overtaken
    });
    let all: Vec<u64> = overtaken.collect();
    let often = all.iter().filter(|times| **times > 12).count();
    assert!(often <= all.len() / 20, "{all:?}");
}

#[test]
#[ignore = "long: make test-all"]
fn neither_readers_nor_writers_starve() {
    for readers in [7, 4, 1] {
        for seed in 0..worlds(100) {
            let mut world = World::crowded(seed, 8, readers);
            world.run();
            assert!(world.report.is_none(), "{:?}", world.report);
            let waited: Vec<u64> = world.clients.iter().map(|client| client.longest_wait_us / 1000).collect();
            assert!(waited.iter().all(|ms| *ms < 12_000), "world {seed}, {readers} readers: {waited:?} ms");
        }
    }
}

/// Three nodes, and clients that each cannot reach one of them.
#[test]
#[ignore = "long: make test-all"]
fn clients_that_miss_different_nodes_each_get_a_third_of_an_equal_share() {
    let mut least = f64::MAX;
    for (clients, works_us) in [(3, 2_000), (3, 200_000), (3, 2_000_000), (4, 200_000), (6, 200_000)] {
        for seed in 0..worlds(120) {
            let mut world = World::crowded(seed, clients, 0);
            world.network.fast();
            for client in &mut world.clients {
                client.works_for = Some(works_us);
                world.network.cut[client.id % 3] |= 1 << client.id;
            }
            world.run_until(20 * works_us.max(200_000) * clients as u64 / 3, |_| false);
            let won = world.won_by_each();
            let share = (won.iter().min().unwrap() * clients as u64) as f64 / won.iter().sum::<u64>() as f64;
            assert!(share >= 1.0 / 3.0, "world {seed}, {works_us} µs of work: {won:?}");
            least = least.min(share);
        }
    }
    println!("least share {least:.2}");
}

/// Clients that each ask once, when they are told to.
fn calm(seed: u64, nodes: usize, clients: usize) -> World {
    let plan = Plan { seed, broken: Broken::default(), tell: false, nodes, clients };
    let mut world = World::of_size(Rng::new(seed), plan);
    world.network.calm();
    world.crowded = true;
    for client in &mut world.clients {
        (client.once, client.works_for) = (true, Some(1_000));
    }
    world
}

/// Gives a lease at `node` to an owner that never releases it.
fn leave_lease(world: &mut World, node: NodeId, mode: Mode) {
    let msg = Msg { client: 0, key: u32::MAX, id: SendId(0), mode };
    let command = Command::Acquire { owner: OwnerId(1), min_token: None, wait_ms: None, waited_ms: None };
    world.at(world.now, Event::ToNode(node, msg, Ask::Plain(command)));
}

#[test]
#[ignore = "long: make test-all"]
fn a_stray_lease_delays_waiters_by_at_most_three_seconds() {
    for (nodes, stray, reads) in [
        (3, Mode::Exclusive, false),
        (5, Mode::Exclusive, false),
        (3, Mode::Exclusive, true),
        (3, Mode::Shared, false),
    ] {
        for seed in 0..worlds(200) {
            let mut world = calm(seed, nodes, 3);
            world.network.fast();
            let queue_node = world.clients[0].order[0];
            leave_lease(&mut world, queue_node, stray);
            for client in 0..3 {
                world.clients[client].reads = reads;
                // The last reader finds the others holding the lock.
                world.clients[client].works_for = Some(if reads { TTL_US } else { 1_000 });
                world.act_at(client, 1 + 300_000 * client as u64);
            }
            let is_served = world.run_until(3_000_000, |world| world.won_by_each() == [1; 3]);
            assert!(is_served, "world {seed}, {nodes} nodes, {stray:?}: {:?}", world.won_by_each());
        }
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_stray_lease_delays_each_client_only_once() {
    for seed in 0..worlds(200) {
        let mut world = calm(seed, 3, 1);
        world.network.fast();
        world.clients[0].once = false;
        let queue_node = world.clients[0].order[0];
        leave_lease(&mut world, queue_node, Mode::Exclusive);
        world.act_at(0, 1);
        assert!(world.run_until(3_000_000, |world| world.clients[0].won == 20), "world {seed}");
    }
}

/// However long the lock is held, and whichever of several readers each node names.
#[test]
#[ignore = "long: make test-all"]
fn the_lease_of_a_holder_is_not_taken_for_stray() {
    for (holders, reads) in [(1, false), (3, true)] {
        for seed in 0..worlds(200) {
            let mut world = calm(seed, 3, holders + 1);
            for holder in 0..holders {
                (world.clients[holder].reads, world.clients[holder].works_for) = (reads, Some(4 * TTL_US));
                world.act_at(holder, 0);
            }
            world.act_at(holders, 1_000_000);
            world.run_until(2_000_000, |_| false);
            let queues =
                |world: &World| world.nodes.iter().map(|node| node.waiting_owners()).collect::<Vec<_>>();
            let before = queues(&world);
            assert_eq!(before.concat().len(), 1, "world {seed}");
            world.run_until(2 * TTL_US, |_| false);
            assert_eq!((world.clients[holders].won, queues(&world)), (0, before), "world {seed}");
        }
    }
}

/// Their connections stay open. Without `KEEP`, each of them would get the lock for one ttl.
#[test]
#[ignore = "long: make test-all"]
fn waiters_that_have_vanished_cost_nothing_after_their_places_have_ended() {
    for nodes in [1, 3] {
        for seed in 0..worlds(200) {
            let mut world = calm(seed, nodes, 7);
            world.clients[0].works_for = Some(4 * TTL_US);
            for client in 0..7 {
                world.act_at(client, 500_000 * client as u64);
            }
            world.run_until(4_000_000, |_| false);
            world.clients[1..6].iter_mut().for_each(|client| client.die());
            let released_at = world.now + (KEEP_MS + 500) * 1_000;
            world.act_at(0, released_at);
            let is_served = world.run_until(released_at + 1_000_000, |world| world.clients[6].won == 1);
            assert!(is_served, "world {seed}, {nodes} nodes");
        }
    }
}

/// The wait, the round and the release are seven. A round that overtakes the last release costs four more. Once a second,
/// each client also asks where the queue is, which disturbs the head.
#[test]
#[ignore = "long: make test-all"]
fn a_hand_over_on_three_nodes_costs_at_most_eight_requests() {
    for contenders in [2, 8, 32] {
        for seed in 0..worlds(80) {
            let mut world = World::crowded(seed, contenders, 0);
            world.network.fast();
            world.clients.iter_mut().for_each(|client| client.works_for = Some(2_000));
            world.run_until(1_000_000, |_| false);
            world.stats = Stats::default();
            world.run_until(3_000_000, |_| false);
            let (requests, grants) = (world.stats.of("messages"), world.stats.of("grants"));
            let extra_per_second = requests.saturating_sub(8 * grants) / 2 / contenders as u64;
            assert!(
                grants > 100 && extra_per_second < 20,
                "world {seed}, {contenders}: {requests} for {grants}"
            );
        }
    }
}

/// After a restart, the other nodes refuse that node's tokens. A head there can have a majority of leases, and still not win.
#[test]
#[ignore = "long: make test-all"]
fn a_queue_at_a_restarted_node_does_not_block_the_other() {
    for seed in 0..worlds(400) {
        let mut world = calm(seed, 3, 8);
        world.network.fast();
        for client in 0..8 {
            world.clients[client].once = false;
            world.act_at(client, 0);
        }
        let [first, second, _] = world.clients[0].order[..] else { panic!("three nodes") };
        let (crash, stalls_at) =
            (Fault::Crash { node: first, forgets: false }, 1_000_000 + seed % 20 * 50_000);
        world.at(200_000, Event::Fault(crash));
        world.at(400_000, Event::Mend(crash));
        world.at(stalls_at, Event::Fault(Fault::Stall { node: second, for_us: 50_000 }));
        world.run_until(stalls_at + 500_000, |_| false);
        let wanted = world.stats.of("grants") + 50;
        assert!(
            world.run_until(world.now + 2_000_000, |world| world.stats.of("grants") >= wanted),
            "world {seed}"
        );
    }
}
