//! What people read.

use std::io::{self, Write as _};

use lockfence_client::Owner;
use lockfence_client::admin::Mode;

use crate::stderr;

/// Prints data. A closed pipe is an error, not a panic.
pub(crate) fn print(text: &str) -> io::Result<()> {
    io::stdout().lock().write_all(text.as_bytes())
}

/// Prints a message for people.
pub(crate) fn say(message: &str) {
    stderr::write(format!("lockfence: {}\n", readable(message)));
}

/// Text that cannot control a terminal.
fn readable(text: &str) -> String {
    let escaped = |c: char| match c {
        '\'' | '"' | '\\' | '\n' => c.to_string(),
        _ => c.escape_debug().to_string(),
    };
    text.chars().map(escaped).collect()
}

/// A name that cannot pass for a line of its own either.
pub(crate) fn one_line(name: impl ToString) -> String {
    readable(&name.to_string()).replace('\n', "\\n")
}

/// The name of an owner. The rest is a credential.
pub(crate) fn holder(owner: &Owner) -> String {
    owner.name().map_or_else(|| owner.to_string(), lossy)
}

pub(crate) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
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
