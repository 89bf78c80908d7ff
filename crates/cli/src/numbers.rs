//! Numbers on the command line. An error shows the range.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The most holders that the module allows.
const LIMIT_MAX: u32 = 1_000_000;

pub(crate) fn within<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: Clone + Display + FromStr + PartialOrd,
{
    move |typed| parse("it", typed, &range)
}

pub(crate) fn parse_limit(typed: &str) -> Result<u32, String> {
    parse("the limit", typed, &(1..=LIMIT_MAX))
}

fn parse<T: Display + FromStr + PartialOrd>(
    what: &str,
    typed: &str,
    range: &RangeInclusive<T>,
) -> Result<T, String> {
    let number = typed.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("{what} must be a whole number from {} to {}", range.start(), range.end()))
}
