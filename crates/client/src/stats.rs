//! What a client has done so far.

/// Counts of a client's lock operations since it was built.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of acquisitions that were started.
    pub asked: u64,
    /// The number of acquisitions that succeeded.
    pub granted: u64,
    /// The number of acquisitions that returned an error, including timeouts.
    pub refused: u64,
    /// The number of locks that were lost while held.
    pub lost: u64,
}
