//! The nodes: how they are named, one value for each, and the order in which clients queue at them.

use core::ops::{Index, IndexMut};

use smallvec::SmallVec;

/// One of the nodes: its place in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub usize);

/// A value for each node. A single server's needs no allocation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PerNode<T>(SmallVec<[T; 1]>);

impl<T> PerNode<T> {
    /// `nodes` values.
    pub fn new(nodes: usize, value: impl FnMut(NodeId) -> T) -> Self {
        Self((0..nodes).map(NodeId).map(value).collect())
    }

    /// Each node and its value.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &T)> {
        self.0.iter().enumerate().map(|(node, value)| (NodeId(node), value))
    }

    /// Each node and its value, to change.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut T)> {
        self.0.iter_mut().enumerate().map(|(node, value)| (NodeId(node), value))
    }

    /// The value of the only node.
    pub fn only(&self) -> Option<&T> {
        if let [only] = self.0.as_slice() { Some(only) } else { None }
    }

    /// Counts the nodes whose value satisfies `like`.
    pub fn count(&self, like: impl FnMut(&&T) -> bool) -> usize {
        self.0.iter().filter(like).count()
    }
}

#[expect(clippy::indexing_slicing, reason = "a NodeId comes from the same number of nodes")]
impl<T> Index<NodeId> for PerNode<T> {
    type Output = T;

    fn index(&self, node: NodeId) -> &T {
        &self.0[node.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "a NodeId comes from the same number of nodes")]
impl<T> IndexMut<NodeId> for PerNode<T> {
    fn index_mut(&mut self, node: NodeId) -> &mut T {
        &mut self.0[node.0]
    }
}

/// The order in which clients of `lock` queue at the nodes. It depends on the nodes' names, not on their order in the
/// configuration, so it is the same for all clients.
///
/// Rendezvous hashing (Thaler and Ravishankar, 1998) spreads locks over the nodes. Adding or removing a node moves only its
/// own share.
#[must_use]
pub fn order<N: AsRef<[u8]>>(lock: &[u8], names: &[N]) -> Vec<NodeId> {
    let mut ranked: SmallVec<[(u64, &[u8], NodeId); 5]> = names
        .iter()
        .enumerate()
        .map(|(node, name)| (rank(lock, name.as_ref()), name.as_ref(), NodeId(node)))
        .collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, _, node)| node).collect()
}

/// FNV-1a over both, then the finalizer of SplitMix64. The standard library's hasher may change between releases.
fn rank(lock: &[u8], node: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in lock.iter().chain(&[0xff]).chain(node) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clients_get_the_same_order_and_locks_spread_over_the_nodes() {
        let (one, other) = (["a:1", "b:2", "c:3"], ["c:3", "a:1", "b:2"]);
        let mut first = [0; 3];
        for lock in 0..3000 {
            let lock = format!("lock:{lock}");
            let [by_one, by_other] = [&one, &other].map(|names| {
                order(lock.as_bytes(), names).iter().map(|node| names[node.0]).collect::<Vec<_>>()
            });
            assert_eq!(by_one, by_other);
            first[order(lock.as_bytes(), &one)[0].0] += 1;
        }
        assert!(first.iter().all(|share| (850..1150).contains(share)), "{first:?}");
    }
}
