//! Names from the first release. They keep working, but new programs do not need them.

use std::time::Duration;

use crate::builder::Builder;
use crate::owner::Owner;
use crate::transport::address::Address;

impl Builder {
    /// Splits a long wait for a lock into requests that each block for at most `slice`. The value must be between 100 ms and 365
    /// days. The waiter can lose its position in the queue between requests.
    #[deprecated(note = "a waiter whose connection is closed queues again by itself")]
    #[must_use]
    pub const fn wait_slice(mut self, slice: Duration) -> Self {
        self.config.wait_slice = Some(slice);
        self
    }

    /// Adds a primary that is found through Sentinel, given its master `name` and the addresses of its `sentinels`.
    ///
    /// The client connects to the primary with the credentials and database from the first address.
    #[deprecated(note = "use `node(\"redis+sentinel://host,host/name\")`")]
    #[must_use]
    pub fn sentinel(
        mut self,
        name: impl Into<String>,
        sentinels: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let urls = sentinels.into_iter().map(Into::into).collect();
        self.nodes.push(Address::Sentinel { primary: name.into(), urls });
        self
    }

    /// Adds a cluster, by the addresses of some of its servers.
    #[deprecated(note = "use `node(\"redis+cluster://host,host\")`")]
    #[must_use]
    pub fn cluster(mut self, servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.nodes.push(Address::Cluster(servers.into_iter().map(Into::into).collect()));
        self
    }
}

impl Owner {
    /// Returns the start of the owner string, which is safe to log.
    ///
    /// This crate's owners have the form `<client name>/<32 hex digits>`. The result omits the last 24 digits.
    #[deprecated(note = "use `name`, or `Display`")]
    #[must_use]
    pub fn beginning(&self) -> &[u8] {
        const DIGITS: usize = 32;
        const SHOWN: usize = 8;
        let bytes = self.bytes();
        let name = self.name().map_or(0, |name| name.len() + 1);
        let shown = if bytes.len() == name + DIGITS { name + SHOWN } else { SHOWN.min(bytes.len() / 2) };
        bytes.get(..shown).unwrap_or_default()
    }
}
