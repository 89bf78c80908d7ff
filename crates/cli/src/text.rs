//! What people read.

use std::io::{self, BufWriter, Write as _};

use lockfence_client::Owner;
use lockfence_client::admin::Mode;
use unicode_width::UnicodeWidthStr as _;

use crate::stderr;

/// Prints data. A closed pipe is an error, not a panic.
pub(crate) fn print(text: &str) -> io::Result<()> {
    io::stdout().lock().write_all(text.as_bytes())
}

/// Prints data that is too large to be joined first.
pub(crate) fn print_all(parts: impl IntoIterator<Item = String>) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    parts.into_iter().try_for_each(|part| out.write_all(part.as_bytes()))?;
    out.flush()
}

/// Prints a message for people.
pub(crate) fn say(message: &str) {
    stderr::write(as_said(message));
}

/// How many lines a message takes on a terminal of this width.
pub(crate) fn height(message: &str, width: usize) -> usize {
    as_said(message).lines().map(|line| line.width().div_ceil(width.max(1))).sum()
}

fn as_said(message: &str) -> String {
    format!("lockfence: {}\n", readable(message))
}

/// Whether a character controls a terminal, or cannot be seen.
pub(crate) fn is_hidden(c: char) -> bool {
    /// Persian, Indic scripts and emoji need the two joiners, and macOS puts the narrow space into file names.
    const ORDINARY: [char; 3] = ['\u{200c}', '\u{200d}', '\u{202f}'];
    if c.is_ascii() {
        return c.is_ascii_control();
    }
    // `escape_debug` leaves a combining mark alone if it follows a letter.
    !ORDINARY.contains(&c) && format!("a{c}").escape_debug().count() > 2
}

/// Text that cannot control a terminal.
fn readable(text: &str) -> String {
    let mut readable = String::with_capacity(text.len());
    for c in text.chars() {
        if c != '\n' && is_hidden(c) {
            readable.extend(c.escape_debug());
        } else {
            readable.push(c);
        }
    }
    readable
}

/// A name that cannot pass for a line of its own either.
pub(crate) fn one_line(name: impl ToString) -> String {
    readable(&name.to_string()).replace('\n', "\\n")
}

/// The name of an owner. The rest is a credential.
pub(crate) fn holder(owner: &Owner) -> String {
    owner.name().map_or_else(|| owner.to_string(), from_bytes)
}

/// A lock's name as tables show it. Different names stay different.
pub(crate) fn lock(name: &[u8]) -> String {
    let shown = escaped(name, is_hidden).replace("  ", r" \x20");
    // Two spaces end a table's cell, and nobody can see one at the end.
    shown.strip_suffix(' ').map(|rest| format!(r"{rest}\x20")).unwrap_or(shown)
}

/// Bytes as text, for JSON. Different bytes stay different.
pub(crate) fn from_bytes(bytes: &[u8]) -> String {
    escaped(bytes, |_| false)
}

/// Writes `\xff` for each byte that is not UTF-8, or is part of a character that `must_escape`. A backslash stays as it is,
/// as in `App\Job`, unless it looks like the start of such an escape.
fn escaped(bytes: &[u8], must_escape: fn(char) -> bool) -> String {
    let escapes = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!(r"\x{byte:02x}")));
    let is_like_escape = |text: &[u8]| matches!(text, [b'\\', b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, c) in chunk.valid().char_indices() {
            if must_escape(c) || chunk.valid().as_bytes().get(at..).is_some_and(is_like_escape) {
                text += &escapes(c.to_string().as_bytes());
            } else {
                text.push(c);
            }
        }
        text += &escapes(chunk.invalid());
    }
    text
}

pub(crate) fn mode(mode: Mode) -> String {
    match mode {
        Mode::Limit(n) => format!("limit {n}"),
        mode => mode.name().to_owned(),
    }
}

pub(crate) fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}
