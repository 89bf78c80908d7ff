//! The races as a bar chart in SVG: a row for each library, a panel for each figure. All bars of a panel share one linear scale.

use super::text::{label, number};
use crate::results::{Entry, HOLD_MS, Results, WORKERS};

// In pixels.
const MARGIN: f64 = 16.0;
const LIBRARY_X: f64 = 70.0;
const PANELS_X: f64 = 264.0;
const PANEL_WIDTH: f64 = 158.0;
const LONGEST_BAR: f64 = 100.0;
const BAR_HEIGHT: f64 = 11.0;
const LINE: f64 = 17.0;
const GAP: f64 = 5.0;

const STYLE: &str = "text { font: 12px sans-serif; fill: #24292f } rect { fill: #afb8c1 } .paper { fill: #fff } \
                     .title, .ours { font-weight: bold } .ours { fill: #0969da } .note { fill: #57606a }";

struct Panel {
    workload: String,
    notes: [&'static str; 2],
    value: fn(&Entry) -> f64,
}

fn panels() -> [Panel; 4] {
    const RATE: [&str; 2] = ["locks a second", "more is better"];
    const WAIT: [&str; 2] = ["longest wait in ms", "less is better"];
    let holding = format!("{WORKERS} workers, {HOLD_MS} ms hold");
    [
        Panel { workload: "1 worker".to_owned(), notes: RATE, value: |entry| entry.alone.per_second },
        Panel {
            workload: format!("{WORKERS} workers, no hold"),
            notes: RATE,
            value: |entry| entry.no_hold.per_second,
        },
        Panel { workload: holding.clone(), notes: RATE, value: |entry| entry.holding.per_second },
        Panel { workload: holding, notes: WAIT, value: |entry| entry.holding.longest_wait_ms },
    ]
}

pub(super) fn draw(results: &Results) -> String {
    let mut shapes = String::new();
    let mut rows = Vec::new();
    let mut y = MARGIN + 2.0 * LINE;
    for race in results.races() {
        y += LINE + 2.0 * GAP;
        shapes += &text(MARGIN, y, "title", &race.title);
        for entries in race.entries.chunk_by(|one, next| one.language == next.language) {
            y += GAP;
            shapes += &text(MARGIN, y + LINE, "note", &entries[0].language);
            for entry in entries {
                y += LINE;
                shapes += &text(LIBRARY_X, y, class(entry), &label(entry));
                rows.push((y, entry));
            }
        }
    }

    let mut x = PANELS_X;
    for panel in panels() {
        shapes += &panel.draw(x, &rows);
        x += PANEL_WIDTH;
    }

    let (width, height) = (x + GAP, y + MARGIN);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' role='img'>\n\
         <title>Locks a second and the longest wait, for lockfence and other locks</title>\n\
         <style>{STYLE}</style>\n\
         <rect class='paper' width='100%' height='100%' rx='6'/>\n\
         {shapes}</svg>\n"
    )
}

impl Panel {
    /// `rows` has the baseline of each entry.
    fn draw(&self, x: f64, rows: &[(f64, &Entry)]) -> String {
        let top = MARGIN + BAR_HEIGHT;
        let mut shapes = text(x, top, "title", &self.workload);
        shapes += &text(x, top + LINE, "note", self.notes[0]);
        shapes += &text(x, top + 2.0 * LINE, "note", self.notes[1]);

        let highest = rows.iter().map(|(_, entry)| (self.value)(entry)).fold(0.0, f64::max);
        for &(y, entry) in rows {
            let (value, class) = ((self.value)(entry), class(entry));
            let width = (value / highest * LONGEST_BAR).round().max(1.0);
            let top = y + 1.0 - BAR_HEIGHT;
            shapes +=
                &format!("<rect class='{class}' x='{x}' y='{top}' width='{width}' height='{BAR_HEIGHT}'/>\n");
            shapes += &text(x + width + GAP, y, class, &number(value));
        }
        shapes
    }
}

fn class(entry: &Entry) -> &'static str {
    if entry.is_ours() { "ours" } else { "peer" }
}

fn text(x: f64, y: f64, class: &str, words: &str) -> String {
    let words = words.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text class='{class}' x='{x}' y='{y}'>{words}</text>\n")
}
