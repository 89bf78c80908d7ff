//! Completes the figures of some languages with the earlier figures of the others.

use crate::results::{Entry, Figures};

pub(crate) fn complete(figures: &mut Figures, earlier: &Figures) {
    match (figures, earlier) {
        (Figures::Columns(columns), Figures::Columns(earlier)) => {
            for column in columns {
                if let Some(earlier) = earlier.iter().find(|earlier| earlier.title == column.title) {
                    column.rows = merged(&earlier.rows, &column.rows, |one, other| one.what == other.what);
                }
            }
        }
        (Figures::Race(race), Figures::Race(earlier)) => {
            race.entries = merged(&earlier.entries, &race.entries, is_same_entry);
        }
        _ => {}
    }
}

/// A library has at most one tuning in a race, but not the same in every run.
fn is_same_entry(one: &Entry, other: &Entry) -> bool {
    one.language == other.language
        && one.library == other.library
        && one.tuning.is_some() == other.tuning.is_some()
}

/// Each fresh item replaces its earlier version. If there is none, it follows the fresh item before it, or comes last.
fn merged<T: Clone>(earlier: &[T], fresh: &[T], is_same: fn(&T, &T) -> bool) -> Vec<T> {
    let mut all = earlier.to_vec();
    let mut next = all.len();
    for item in fresh {
        if let Some(known) = all.iter().position(|other| is_same(item, other)) {
            all.remove(known);
            next = known;
        }
        all.insert(next, item.clone());
        next += 1;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::complete;
    use crate::results::{Column, Figures, Row};

    fn figures(rows: &[(&str, f64)]) -> Figures {
        let rows = rows.iter().map(|&(what, rate)| Row::new(what, "/s", rate, 1.0)).collect();
        Figures::Columns(vec![Column { title: "alone".to_owned(), rows }])
    }

    #[test]
    fn other_languages_keep_their_figures_and_their_places() {
        let mut fresh = figures(&[("Node", 2.0), ("Node, new driver", 2.0)]);
        complete(&mut fresh, &figures(&[("Python", 1.0), ("Node", 1.0), ("Go", 1.0)]));
        let expected = figures(&[("Python", 1.0), ("Node", 2.0), ("Node, new driver", 2.0), ("Go", 1.0)]);
        assert_eq!(serde_json::to_value(fresh).unwrap(), serde_json::to_value(expected).unwrap());
    }
}
