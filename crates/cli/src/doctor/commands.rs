//! Commands in remedies, which must work when they are pasted at the prompt of redis-cli.

use super::setup::{IGNORED, Server};
use crate::text::one_line;

const UNKNOWN_NAME: &str = "<master-name>";

/// The remedy that changes these settings on all sentinels of `primary`.
pub(super) fn set_on_sentinels(primary: &Server, settings: &str) -> String {
    let name = master_name(primary).map_or_else(|| UNKNOWN_NAME.to_owned(), |name| argument(name.as_bytes()));
    format!("send SENTINEL SET {name} {settings} to each sentinel")
}

/// The advice that makes the sentinels of `primary` forget the servers and sentinels that are gone.
pub(super) fn reset_sentinels(primary: &Server) -> String {
    let pattern = master_name(primary).map_or_else(|| UNKNOWN_NAME.to_owned(), exact_pattern);
    format!("send SENTINEL RESET {pattern} to each running sentinel, 30 s apart")
}

/// Adds the advice to leave a link out, unless the primary's module is too old for that.
pub(super) fn or_ignore(remedy: &str, primary: &Server, link: &str) -> String {
    if primary.setting(IGNORED).is_err() {
        return remedy.to_owned();
    }
    format!(
        "{remedy}. If nothing can ever promote {}, add it to {IGNORED} on every server instead, with CONFIG SET and in redis.conf",
        one_line(link)
    )
}

fn master_name<'a>(primary: &Server<'a>) -> Option<&'a str> {
    Some(&primary.sentinels?.as_ref().ok()?.master_name)
}

/// `SENTINEL RESET` takes a glob pattern, which must not match other names.
fn exact_pattern(name: &str) -> String {
    let mut pattern = Vec::new();
    for byte in name.bytes() {
        match byte {
            b'*' | b'?' | b'[' => pattern.extend([b'[', byte, b']']),
            b'\\' => pattern.extend([byte, byte]),
            _ => pattern.push(byte),
        }
    }
    argument(&pattern)
}

/// As the prompt of redis-cli reads it. It can control neither a shell nor a terminal.
fn argument(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.:@/".contains(byte);
    let spell = |byte: &u8| {
        let needs_no_escape = byte.is_ascii() && !byte.is_ascii_control() && !b"\"\\$`!".contains(byte);
        if needs_no_escape { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") }
    };
    let text: String = bytes.iter().map(spell).collect();
    if !bytes.is_empty() && bytes.iter().all(is_plain) { text } else { format!("\"{text}\"") }
}
