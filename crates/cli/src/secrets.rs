//! Keeps a password out of the output if it was typed after an address, where it counts as a host.
//!
//! Such a host stays a member of the quorum under its own name, because it may be a real one whose name resolves later.

use std::net::ToSocketAddrs as _;
use std::sync::OnceLock;

const HIDDEN: &str = "…";

static SUSPECTS: OnceLock<Vec<Suspect>> = OnceLock::new();

struct Suspect {
    host: String,
    /// The ways in which messages spell it, each with what replaces it.
    spellings: Vec<(String, String)>,
    /// Looked up only when a message has the name.
    is_unknown: OnceLock<bool>,
}

/// From now on, each of these words is hidden unless the system knows it as a host.
pub(crate) fn suspect<'w>(words: impl Iterator<Item = &'w str>) {
    SUSPECTS.get_or_init(|| words.map(Suspect::new).collect());
}

pub(crate) fn hide(text: &str) -> String {
    let mut text = text.to_owned();
    for suspect in SUSPECTS.get().into_iter().flatten() {
        for (spelling, replacement) in &suspect.spellings {
            let hidden = replace_word(&text, spelling, replacement);
            if hidden != text && suspect.is_unknown() {
                text = hidden;
            }
        }
    }
    text
}

impl Suspect {
    fn new(word: &str) -> Self {
        let before_options = word.split(['?', '#']).next().unwrap_or_default();
        let host = before_options.split('/').next().unwrap_or_default();
        let mut spellings = Vec::new();
        // As a server's name, which has the default port.
        for name in [host.to_owned(), host.to_ascii_lowercase()] {
            spellings
                .extend([6379, 26379].map(|port| (format!("{name}:{port}"), format!("{HIDDEN}:{port}"))));
        }
        // In an address that is refused, and so is quoted.
        let quoted = before_options.replace('\\', "\\\\").replace('"', "\\\"");
        spellings.extend(["://", ","].map(|sign| (format!("{sign}{quoted}\""), format!("{sign}{HIDDEN}\""))));
        spellings.retain(|_| !host.is_empty());
        Self { host: host.to_owned(), spellings, is_unknown: OnceLock::new() }
    }

    fn is_unknown(&self) -> bool {
        *self.is_unknown.get_or_init(|| (self.host.as_str(), 0).to_socket_addrs().is_err())
    }
}

/// Replaces `word`, except where it is only the end of a longer name.
fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let is_of_name = |c: char| c.is_alphanumeric() || ".-_".contains(c);
    let mut parts = text.split(word);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_inside = word.starts_with(is_of_name) && result.ends_with(is_of_name);
        result += if is_inside { word } else { replacement };
        result += part;
    }
    result
}
