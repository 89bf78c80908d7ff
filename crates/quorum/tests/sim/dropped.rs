//! A program that drops its acquire or lock after each possible step of the client's state machines.

use lockfence_quorum::NodeId;

use crate::rng::Rng;
use crate::world::{Broken, Plan, World};
use crate::{TTL_US, worlds};

/// A few round trips, and far less than the lease.
const SOON_US: u64 = 500_000;

/// A world with faults in which client 0 drops its first acquire or lock after `step` steps. Returns whether it did.
fn drops_in_any_world(seed: u64, step: u32) -> bool {
    let mut world = World::new(seed, Broken::default(), false);
    world.clients[0].drops_at = Some(step);
    world.run();
    assert!(world.report.is_none(), "dropped after step {step}: {:?}", world.report);
    world.dropped_at.is_some()
}

/// A world without faults, in which client 0 waits until client 1 releases the lock. Returns whether client 0 dropped
/// its acquire or lock before the end.
fn drops_in_a_calm_world(seed: u64, step: u32) -> bool {
    let plan = Plan { seed, broken: Broken::default(), tell: false, nodes: 3, clients: 2 };
    let mut world = World::of_size(Rng::new(seed), plan);
    world.network.calm();
    for client in &mut world.clients {
        client.once = true;
        client.works_for = Some(3_000_000);
    }
    world.crowded = true;
    world.clients[0].drops_at = Some(step);
    world.act_at(1, 0);
    world.act_at(0, 1_000_000);
    let mut left = Vec::new();
    while let Some((at, event)) = world.next_event() {
        if let Some(dropped_at) = world.dropped_at
            && at > dropped_at + SOON_US
        {
            let of_other = world.clients[1].owner;
            left.extend((0..3).filter(|node| !world.nodes[*node].is_clear_but_for(of_other)).map(NodeId));
            break;
        }
        if at > 4 * TTL_US {
            break;
        }
        world.now = at;
        world.happen(event);
    }
    assert!(world.report.is_none(), "{:?}", world.report);
    assert!(left.is_empty(), "seed {seed}, dropped after step {step}: left behind at {left:?}");
    world.dropped_at.is_some()
}

#[test]
#[ignore = "long: make test-all"]
fn with_faults_a_drop_after_any_step_leaves_nothing_after_one_ttl() {
    let seeds = worlds(200).max(10);
    let mut drops = 0;
    for seed in 0..seeds {
        let mut step = 0;
        while drops_in_any_world(seed, step) {
            step += 1;
        }
        drops += step;
    }
    println!("{drops} drops");
    assert!(u64::from(drops) > 15 * seeds);
}

#[test]
#[ignore = "long: make test-all"]
fn without_faults_a_drop_after_any_step_leaves_nothing_within_a_few_round_trips() {
    let mut drops = 0;
    for seed in 0..worlds(50) {
        let mut step = 0;
        while drops_in_a_calm_world(seed, step) {
            step += 1;
        }
        assert!(step > 6, "seed {seed}: through the queue and back");
        drops += step;
    }
    println!("{drops} drops");
}
