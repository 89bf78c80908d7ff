//! What people read and type.

use std::io::{self, Write as _};
use std::time::Duration;

use comfy_table::{Table, presets};
use lockfence_client::Owner;

/// Prints data. A closed pipe is an error, not a panic.
pub(crate) fn print(text: &str) -> io::Result<()> {
    io::stdout().lock().write_all(text.as_bytes())
}

/// Prints a message for people.
pub(crate) fn say(message: &str) {
    let _ = io::stderr().lock().write_all(format!("lockfence: {}\n", readable(message)).as_bytes());
}

/// Text that cannot control a terminal.
pub(crate) fn readable(text: &str) -> String {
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
    owner.name().map_or_else(|| owner.to_string(), |name| String::from_utf8_lossy(name).into_owned())
}

/// Such as `30s`, `1h 30m` or `500ms`; a plain number is in seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    humantime::parse_duration(text).map_err(|_| "write it like 30s, 5m or 1h30m".to_owned())
}

/// A duration in whole seconds, or in milliseconds if it is shorter than one second.
pub(crate) fn duration(ms: u64) -> String {
    let exact = Duration::from_millis(ms);
    let whole = Duration::from_secs(exact.as_secs());
    humantime::format_duration(if whole.is_zero() { exact } else { whole }).to_string()
}

/// Columns that people can read and awk can cut.
pub(crate) fn table<'a>(
    headings: impl IntoIterator<Item = &'a str>,
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headings);
    for row in rows {
        table.add_row(row.iter().map(one_line));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}
