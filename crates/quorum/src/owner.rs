//! The owner name of a lock's holder: a credential, so it is never shown in full.

use std::fmt;

/// How many bytes of an owner without a name are shown.
const SHOWN: usize = 8;

/// The string that identifies a lock's holder to the server.
///
/// Anyone who knows it can release or extend the lock, so `Display`, `Debug` and errors redact it. It normally has the form
/// `<name>/<random ID>`, and they show only the name. If it has no name, they show a short prefix such as `9b2d7c1e…`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(Vec<u8>);

impl Owner {
    /// Returns the full string that identifies the holder, for use with `LOCK.EXTEND` or `LOCK.RELEASE`. Keep it out of logs.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Converts the owner into its unredacted bytes. Keep them out of logs.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Returns the holder's name, which is safe to log, or `None` if the owner string contains no name.
    ///
    /// An owner string normally has the form `<name>/<random ID>`. The name is everything before the last slash.
    #[must_use]
    pub fn name(&self) -> Option<&[u8]> {
        let slash = self.0.iter().rposition(|byte| *byte == b'/')?;
        self.0.get(..slash).filter(|name| !name.is_empty())
    }
}

impl From<Vec<u8>> for Owner {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl From<&[u8]> for Owner {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{}", name.escape_ascii()),
            None => {
                write!(f, "{}…", self.0.get(..SHOWN.min(self.0.len() / 2)).unwrap_or_default().escape_ascii())
            }
        }
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::Owner;

    #[test]
    fn an_owner_is_shown_by_its_name_and_never_whole() {
        for (owner, shown) in [
            ("worker-1/0123456789abcdef", "worker-1"),
            ("host:7/thread/9f3c51d0", "host:7/thread"),
            ("\x1b[2J/9f3c51d0", r"\x1b[2J"),
            ("9b2d7c1e-0000-4000-8000-123456789abc", "9b2d7c1e…"),
            ("/9f3c51d0", "/9f3…"),
            ("alice", "al…"),
            ("a", "…"),
            ("", "…"),
        ] {
            let is = Owner::from(owner.as_bytes());
            assert_eq!((is.to_string(), format!("{is:?}")), (shown.to_owned(), format!("\"{shown}\"")));
            assert_eq!(is.bytes(), owner.as_bytes());
        }
    }
}
