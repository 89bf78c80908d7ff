//! The string of a detached lock. It is the same in all libraries: see docs/internals/protocol.md.

use std::ops::RangeInclusive;
use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_core::limits::{OWNER_BYTES_MAX, TOKEN_MAX, TTL_MS_MAX};
use lockfence_quorum::Owner;
use sha1_smol::Sha1;

use crate::error::ConfigError;

const FORMAT: &str = "lockfence1";
const CHECKSUM_DIGITS: usize = 8;

#[derive(Debug)]
pub(crate) struct Detached {
    pub(crate) name: Vec<u8>,
    pub(crate) owner: Owner,
    pub(crate) token: u64,
    pub(crate) ttl: Duration,
    pub(crate) mode: Mode,
    pub(crate) nodes: usize,
    /// The remainder of the minimum hold time.
    pub(crate) hold_at_least: Duration,
}

impl Detached {
    pub(crate) fn encode(&self) -> String {
        let mode = match self.mode {
            Mode::Limit(holders) => format!("limit{holders}"),
            mode => mode.name().to_owned(),
        };
        let (name, owner) = (hex::encode(&self.name), hex::encode(self.owner.bytes()));
        let (ttl, rest) = (self.ttl.as_millis(), self.hold_at_least.as_millis());
        let fields = format!("{FORMAT}.{name}.{owner}.{}.{ttl}.{mode}.{}.{rest}", self.token, self.nodes);
        format!("{fields}.{}", checksum(&fields))
    }

    /// The error does not quote the text: anyone who has it can release the lock.
    pub(crate) fn parse(text: &str) -> Result<Self, ConfigError> {
        let text = text.trim();
        if text.split('.').next() != Some(FORMAT) {
            return Err(ConfigError::BadDetached("it does not begin with \"lockfence1.\""));
        }
        let checked = text.rsplit_once('.').filter(|(fields, sum)| checksum(fields) == *sum);
        let (fields, _) = checked.ok_or(ConfigError::BadDetached("it was changed or cut off"))?;
        Self::of_fields(fields).ok_or(ConfigError::BadDetached("a field is missing or out of range"))
    }

    fn of_fields(fields: &str) -> Option<Self> {
        let fields: Vec<&str> = fields.split('.').collect();
        let [_, name, owner, token, ttl, mode, nodes, rest] = fields[..] else { return None };
        Some(Self {
            name: hex::decode(name).ok()?,
            owner: hex::decode(owner)
                .ok()
                .filter(|owner| (1..=OWNER_BYTES_MAX).contains(&owner.len()))?
                .into(),
            token: number(token, 1..=TOKEN_MAX)?,
            ttl: Duration::from_millis(number(ttl, 1..=TTL_MS_MAX)?),
            mode: match mode {
                "exclusive" => Mode::Exclusive,
                "shared" => Mode::Shared,
                _ => Mode::Limit(mode.strip_prefix("limit")?.parse().ok().filter(|holders| *holders > 0)?),
            },
            nodes: nodes.parse().ok()?,
            hold_at_least: Duration::from_millis(number(rest, 0..=TTL_MS_MAX)?),
        })
    }
}

fn number(text: &str, range: RangeInclusive<u64>) -> Option<u64> {
    text.parse().ok().filter(|number| range.contains(number))
}

fn checksum(fields: &str) -> String {
    let mut digits = Sha1::from(fields).digest().to_string();
    digits.truncate(CHECKSUM_DIGITS);
    digits
}

#[cfg(test)]
mod tests {
    use super::Detached;

    #[test]
    fn reads_and_writes_the_strings_of_all_libraries() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/detached.json");
        let cases: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for case in cases["valid"].as_array().unwrap() {
            let text = |field: &str| case[field].as_str().unwrap();
            let lock = Detached::parse(&format!(" {}\n", text("text"))).unwrap();
            assert_eq!(lock.name, text("name").as_bytes());
            assert_eq!(lock.owner.bytes(), text("owner").as_bytes());
            assert_eq!(lock.token, case["token"]);
            assert_eq!(lock.ttl.as_millis().to_string(), case["ttl_ms"].to_string());
            assert_eq!(lock.encode(), text("text"));
        }
        for text in cases["damaged"].as_array().unwrap() {
            assert!(Detached::parse(text.as_str().unwrap()).is_err(), "{text}");
        }
    }
}
