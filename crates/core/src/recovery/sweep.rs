//! Visits a large map a few entries at a time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

/// How many entries one sweep looks at.
const SWEPT: usize = 1000;

/// The wanted keys among the next [`SWEPT`] after `last`. At the end of the map, the next call starts over.
pub(super) fn next_keys<K: Ord + Copy, V>(
    map: &BTreeMap<K, V>,
    last: &mut Option<K>,
    is_wanted: impl Fn(&V) -> bool,
) -> Vec<K> {
    let mut keys = Vec::new();
    let next = map.range((last.take().map_or(Unbounded, Excluded), Unbounded));
    for (count, (key, value)) in (1..=SWEPT).zip(next) {
        *last = (count == SWEPT).then_some(*key);
        keys.extend(is_wanted(value).then_some(*key));
    }
    keys
}
