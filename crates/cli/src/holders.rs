//! The names of holders in a table. An owner without a name is shown only in part, because it can release its lock.

use std::collections::HashMap;

use lockfence_client::Owner;

use crate::text;

/// At most so many bytes of an owner's start and end are shown, and together at most half of the owner.
const START: usize = 8;
const END: usize = 4;

/// Gives different owners without a name different texts.
#[derive(Default)]
pub(crate) struct Holders {
    /// For each short form, the number of each owner that has it.
    alike: HashMap<String, HashMap<Vec<u8>, usize>>,
}

impl Holders {
    pub(crate) fn name(&mut self, owner: &Owner) -> String {
        if owner.name().is_some() {
            return text::holder(owner);
        }
        // Names such as `worker-1` differ at their end.
        let bytes = owner.bytes();
        let (_, end) = bytes.split_at(bytes.len() - END.min(bytes.len() / 4));
        let (start, _) = bytes.split_at(START.min(bytes.len() / 2 - end.len()));
        let short = format!("{}…{}", start.escape_ascii(), end.escape_ascii());
        let numbers = self.alike.entry(short.clone()).or_default();
        let next = numbers.len() + 1;
        match *numbers.entry(bytes.to_vec()).or_insert(next) {
            1 => short,
            number => format!("{short}#{number}"),
        }
    }
}
