//! Numbers and names, as both the tables and the chart write them.

use crate::results::Entry;

/// Three significant digits, and at most one decimal: more would be noise.
pub(super) fn number(value: f64) -> String {
    if value < 10.0 {
        return format!("{value:.1}");
    }
    let step = 10_f64.powf(value.log10().floor() - 2.0).max(1.0);
    let mut digits = format!("{:.0}", (value / step).round() * step);
    for comma in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(comma, ',');
    }
    digits
}

pub(super) fn quantity(value: f64, unit: &str) -> String {
    let space = if unit.is_empty() || unit.starts_with('/') { "" } else { " " };
    format!("{}{space}{unit}", number(value))
}

pub(super) fn label(entry: &Entry) -> String {
    match &entry.tuning {
        Some(tuning) => format!("{}, {tuning}", entry.library),
        None if entry.is_ours() => entry.library.clone(),
        None => format!("{} {}", entry.library, entry.version),
    }
}
