//! What makes `--check` fail.
//!
//! A goal says how lockfence should compare with a peer. Several goals are not met, and others are met only on some
//! machines, so a missed goal is merely shown. A limit lies beyond the noise, and crossing it means a real slowdown.

use std::io;
use std::iter::zip;

use crate::results::Goal::{self, AtLeast, AtMost};
use crate::results::{Part, ROUND_TRIPS, Row};

/// The goal of a row, and its own limit if it has one.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    goal: Goal,
    limit: Option<Goal>,
}

impl Bounds {
    /// A least ratio that the check only shows.
    pub(crate) const fn shown(goal: f64) -> Self {
        Self { goal: AtLeast(goal), limit: None }
    }

    /// A least ratio that the check holds, with a margin of a tenth for the noise.
    pub(crate) const fn held(goal: f64) -> Self {
        Self::at_least(goal, 0.9 * goal)
    }

    pub(crate) const fn at_least(goal: f64, limit: f64) -> Self {
        Self { goal: AtLeast(goal), limit: Some(AtLeast(limit)) }
    }

    pub(crate) const fn at_most(goal: f64, limit: f64) -> Self {
        Self { goal: AtMost(goal), limit: Some(AtMost(limit)) }
    }

    pub(crate) fn on(self, row: Row) -> Row {
        Row { goal: Some(self.goal), limit: self.limit, ..row }
    }
}

/// `parts`, and the comparisons with the previous release that cover the same code.
pub(crate) fn with_guards(parts: &[Part]) -> Vec<Part> {
    let guards = |part: &Part| match part {
        Part::Lock | Part::Cycle => &[Part::Released][..],
        Part::Single | Part::Java | Part::Quorum | Part::Durable | Part::Contention => {
            &[Part::Released, Part::Fairness]
        }
        Part::Batch | Part::Readers => &[Part::Shared],
        Part::Acquire | Part::Fenced | Part::Memory => &[Part::Module],
        _ => &[],
    };
    let mut all: Vec<Part> = parts.iter().chain(parts.iter().flat_map(guards)).copied().collect();
    all.sort();
    all.dedup();
    all
}

/// The limit for the ratio of a row.
pub(crate) fn of(part: Part, row: &Row) -> Option<Goal> {
    row.limit.or_else(|| of_part(part, row))
}

/// The limit for a row that has none of its own.
fn of_part(part: Part, row: &Row) -> Option<Goal> {
    match (part, row.unit.as_str()) {
        // Compared with the previous release.
        (Part::Released, _) => Some(AtLeast(0.8)),
        (Part::Shared, _) => Some(AtLeast(0.7)),
        (Part::Fairness, "ms") => Some(AtMost(1.5)),
        (Part::Fairness, "%") => Some(AtLeast(0.9)),
        (Part::Fairness, "/s") => Some(AtLeast(0.75)),
        (Part::Fairness, _) => Some(AtMost(1.2)),
        (Part::Module, "B") => Some(AtMost(1.05)),
        (Part::Module, _) => Some(AtMost(1.15)),
        // These goals only need a margin.
        (Part::Lock, ROUND_TRIPS) | (Part::Others, _) => row.goal.map(|goal| goal.relaxed(1.15)),
        (Part::Confirmed | Part::Handover | Part::Load, _) => row.goal.map(|goal| goal.relaxed(1.5)),
        _ => None,
    }
}

pub(crate) fn is_crossed(part: Part, row: &Row) -> bool {
    of(part, row).is_some_and(|limit| !row.meets(limit))
}

/// Measures again if a limit is crossed, so that a row fails only if it crosses its limit twice. `measure` must start new
/// processes: one process can be slower than another of the same program for all its life, which more rounds do not cure.
pub(crate) fn confirmed(
    part: Part,
    mut measure: impl FnMut() -> io::Result<Vec<Row>>,
) -> io::Result<Vec<Row>> {
    let first = measure()?;
    let Some(row) = first.iter().find(|row| is_crossed(part, row)) else { return Ok(first) };
    eprintln!("measuring again: {} is {:.2}×", row.what, row.ratio());
    let pick = |(first, second)| if is_crossed(part, &first) { second } else { first };
    Ok(zip(first, measure()?).map(pick).collect())
}

#[cfg(test)]
mod tests {
    use super::{confirmed, is_crossed, with_guards};
    use crate::results::{Part, Row};

    /// The longest waits of unchanged libraries in five rounds, in ms. These are the noisiest that were recorded.
    const NODE_WAITS: [f64; 5] = [25.2, 31.7, 24.9, 42.6, 42.6];
    const GO_WAITS: [f64; 5] = [21.6, 26.8, 20.1, 35.0, 46.9];
    /// Recorded ratios between the rates of two releases.
    const RATES: [f64; 12] = [1.0, 1.01, 0.98, 0.96, 0.94, 0.95, 1.01, 0.92, 0.99, 0.97, 0.99, 1.06];

    fn rate(ratio: f64) -> Row {
        Row::new("rate", "/s", ratio, 1.0)
    }

    #[test]
    fn recorded_rates_pass_until_they_drop_by_a_third() {
        for ratio in RATES {
            for part in [Part::Released, Part::Fairness] {
                assert!(!is_crossed(part, &rate(ratio)), "{ratio}");
                assert!(is_crossed(part, &rate(ratio / 1.5)), "{ratio}");
            }
        }
    }

    #[test]
    fn recorded_waits_pass_in_any_rotation_until_they_double() {
        for waits in [NODE_WAITS, GO_WAITS] {
            for shift in 0..waits.len() {
                let mut earlier = waits;
                earlier.rotate_left(shift);
                let fails =
                    |waits: [f64; 5]| is_crossed(Part::Fairness, &Row::of_rounds("", "ms", &waits, &earlier));
                assert!(!fails(waits), "{earlier:?}");
                assert!(fails(waits.map(|wait| 2.0 * wait)), "{earlier:?}");
            }
        }
    }

    #[test]
    fn a_smaller_share_or_an_extra_request_fails() {
        let fails = |unit, ours, theirs| is_crossed(Part::Fairness, &Row::new("", unit, ours, theirs));
        assert_eq!([fails("%", 98.3, 99.7), fails("%", 77.0, 98.3)], [false, true]);
        assert_eq!([fails("", 2.03, 2.0), fails("", 4.0, 3.05)], [false, true]);
    }

    #[test]
    fn a_row_fails_only_if_it_crosses_its_limit_twice() {
        let ratios = |attempts: &[[f64; 3]]| {
            let mut attempts = attempts.iter();
            let rows = confirmed(Part::Released, || Ok(attempts.next().unwrap().map(rate).into())).unwrap();
            rows.iter().map(Row::ratio).collect::<Vec<_>>()
        };
        assert_eq!(ratios(&[[1.0, 0.9, 0.8]]), [1.0, 0.9, 0.8]);
        assert_eq!(ratios(&[[0.7, 0.9, 0.5], [1.0, 0.7, 0.6]]), [1.0, 0.9, 0.6]);
    }

    #[test]
    fn a_part_with_missed_goals_is_compared_with_the_release_once() {
        let parts = with_guards(&[Part::Cycle, Part::Single, Part::Memory]);
        let guards = [Part::Released, Part::Fairness, Part::Module];
        assert_eq!(parts, [[Part::Cycle, Part::Memory, Part::Single], guards].concat());
    }
}
