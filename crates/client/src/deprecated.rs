//! Names from the first release. They keep working, but new programs do not need them.

use crate::builder::Builder;
use crate::transport::address::Address;

impl Builder {
    /// Adds the primary `name` of these sentinels. User, password and database in the first address are the primary's.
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
