use lockfence_client::{Error, Lockfence, NodeError};

/// The nodes that fail a try for another reason than slow DNS or the distance between their tokens.
pub(crate) async fn nodes_that_are_down(server: &str) -> Vec<NodeError> {
    let locks = Lockfence::builder().node(server).build().unwrap();
    let Err(Error::NoQuorum(nodes)) = locks.try_acquire("job").await else { panic!("expected NoQuorum") };
    nodes.into_iter().filter(|node| !node.is_slow_lookup() && !node.is_token_gap()).collect()
}
