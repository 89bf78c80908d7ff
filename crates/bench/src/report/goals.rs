//! The project's own goals, for `--check`. Those of the libraries are computed from the races.

use crate::limits;
use crate::results::{Column, Entry, Goal, Part, Race, Results, Rivalry, Row};

/// One to acquire, one to release.
const FEWEST_REQUESTS: f64 = 2.0;

/// A row that has a goal, a limit or both.
pub(super) struct Judged {
    /// The row's part and column.
    pub(super) place: String,
    pub(super) row: Row,
    pub(super) limit: Option<Goal>,
}

impl Judged {
    pub(super) fn misses_goal(&self) -> bool {
        self.row.goal.is_some_and(|goal| !self.row.meets(goal))
    }

    pub(super) fn fails(&self) -> bool {
        self.limit.is_some_and(|limit| !self.row.meets(limit))
    }
}

pub(super) fn all(results: &Results) -> Vec<Judged> {
    let mut all = Vec::new();
    for &part in results.0.keys() {
        for Column { title, rows } in results.columns(part) {
            let place = format!("{}: {title}", part.name());
            let judge =
                |row: &Row| Judged { place: place.clone(), row: row.clone(), limit: limits::of(part, row) };
            all.extend(rows.iter().map(judge));
        }
    }
    for Column { title, rows } in of_libraries(results) {
        all.extend(rows.into_iter().map(|row| Judged { place: title.clone(), row, limit: None }));
    }
    all.retain(|judged| judged.row.goal.is_some() || judged.limit.is_some());
    all
}

/// A column for each language.
fn of_libraries(results: &Results) -> impl Iterator<Item = Column> {
    results.rivalries_on_one_server().map(|rivalry| {
        let rows = rates(&rivalry).into_iter().chain(fairness(&rivalry, results.race(Part::Quorum)));
        Column { title: rivalry.title(), rows: rows.flatten().collect() }
    })
}

/// Go and Java each have one library to match. The others have the fastest peer.
fn rates(rivalry: &Rivalry<'_>) -> [Option<Row>; 2] {
    let at_least = |ratio| move |row: Row| row.goal(Goal::AtLeast(ratio));
    let to = |library: &str, ratio: f64| {
        let rivalry = rivalry.only(library);
        [
            rivalry.rate(&format!("alone, to {library}"), |entry| &entry.alone).map(at_least(ratio)),
            rivalry.rate(&format!("no hold, to {library}"), |entry| &entry.no_hold).map(at_least(ratio)),
        ]
    };
    match rivalry.ours.language.as_str() {
        "Go" => to("redsync", 1.0),
        "Java" => to("redisson", 2.0),
        _ => [
            rivalry.rate("alone, to the fastest peer", |entry| &entry.alone).map(at_least(1.0)),
            rivalry.rate("holding, to the fastest peer", |entry| &entry.holding).map(at_least(0.95)),
        ],
    }
}

fn fairness(rivalry: &Rivalry<'_>, quorum: Option<&Race>) -> [Option<Row>; 5] {
    let ours = rivalry.ours;
    let share = |servers: &str, entry: &Entry| {
        let what = format!("least share on {servers}, to an equal share");
        Row::new(what, "%", entry.holding.least_share * 100.0, 100.0).goal(Goal::AtLeast(0.95))
    };
    let wait = |on_three: &Entry| {
        let (three, one) = (on_three.holding.longest_wait_ms(), ours.holding.longest_wait_ms());
        Row::new("longest wait on three servers, to one", "ms", three, one).goal(Goal::AtMost(4.0))
    };
    let requests = |count| {
        Row::new("requests for a contended lock, to two", "", count, FEWEST_REQUESTS).goal(Goal::AtMost(1.0))
    };
    let mut on_three = quorum.into_iter().flat_map(Race::rivalries).map(|rivalry| rivalry.ours);
    let on_three = on_three.find(|entry| entry.language == ours.language);
    [
        rivalry.wait("longest wait, to the fairest peer").map(|row| row.goal(Goal::AtMost(1.0))),
        Some(share("one server", ours)),
        on_three.map(|entry| share("three servers", entry)),
        on_three.map(wait),
        // Java asks once before it blocks, so that a free lock needs no second connection or thread.
        ours.holding.requests.filter(|_| ours.language != "Java").map(requests),
    ]
}
