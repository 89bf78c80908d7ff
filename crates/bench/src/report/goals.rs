//! The goals of the libraries, computed from the races.

use crate::results::{Column, Entry, Goal, Part, Race, Results, Row};

/// One to acquire, one to release.
const FEWEST_REQUESTS: f64 = 2.0;

/// A column for each language.
pub(super) fn of_libraries(results: &Results) -> Vec<Column> {
    let Some(single) = results.race(Part::Single) else { return Vec::new() };
    let column = |ours: &Entry| Column {
        title: ours.language.clone(),
        rows: rows(ours, single, results.race(Part::Quorum)),
    };
    single.entries.iter().filter(|entry| entry.is_ours()).map(column).collect()
}

fn rows(ours: &Entry, single: &Race, quorum: Option<&Race>) -> Vec<Row> {
    let same_language = |entry: &&Entry| entry.language == ours.language;
    let to_fastest = |what: &str, rate: fn(&Entry) -> f64| {
        let peers = single.entries.iter().filter(same_language).filter(|entry| !entry.is_ours());
        let fastest = peers.map(rate).reduce(f64::max)?;
        Some(Row::new(format!("{what}, to the fastest peer"), "/s", rate(ours), fastest))
    };
    let share = |servers: &str, entry: &Entry| {
        let what = format!("least share on {servers}, to an equal share");
        Row::new(what, "%", entry.holding.least_share * 100.0, 100.0).goal(Goal::AtLeast(0.95))
    };
    let wait = |on_three: &Entry| {
        let (three, one) = (on_three.holding.longest_wait_ms, ours.holding.longest_wait_ms);
        Row::new("longest wait on three servers, to one", "ms", three, one).goal(Goal::AtMost(4.0))
    };
    let requests = |count| {
        Row::new("requests for a contended lock, to two", "", count, FEWEST_REQUESTS).goal(Goal::AtMost(1.0))
    };
    let on_three =
        quorum.and_then(|race| race.entries.iter().filter(same_language).find(|entry| entry.is_ours()));

    let rows = [
        to_fastest("alone", |entry| entry.alone.per_second).map(|row| row.goal(Goal::AtLeast(1.0))),
        to_fastest("no hold", |entry| entry.no_hold.per_second),
        to_fastest("holding", |entry| entry.holding.per_second).map(|row| row.goal(Goal::AtLeast(0.95))),
        Some(share("one server", ours)),
        on_three.map(|entry| share("three servers", entry)),
        on_three.map(wait),
        ours.holding.requests.map(requests),
    ];
    rows.into_iter().flatten().collect()
}
