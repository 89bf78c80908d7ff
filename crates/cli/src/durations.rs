//! Durations, as people type and read them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockfence_client::Wait;

use crate::text;

/// A plain number from here on may be meant as milliseconds, which the server's commands take.
const LIKE_MILLISECONDS: u64 = 1000;

/// Such as `30s`, `1H 30m` or `500ms`; a plain number is in seconds.
pub(crate) fn parse(typed: &str) -> Result<Duration, String> {
    let typed = typed.trim();
    if let Ok(seconds) = typed.parse() {
        let time = Duration::from_secs(seconds);
        if seconds >= LIKE_MILLISECONDS {
            let meaning = shown(time);
            text::say(&format!("warning: {typed} means seconds ({meaning}): write {typed}s, or {typed}ms"));
        }
        return Ok(time);
    }
    if typed.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M is ambiguous: write m for minutes, or months".to_owned());
    }
    let fraction = typed.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let time = fraction.or_else(|| humantime::parse_duration(&typed.to_lowercase()).ok());
    time.ok_or_else(|| "write it like 30s, 5m or 1h30m".to_owned())
}

pub(crate) fn parse_above_zero(typed: &str) -> Result<Duration, String> {
    Some(parse(typed)?).filter(|time| !time.is_zero()).ok_or_else(|| "it must be above 0".to_owned())
}

/// A duration, or `forever`.
pub(crate) fn parse_wait(typed: &str) -> Result<Wait, String> {
    if typed.eq_ignore_ascii_case("forever") { Ok(Wait::Forever) } else { parse(typed).map(Wait::UpTo) }
}

/// In whole seconds, or in milliseconds if it is shorter than one second.
pub(crate) fn shown(time: Duration) -> String {
    let whole = Duration::from_secs(time.as_secs());
    let rounded = if whole.is_zero() { Duration::from_millis(ms(time)) } else { whole };
    humantime::format_duration(rounded).to_string()
}

/// Like [`shown`], but with tenths of a second below a minute.
pub(crate) fn in_tenths(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 1..60 => format!("{seconds}.{}s", time.subsec_millis() / 100),
        _ => shown(time),
    }
}

pub(crate) fn exact(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// In milliseconds.
pub(crate) fn since_1970(time: SystemTime) -> u64 {
    ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{ms, parse};

    #[test]
    fn units_are_read_in_either_case() {
        for (typed, expected) in [
            ("30S", 30_000),
            ("1H", 3_600_000),
            ("1H 30m", 5_400_000),
            ("500MS", 500),
            ("5 Min", 300_000),
            ("1.5h", 5_400_000),
            ("0.5", 500),
            (" 30 ", 30_000),
        ] {
            assert_eq!(parse(typed).map(ms), Ok(expected), "{typed}");
        }
    }

    #[test]
    fn what_is_unclear_is_refused() {
        for typed in ["5M", "5 M", "1H30M", "5M30S"] {
            assert!(parse(typed).unwrap_err().contains("ambiguous"), "{typed}");
        }
        for typed in ["", "-1", "inf", "NaN", "1h30", "1:30", "1,5s", "99999999999999999999999"] {
            assert!(parse(typed).unwrap_err().contains("like 30s"), "{typed}");
        }
    }
}
