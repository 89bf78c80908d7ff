//! The README's bar chart in SVG: in each language, lockfence and the peer whose longest wait is the shortest.
//! All bars of a panel share one linear scale.

use super::text::{label, quantity};
use crate::results::{Entry, HOLD_MS, Part, Results, WORKERS};

// In pixels.
const MARGIN: f64 = 20.0;
const LIBRARY_X: f64 = 84.0;
const PANELS_X: f64 = 290.0;
const PANEL_WIDTH: f64 = 250.0;
const LONGEST_BAR: f64 = 170.0;
const BAR_HEIGHT: f64 = 13.0;
const LINE: f64 = 20.0;
const GAP: f64 = 8.0;

const TITLE: &str = "The longest wait for a contended lock: lockfence and the fairest other Redis lock";
const STYLE: &str = "text { font: 13px sans-serif; fill: #24292f } rect { fill: #afb8c1 } .paper { fill: #fff } \
                     .title { font-size: 16px } .title, .heading, .ours { font-weight: bold } \
                     .ours { fill: #0969da } .note { fill: #57606a }";

struct Panel {
    heading: &'static str,
    unit: &'static str,
    value: fn(&Entry) -> f64,
}

const PANELS: [Panel; 2] = [
    Panel {
        heading: "longest wait (less is better)",
        unit: "ms",
        value: |entry| entry.holding.longest_wait_ms(),
    },
    Panel { heading: "locks a second (more is better)", unit: "", value: |entry| entry.holding.per_second() },
];

pub(super) fn draw(results: &Results) -> String {
    let mut y = MARGIN + BAR_HEIGHT;
    let mut shapes = text(MARGIN, y, "title", TITLE);
    y += LINE;
    let workload = format!(
        "{WORKERS} processes each hold it for {HOLD_MS} ms, on one server. The other lock has its best setting."
    );
    shapes += &text(MARGIN, y, "note", &workload);
    y += LINE + 2.0 * GAP;
    let headings_y = y;

    let mut rows = Vec::new();
    let mut rivalries: Vec<_> = results.rivalries_on_one_server().collect();
    rivalries.dedup_by_key(|rivalry| &rivalry.ours.language);
    for rivalry in rivalries {
        let Some(peer) = rivalry.fairest() else { continue };
        y += GAP;
        shapes += &text(MARGIN, y + LINE, "note", &peer.language);
        for entry in [rivalry.ours, peer] {
            y += LINE;
            shapes += &text(LIBRARY_X, y, class(entry), &label(entry));
            rows.push((y, entry));
        }
    }

    let mut x = PANELS_X;
    for panel in PANELS {
        shapes += &text(x, headings_y, "heading", panel.heading);
        shapes += &panel.draw(x, &rows);
        x += PANEL_WIDTH;
    }

    if let [Some(others), Some(java)] = Part::ONE_SERVER.map(|part| results.0.get(&part))
        && java.machine.title() != others.machine.title()
    {
        y += LINE + GAP;
        shapes += &text(
            MARGIN,
            y,
            "note",
            "Compare only within a language. Java was measured on a different machine.",
        );
    }

    let (width, height) = (x + GAP, y + MARGIN);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' role='img'>\n\
         <title>{TITLE}</title>\n\
         <style>{STYLE}</style>\n\
         <rect class='paper' width='100%' height='100%' rx='6'/>\n\
         {shapes}</svg>\n"
    )
}

impl Panel {
    /// `rows` has the baseline of each entry.
    fn draw(&self, x: f64, rows: &[(f64, &Entry)]) -> String {
        let mut shapes = String::new();
        let highest = rows.iter().map(|(_, entry)| (self.value)(entry)).fold(0.0, f64::max);
        for &(y, entry) in rows {
            let (value, class) = ((self.value)(entry), class(entry));
            let width = (value / highest * LONGEST_BAR).round().max(1.0);
            let top = y + 2.0 - BAR_HEIGHT;
            shapes +=
                &format!("<rect class='{class}' x='{x}' y='{top}' width='{width}' height='{BAR_HEIGHT}'/>\n");
            shapes += &text(x + width + GAP, y, class, &quantity(value, self.unit));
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
