//! Tables in Markdown.

use super::text::{label, quantity};
use crate::results::{Column, Goal, Race, Results, Rivalry, Row};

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

pub(super) fn goals(goals: &[(String, Row)]) -> String {
    let mut table = "| | | measured | goal | |\n|---|---|---:|---|---|\n".to_owned();
    for (title, row) in goals {
        let goal = match row.goal {
            Some(Goal::AtLeast(ratio)) => format!("≥ {ratio}×"),
            Some(Goal::AtMost(ratio)) => format!("≤ {ratio}×"),
            None => continue,
        };
        let verdict = if row.meets_goal() { "met" } else { "**missed**" };
        table += &line(&[title.clone(), row.what.clone(), figure(row), goal, verdict.to_owned()]);
    }
    table
}

/// The first column decides which rows there are.
fn grid(columns: &[Column], cell: fn(&Row) -> String) -> Option<String> {
    let rows = &columns.first()?.rows;
    let titles: Vec<&str> = columns.iter().map(|column| column.title.as_str()).collect();
    let mut table = format!("| | {} |\n|---|{}\n", titles.join(" | "), "---:|".repeat(columns.len()));
    for Row { what, .. } in rows {
        let mut cells = vec![what.clone()];
        for column in columns {
            cells.push(column.rows.iter().find(|row| row.what == *what).map_or("–".to_owned(), cell));
        }
        table += &line(&cells);
    }
    Some(table)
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
