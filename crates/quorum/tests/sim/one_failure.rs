//! No lock is lost while at most one node fails, with the exceptions of docs/guarantees.md.

use lockfence_quorum::NodeId;

use crate::faults::Fault;
use crate::world::{Event, World};
use crate::{TTL_US, number, worlds};

/// A rival that has lost its round releases within this time.
const RIVAL_LEAVES_US: u64 = 100_000;

/// A new holder needs this long to take a node that such a rival had.
const SETTLES_US: u64 = 300_000;

/// A world at the moment of a grant. Its contenders hold the lock for longer than a lease.
fn at_a_grant(seed: u64) -> World {
    let mut world = World::crowded(seed, 2 + seed as usize % 4, 0);
    world.network.fast();
    world.plan.tell = number("LOCKFENCE_SIM_SEED") == Some(seed);
    world.clients.iter_mut().for_each(|client| client.works_for = Some(3 * TTL_US));
    let grants = world.rng.range(1, 3);
    assert!(world.run_until(10 * TTL_US, |world| world.stats.of("grants") == grants), "world {seed}");
    world
}

/// Whether any lock is lost if one node fails at that time.
fn loses_a_lock(mut world: World, fails_at: u64) -> bool {
    let (node, for_us) = (NodeId(world.rng.range(0, 3) as usize), world.rng.range(10_000, 3 * TTL_US));
    let fault = match world.rng.range(0, 4) {
        0 => Fault::Crash { node, forgets: !world.durable },
        1 => Fault::Stall { node, for_us },
        2 => Fault::Partition { node, clients: u64::MAX },
        _ => Fault::Partition { node, clients: world.rng.next() },
    };
    world.at(fails_at, Event::Fault(fault));
    world.at(fails_at + for_us, Event::Mend(fault));
    world.run_until(fails_at + 5 * TTL_US, |world| {
        ["lost_expired", "lost_broken", "lost_no_quorum"].iter().any(|loss| world.stats.of(loss) > 0)
    })
}

#[test]
fn the_failure_of_one_node_costs_no_lock() {
    let (seeds, mut with_two_queues) = (worlds(2_000), 0);
    for seed in 0..seeds {
        let mut world = at_a_grant(seed);
        let granted_at = world.now;
        world.run_until(granted_at + RIVAL_LEAVES_US, |_| false);
        let holder = world.clients.iter().find(|client| client.holds(world.now)).unwrap().owner;
        if world.nodes.iter().all(|node| node.has_no_lease_but(holder)) {
            assert!(!loses_a_lock(world, granted_at + SETTLES_US), "world {seed}");
        } else {
            // After a late answer, the head of a second queue keeps its node.
            with_two_queues += 1;
        }
    }
    println!("{with_two_queues} of {seeds} worlds had two queues");
    assert!(with_two_queues <= seeds / 20);
}

#[test]
fn a_failure_at_the_moment_of_a_contended_grant_can() {
    assert!((0..1_000).map(at_a_grant).any(|world| {
        let now = world.now;
        loses_a_lock(world, now)
    }));
}
