//! Tables in Markdown.

use super::text::{label, quantity};
use crate::results::{Column, Goal, Race, Row};

pub(super) fn race(race: &Race) -> String {
    let mut table = format!(
        "{} ({}):\n\n\
         | | library | alone | no hold | longest wait | holding | longest wait | least share |\n\
         |---|---|---:|---:|---:|---:|---:|---:|\n",
        race.title, race.server
    );
    for entry in &race.entries {
        table += &line(&[
            entry.language.clone(),
            if entry.is_ours() { format!("**{}**", label(entry)) } else { label(entry) },
            quantity(entry.alone.per_second, "/s"),
            quantity(entry.no_hold.per_second, "/s"),
            quantity(entry.no_hold.longest_wait_ms, "ms"),
            quantity(entry.holding.per_second, "/s"),
            quantity(entry.holding.longest_wait_ms, "ms"),
            format!("{:.0} %", entry.holding.least_share * 100.0),
        ]);
    }
    table
}

/// The first column decides which rows there are.
pub(super) fn columns(columns: &[Column]) -> Option<String> {
    let rows = &columns.first()?.rows;
    let titles: Vec<&str> = columns.iter().map(|column| column.title.as_str()).collect();
    let mut table =
        format!("| | {} | goal |\n|---|{}---|\n", titles.join(" | "), "---:|".repeat(columns.len()));
    for Row { what, goal, .. } in rows {
        let mut cells = vec![what.clone()];
        for column in columns {
            cells.push(column.rows.iter().find(|row| row.what == *what).map_or("–".to_owned(), cell));
        }
        cells.push(match goal {
            Some(Goal::AtLeast(ratio)) => format!("≥ {ratio} ×"),
            Some(Goal::AtMost(ratio)) => format!("≤ {ratio} ×"),
            None => "–".to_owned(),
        });
        table += &line(&cells);
    }
    Some(table)
}

fn cell(row: &Row) -> String {
    let ratio = row.ratio();
    let decimals = if ratio < 0.1 { 3 } else { 2 };
    let missed = if row.meets_goal() { "" } else { " **missed**" };
    format!("{}, {ratio:.decimals$} ×{missed}", quantity(row.ours, &row.unit))
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}
