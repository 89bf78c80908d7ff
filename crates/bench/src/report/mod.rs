//! Turns the figures into tables and a chart, for the terminal and for the manual.

mod chart;
mod goals;
mod tables;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::Path;

use clap::ValueEnum as _;

use crate::results::{Part, Results};

pub(crate) const JSON: &str = "performance.json";
const CHART: &str = "performance.svg";
const SUMMARY_PAGE: &str = "performance.md";
const TABLES_PAGE: &str = "internals/benchmark.md";
/// The sections of the summary page.
const SUMMARY: [&str; 2] = ["lock", "overview"];

/// A page has each of its sections between `<!-- its name -->` and this line.
const END: &str = "<!-- end -->";

pub(crate) fn print(results: &Results) {
    for (name, text) in sections(results) {
        if let Some(text) = text {
            println!("## {name}\n\n{text}");
        }
    }
}

/// Prints the goals, and fails if a limit is crossed.
pub(crate) fn check(results: &Results) -> Result<(), String> {
    let goals = goals::all(results);
    println!("## goals\n\n{}", tables::goals(&goals));
    println!("Goals missed: {}", goals.iter().filter(|judged| judged.misses_goal()).count());
    let failed = goals.iter().filter(|judged| judged.fails());
    let failed: Vec<_> = failed.map(|judged| format!("{}, {}", judged.place, judged.row.what)).collect();
    if failed.is_empty() { Ok(()) } else { Err(format!("beyond the limit: {}", failed.join("; "))) }
}

pub(crate) fn save(results: &Results, folder: &Path) -> Result<(), Box<dyn Error>> {
    fs::write(folder.join(JSON), serde_json::to_string_pretty(results)? + "\n")?;
    Ok(fs::write(folder.join(CHART), chart::draw(results))?)
}

pub(crate) fn publish(results: &Results, docs: &Path) -> Result<(), Box<dyn Error>> {
    for file in [SUMMARY_PAGE, TABLES_PAGE] {
        let page = fill(file, fs::read_to_string(docs.join(file))?, results)?;
        fs::write(docs.join(file), page)?;
    }
    save(results, docs)
}

fn page_of(section: &str) -> &'static str {
    if SUMMARY.contains(&section) { SUMMARY_PAGE } else { TABLES_PAGE }
}

fn fill(file: &str, mut page: String, results: &Results) -> Result<String, String> {
    for (name, text) in sections(results).into_iter().filter(|(name, _)| page_of(name) == file) {
        let mark = format!("<!-- {name} -->");
        let missing = || format!("{file} needs {mark} and then {END}");
        let start = page.find(&mark).ok_or_else(missing)? + mark.len();
        let end = start + page[start..].find("<!--").ok_or_else(missing)?;
        if !page[end..].starts_with(END) {
            return Err(missing());
        }
        page.replace_range(start..end, &format!("\n\n{}\n", text.as_deref().unwrap_or("Not measured.\n")));
    }
    Ok(page)
}

/// The name of each section, and its text if it was measured.
fn sections(results: &Results) -> Vec<(String, Option<String>)> {
    let mut sections = vec![
        ("overview".to_owned(), tables::overview(results.columns(Part::Cycle))),
        ("summary".to_owned(), tables::summary(results)),
    ];
    for &part in Part::value_variants().iter().filter(|part| part.has_table()) {
        let columns = results.columns(part);
        let table = match part {
            Part::Lock => tables::lock(columns),
            Part::Batch => tables::round_trips(columns),
            Part::Readers => tables::quantities(columns),
            _ => results.race(part).map(tables::race).or_else(|| tables::columns(columns)),
        };
        sections.push((part.name(), table));
    }
    sections.push(("machine".to_owned(), Some(machines(results))));
    sections
}

fn machines(results: &Results) -> String {
    let mut machines = BTreeMap::<_, Vec<_>>::new();
    for (part, measured) in results.0.iter().filter(|(part, _)| part.has_table()) {
        machines.entry(measured.machine.title()).or_default().push(format!("`{}`", part.name()));
    }
    let rows: Vec<_> =
        machines.iter().map(|(machine, parts)| format!("| {machine} | {} |\n", parts.join(", "))).collect();
    format!("| Machine | Parts |\n|---|---|\n{}", rows.concat())
}
