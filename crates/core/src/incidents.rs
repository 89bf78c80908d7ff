//! The list that `LOCK.LOG` shows: the latest rejected tokens, expired leases and breaks.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;

use crate::clock::Wall;
use crate::limits;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A token was rejected.
    Fenced,
    /// A lease expired.
    Expired,
    /// A lease was taken from its holder.
    Broken,
}

impl Kind {
    /// Its name in replies.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fenced => "fenced",
            Self::Expired => "expired",
            Self::Broken => "broken",
        }
    }
}

/// The sender of a command, as far as it is known.
#[derive(Clone, Debug, Default)]
pub struct Client {
    /// Host and port.
    pub address: Option<String>,
    /// The ACL user.
    pub user: Option<Box<[u8]>>,
}

/// One thing that happened to one token. Its names are [`shortened`](crate::text::shortened).
#[derive(Clone, Debug)]
pub struct Incident {
    /// What happened.
    pub kind: Kind,
    /// The database.
    pub db: u32,
    /// The lock or fence.
    pub lock: Box<[u8]>,
    /// The token.
    pub token: u64,
    /// The name of the token's holder.
    pub holder: Option<Box<[u8]>>,
    /// The client that was rejected, or broke the lock.
    pub client: Client,
}

impl Incident {
    fn has_token_of(&self, other: &Self) -> bool {
        (self.token, self.db, &self.lock) == (other.token, other.db, &other.lock)
    }

    /// Whether this incident repeats `other`. The address is ignored, because a client may reconnect for each command.
    fn repeats(&self, other: &Self) -> bool {
        self.has_token_of(other) && self.kind == other.kind && self.client.user == other.client.user
    }
}

/// An incident and its repeats.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The latest of them.
    pub incident: Incident,
    /// How many there were.
    pub count: u64,
    /// The time of the first.
    pub first: Wall,
    /// The time of the latest.
    pub last: Wall,
}

/// At most [`limits::LOG_ENTRIES`] entries.
#[derive(Debug, Default)]
pub struct Incidents(VecDeque<Entry>);

impl Incidents {
    /// Adds an incident. An unknown holder is filled in from an earlier entry with the same token, if there is one.
    pub fn add(&mut self, mut incident: Incident, now: Wall) {
        if incident.holder.is_none() {
            let mut related = self.0.iter().filter(|entry| entry.incident.has_token_of(&incident));
            incident.holder = related.find_map(|entry| entry.incident.holder.clone());
        }
        let repeated = self.0.iter().position(|entry| incident.repeats(&entry.incident));
        let earlier = repeated.and_then(|index| self.0.remove(index));
        let (count, first) = earlier.map_or((1, now), |earlier| (earlier.count + 1, earlier.first));
        self.0.truncate(limits::LOG_ENTRIES - 1);
        self.0.push_front(Entry { incident, count, first, last: now });
    }

    /// The entries, newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.0.iter()
    }
}
