//! Names in messages. A name can contain any bytes; an error line cannot.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt::Write as _;

use crate::limits::{NAME_IN_ERROR_BYTES, NAME_IN_LOG_BYTES};

/// The most bytes shown of an owner that has no `name/` prefix.
const UNNAMED_OWNER_BYTES: usize = 8;

/// Quotes a name for an error message, with the escapes of the server's log (`\xff`, `\n`, `\"`).
/// A name over 64 bytes is truncated, and `...` follows the closing quote.
#[must_use]
pub fn quoted(bytes: &[u8]) -> String {
    let mut line = String::from("\"");
    for &byte in bytes.iter().take(NAME_IN_ERROR_BYTES) {
        push_escaped(&mut line, byte);
    }
    line.push('"');
    if bytes.len() > NAME_IN_ERROR_BYTES {
        line.push_str("...");
    }
    line
}

fn push_escaped(line: &mut String, byte: u8) {
    match byte {
        b'"' => line.push_str("\\\""),
        b'\\' => line.push_str("\\\\"),
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        0x20..=0x7e => line.push(char::from(byte)),
        other => {
            // Writing to a String cannot fail.
            let _ = write!(line, "\\x{other:02x}");
        }
    }
}

/// A name for `LOCK.LOG` or `LOCK.TOP`: a long one is cut, and followed by `...`.
#[must_use]
pub fn shortened(name: &[u8]) -> Box<[u8]> {
    cut(name, NAME_IN_LOG_BYTES)
}

/// The readable part of an owner: `alice` of `alice/9f3c51d0`. Never the whole owner, which is enough to release a lock.
#[must_use]
pub fn holder_name(owner: &[u8]) -> Box<[u8]> {
    let mut parts = owner.rsplitn(2, |byte| *byte == b'/');
    match (parts.next(), parts.next()) {
        (Some([_, ..]), Some(name @ [_, ..])) => shortened(name),
        _ => cut(owner, UNNAMED_OWNER_BYTES.min(owner.len() / 2)),
    }
}

fn cut(name: &[u8], len: usize) -> Box<[u8]> {
    match name.split_at_checked(len) {
        Some((start, [_, ..])) => [start, b"..."].concat().into(),
        _ => name.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::{holder_name, quoted};

    #[test]
    fn a_holders_name_is_never_its_whole_owner() {
        for (owner, name) in [
            ("web/1/9f3c", "web/1"),
            ("0123456789abcdef0123456789abcdef", "01234567..."),
            ("alice/", "ali..."),
            ("/9f3", "/9..."),
            ("a", "..."),
        ] {
            assert_eq!(&*holder_name(owner.as_bytes()), name.as_bytes());
        }
    }

    #[test]
    fn names_are_escaped_and_cut() {
        assert_eq!(quoted(b"plain:{1}"), "\"plain:{1}\"");
        assert_eq!(quoted(b"a\0\r\n\"\\\xff"), r#""a\x00\r\n\"\\\xff""#);
        assert_eq!(quoted(&[b'x'; 65]).len(), 64 + 2 + 3);
        assert_eq!(quoted(&[b'x'; 64]).len(), 64 + 2);
    }
}
