//! Compares a lock with a plain list while it grows past the size at which its holders are indexed.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use lockfence_core::clock::Instant;
use lockfence_core::event::{Event, Lease};
use lockfence_core::ids::{Mode, Token};
use lockfence_core::limits::LEASES_AHEAD;
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::owner::OwnerName;
use proptest::collection::vec;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

const OWNERS: usize = 200;
const NOW: Instant = Instant::from_micros(100);

#[test]
fn many_holders_behave_like_a_list() {
    let names: Vec<String> = (0..OWNERS).map(|n| format!("{n}{}", "-".repeat(n % 30))).collect();
    let steps = vec((0..10, 0..OWNERS, 1..1000_u64, 0..300_i64), 2000);
    let (mut lock, mut list) = (Lock::default(), Vec::<Holder<'_>>::new());
    for (action, name, token, ends) in steps.new_tree(&mut TestRunner::deterministic()).unwrap().current() {
        let (owner, mode, at) = (OwnerName::new(names[name].as_bytes()), Mode::Limit(1000), NOW);
        let lease = Lease { ends: Instant::from_micros(ends), length_ms: 1 };
        let event = match action {
            0 => Event::BrokenUpTo { max: token / 20, at },
            1 | 2 => Event::Ended { owner, at },
            3 | 4 => Event::Extended { owner, token, lease },
            _ => Event::Granted { owner, token, mode, at, lease },
        };
        lock.apply(&event);
        match event {
            Event::BrokenUpTo { max, .. } => list.retain(|holder| holder.token > max),
            Event::Ended { .. } => list.retain(|holder| holder.owner != owner),
            Event::Extended { .. } if list.iter().all(|holder| holder.owner != owner) => {}
            _ => {
                list.retain(|holder| holder.owner != owner && holder.token != token);
                list.push(Holder { owner, token, mode, since: at, lease });
                list.sort_by_key(|holder| holder.token);
            }
        }
        assert_same(&lock, &list);
    }
    assert!(list.len() > 100, "only {} holders", list.len());
}

#[test]
fn holders_that_were_set_aside_change_no_answer() {
    let names: Vec<String> = (0..OWNERS).map(|n| n.to_string()).collect();
    let steps = vec((0..1000, 0..OWNERS, 0..2000_i64), 4000);
    let (mut lock, mut now, mode) = (Lock::default(), NOW, Mode::Shared);
    let steps = steps.new_tree(&mut TestRunner::deterministic()).unwrap().current();
    for (token, (action, name, left)) in (1..).zip(steps) {
        now = now.plus_us(if action < 3 { 1500 } else { 1 });
        let owner = OwnerName::new(names[name].as_bytes());
        // A replica can get a lease that has ended already.
        let lease = Lease { ends: Instant::from_micros(now.micros() + left - 10), length_ms: 2 };
        match action % 10 {
            0..3 => lock.set_expired_aside(now),
            3 => lock.apply(&Event::Ended { owner, at: now }),
            4 => lock.apply(&Event::Extended { owner, token, lease }),
            _ => lock.apply(&Event::Granted { owner, token, mode, at: now, lease }),
        }
        let live: Vec<Holder<'_>> = lock.holders().filter(|holder| holder.is_live(now)).collect();
        assert!(lock.live(now).eq(live.iter().copied()));
        assert_eq!(lock.expired_count(now), lock.holder_count() - live.len());
        assert_eq!(lock.next_end(now), live.iter().map(|holder| holder.lease.ends).min());
    }
    assert!(lock.holder_count() > 100, "only {} holders", lock.holder_count());
}

#[test]
fn a_low_limit_looks_only_a_few_leases_ahead() {
    let (mut lock, all) = (Lock::default(), 10 * LEASES_AHEAD as u64);
    for token in 1..=all {
        let (name, lease) = (token.to_string(), Lease { ends: NOW.plus_ms(token), length_ms: token });
        let owner = OwnerName::new(name.as_bytes());
        lock.apply(&Event::Granted { owner, token, mode: Mode::Limit(1_000_000), at: NOW, lease });
    }
    let (mut now, mut checks) = (NOW, 0);
    while !lock.fits(Mode::Limit(2), now) && checks < 100 {
        (now, checks) = (lock.fits_from(Mode::Limit(2), now), checks + 1);
    }
    assert_eq!((now, checks), (NOW.plus_ms(all - 1), 10));
}

fn assert_same(lock: &Lock, list: &[Holder<'_>]) {
    assert!(lock.holders().eq(list.iter().copied()));
    for holder in list {
        assert_eq!(lock.holder_of(Token::new(holder.token).unwrap()), Some(*holder));
        assert_eq!(lock.live_holder(holder.owner, NOW), holder.is_live(NOW).then_some(*holder));
    }
    let mut ends: Vec<Instant> =
        list.iter().map(|holder| holder.lease.ends).filter(|ends| *ends > NOW).collect();
    ends.sort();
    assert_eq!(lock.expired_count(NOW), list.len() - ends.len());
    assert_eq!(lock.next_end(NOW), ends.first().copied());
    for (mode, beside) in
        [(Mode::Exclusive, 0), (Mode::Shared, 0), (Mode::Limit(5), 4), (Mode::Limit(80), 79)]
    {
        let exact = *ends.iter().nth_back(beside).unwrap_or(&NOW);
        let horizon = ends.get(LEASES_AHEAD - 1).filter(|_| beside > 0).unwrap_or(&exact);
        assert_eq!(lock.fits_from(mode, NOW), exact.min(*horizon), "{mode:?}");
    }
}
