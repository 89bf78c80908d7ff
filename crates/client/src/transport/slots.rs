//! Computes a key's cluster slot, and parses `CLUSTER SLOTS`.

use std::collections::{HashMap, HashSet};
use std::ops::{Range, RangeInclusive};

use crc::{CRC_16_XMODEM, Crc};
use redis::Value;

use super::wire::bytes;

const SLOTS: u16 = 16_384;
/// More than one, because a spare key's slot may be moving too.
const SPARES_PER_PRIMARY: usize = 3;

/// Slots, and their servers as `host:port`.
pub(super) struct Shard {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) primary: String,
    pub(super) primary_id: Option<Vec<u8>>,
    pub(super) replicas: Vec<String>,
}

impl Shard {
    pub(super) fn servers(&self) -> impl Iterator<Item = &String> {
        self.replicas.iter().chain([&self.primary])
    }
}

/// The shards in an answer to `CLUSTER SLOTS`.
pub(super) fn shards(answer: &Value) -> Option<Vec<Shard>> {
    answer.as_sequence()?.iter().map(shard).collect()
}

/// Whether each slot has a server.
pub(super) fn is_complete(shards: &[Shard]) -> bool {
    shards.iter().map(|shard| shard.slots.len()).sum::<usize>() == usize::from(SLOTS)
}

/// Whether two answers have a primary in common. Its address proves nothing: two containers may announce the same one.
pub(super) fn is_same_cluster(one: &[Shard], other: &[Shard]) -> bool {
    let ids: HashSet<_> = one.iter().flat_map(|shard| &shard.primary_id).collect();
    other.iter().flat_map(|shard| &shard.primary_id).any(|id| ids.contains(id))
}

fn shard(range: &Value) -> Option<Shard> {
    let [Value::Int(first), Value::Int(last), primary, replicas @ ..] = range.as_sequence()? else {
        return None;
    };
    Some(Shard {
        slots: u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?,
        primary: address(primary)?,
        primary_id: primary.as_sequence()?.get(2).and_then(bytes).map(<[u8]>::to_vec),
        replicas: replicas.iter().filter_map(address).collect(),
    })
}

fn address(server: &Value) -> Option<String> {
    let [host, Value::Int(port), ..] = server.as_sequence()? else { return None };
    Some(format!("{}:{port}", std::str::from_utf8(bytes(host).unwrap_or_default()).ok()?))
}

/// The slot of a key, which depends only on its hash tag if it has one.
pub(super) fn slot(key: &[u8]) -> u16 {
    const CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    CRC.checksum(tag(key).and_then(|tag| key.get(tag)).unwrap_or(key)) % SLOTS
}

/// The byte range of the key's hash tag.
fn tag(key: &[u8]) -> Option<Range<usize>> {
    let start = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key.get(start..)?.iter().position(|byte| *byte == b'}')?;
    (length > 0).then_some(start..start + length)
}

/// Makes up a few keys that route to each primary. They resemble `key`, so that the user's ACL patterns probably cover them.
pub(super) fn spare_keys(key: &[u8], shards: &[Shard]) -> impl Iterator<Item = Vec<u8>> {
    let (before, after) = key.split_at(tag(key).map_or(key.len(), |tag| tag.end));
    let mut found = HashMap::new();
    (0..SLOTS).filter_map(move |number| {
        // The 14-digit binary numbers hash to every slot exactly once.
        let spare = [before, format!("{number:014b}").as_bytes(), after].concat();
        let slot = slot(&spare);
        let shard = shards.iter().find(|shard| shard.slots.contains(&slot))?;
        let count = found.entry(&shard.primary).or_insert(0);
        *count += 1;
        (*count <= SPARES_PER_PRIMARY).then_some(spare)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_with_one_slot_has_a_spare_key() {
        for key in ["job", "lock:{acct:42}:a", "{}a", "a{", "}{"] {
            for only in [0, 9_999, SLOTS - 1] {
                let shards = [Shard {
                    slots: only..=only,
                    primary: "a:1".into(),
                    primary_id: None,
                    replicas: Vec::new(),
                }];
                let slots: Vec<u16> = spare_keys(key.as_bytes(), &shards).map(|spare| slot(&spare)).collect();
                assert_eq!(slots, [only], "{key}");
            }
        }
    }

    /// The expected values come from `CLUSTER KEYSLOT`.
    #[test]
    fn slots_are_those_of_the_server() {
        for (key, number) in [
            ("", 0),
            ("foo", 12182),
            ("123456789", 12739),
            ("lock:{acct:42}", slot(b"acct:42")),
            ("{}foo", 9500),
            ("foo{", 7673),
            ("a{b}{c}", slot(b"b")),
        ] {
            assert_eq!(slot(key.as_bytes()), number, "{key}");
        }
    }
}
