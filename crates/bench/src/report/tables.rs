//! Tables in Markdown.

use super::goals::Judged;
use super::text::{label, number, quantity};
use crate::results::{Column, Goal, ROUND_TRIPS, Race, Results, Rivalry, Row};

pub(super) fn race(race: &Race) -> String {
    let mut table = format!(
        "{} ({}):\n\n\
         | | library | alone | no hold | holding | longest wait | least share |\n\
         |---|---|---:|---:|---:|---:|---:|\n",
        race.title, race.server
    );
    for entry in &race.entries {
        table += &line(&[
            entry.language.clone(),
            if entry.is_ours() { format!("**{}**", label(entry)) } else { label(entry) },
            quantity(entry.alone.per_second(), "/s"),
            quantity(entry.no_hold.per_second(), "/s"),
            quantity(entry.holding.per_second(), "/s"),
            quantity(entry.holding.longest_wait_ms(), "ms"),
            format!("{:.0} %", entry.holding.least_share * 100.0),
        ]);
    }
    table
}

/// Where lockfence wins and where it loses: a column for each language.
pub(super) fn summary(results: &Results) -> Option<String> {
    let column = |rivalry: Rivalry<'_>| {
        let rows = vec![
            rivalry.wait("longest wait")?,
            rivalry.rate("rate alone", |entry| &entry.alone)?,
            rivalry.rate("rate with no hold", |entry| &entry.no_hold)?,
            rivalry.rate("rate while holding", |entry| &entry.holding)?,
        ];
        Some(Column { title: rivalry.title(), rows })
    };
    grid(&results.rivalries_on_one_server().filter_map(column).collect::<Vec<_>>(), ratio)
}

/// Only the median ratios, for readers who do not need the rates and the spread.
pub(super) fn overview(columns: &[Column]) -> Option<String> {
    grid(columns, |row| format!("{:.2}×", row.ratio()))
}

pub(super) fn columns(columns: &[Column]) -> Option<String> {
    grid(columns, figure)
}

/// Round trips and processor time beside those of the peer, and throughput as a ratio.
pub(super) fn lock(columns: &[Column]) -> Option<String> {
    grid(columns, |row| {
        let (ours, ratio) = (number(row.ours), row.ratio());
        match row.unit.as_str() {
            ROUND_TRIPS => format!("{ours} vs. {}", number(row.theirs)),
            "/s" => format!("{ratio:.2}×"),
            unit => format!("{ours} vs. {}, {ratio:.2}×", quantity(row.theirs, unit)),
        }
    })
}

/// Only the figures, without their baselines.
pub(super) fn quantities(columns: &[Column]) -> Option<String> {
    grid(columns, |row| quantity(row.ours, &row.unit))
}

/// The baseline of each row is one round trip.
pub(super) fn round_trips(columns: &[Column]) -> Option<String> {
    grid(columns, |row| number(row.ratio()))
}

pub(super) fn goals(goals: &[Judged]) -> String {
    let mut table = "| | | measured | goal | limit | |\n|---|---|---:|---|---|---|\n".to_owned();
    for judged in goals {
        let Judged { place, row, limit } = judged;
        let verdict = match (judged.fails(), judged.misses_goal()) {
            (true, _) => "**failed**",
            (false, true) => "missed",
            (false, false) => "ok",
        };
        let cells = [
            place.clone(),
            row.what.clone(),
            figure(row),
            bound(row.goal),
            bound(*limit),
            verdict.to_owned(),
        ];
        table += &line(&cells);
    }
    table
}

fn bound(bound: Option<Goal>) -> String {
    let rounded = |ratio: f64| (ratio * 100.0).round() / 100.0;
    match bound {
        Some(Goal::AtLeast(ratio)) => format!("≥ {}×", rounded(ratio)),
        Some(Goal::AtMost(ratio)) => format!("≤ {}×", rounded(ratio)),
        None => "–".to_owned(),
    }
}

fn grid(columns: &[Column], cell: fn(&Row) -> String) -> Option<String> {
    if columns.is_empty() {
        return None;
    }
    let titles: Vec<&str> = columns.iter().map(|column| column.title.as_str()).collect();
    let mut table = format!("| | {} |\n|---|{}\n", titles.join(" | "), "---:|".repeat(columns.len()));
    for what in row_titles(columns) {
        let mut cells = vec![what.clone()];
        for column in columns {
            cells.push(column.rows.iter().find(|row| row.what == *what).map_or("–".to_owned(), cell));
        }
        table += &line(&cells);
    }
    Some(table)
}

/// Merges the rows of all columns. A row that earlier columns lack follows its predecessor in its own column.
fn row_titles(columns: &[Column]) -> Vec<&String> {
    let mut titles = Vec::new();
    for column in columns {
        let mut next = 0;
        for Row { what, .. } in &column.rows {
            let known = titles.iter().position(|&title| title == what);
            if known.is_none() {
                titles.insert(next, what);
            }
            next = known.unwrap_or(next) + 1;
        }
    }
    titles
}

fn figure(row: &Row) -> String {
    format!("{}, {}", quantity(row.ours, &row.unit), ratio(row))
}

fn ratio(row: &Row) -> String {
    let ratio = row.ratio();
    let decimals = if ratio < 0.095 { 3 } else { 2 };
    match row.spread {
        Some((lower, upper)) => format!("{ratio:.decimals$}× ({lower:.decimals$}–{upper:.decimals$})"),
        None => format!("{ratio:.decimals$}×"),
    }
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}
