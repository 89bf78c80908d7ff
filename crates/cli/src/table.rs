//! Tables. A pipe gets all of a table, in columns that awk can cut; a terminal gets as much as fits.

use comfy_table::presets;
use unicode_width::UnicodeWidthStr as _;

use crate::shorten::{self, without_end};
use crate::terminal::{Terminal, Tone};
use crate::text::one_line;

/// Spaces between two columns.
const GAP: u16 = 2;
/// Names are cut to this width before a column is left out.
const LONG_NAME: usize = 26;
/// They are never cut to less than this.
const SHORT_NAME: usize = 7;
/// The heading, the note below the table, and the cursor.
const OTHER_LINES: usize = 3;

/// What happens to a column if the terminal is too narrow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Narrow {
    Stays,
    /// Its names are shortened.
    IsCut,
    /// It is left out, the lowest number first.
    Goes(u8),
}

pub(crate) struct Table {
    columns: Vec<Column>,
    tones: Vec<Tone>,
}

struct Column {
    heading: &'static str,
    narrow: Narrow,
    cells: Vec<String>,
}

impl Table {
    pub(crate) fn new(columns: impl IntoIterator<Item = (&'static str, Narrow)>) -> Self {
        let columns =
            columns.into_iter().map(|(heading, narrow)| Column { heading, narrow, cells: Vec::new() });
        Self { columns: columns.collect(), tones: Vec::new() }
    }

    /// Cells beyond the last column are ignored.
    pub(crate) fn add_row(&mut self, tone: Tone, cells: impl IntoIterator<Item = String>) {
        self.tones.push(tone);
        for (column, cell) in self.columns.iter_mut().zip(cells) {
            column.cells.push(one_line(cell));
        }
    }

    pub(crate) fn render(mut self, terminal: Option<Terminal>) -> String {
        let Some(terminal) = terminal else {
            return self.lines().into_iter().map(|line| line + "\n").collect();
        };
        let more_rows = self.keep_rows(terminal.height.saturating_sub(OTHER_LINES).max(1));
        let more_columns = self.drop_columns(terminal.width);
        let has_cut_names = self.cut_names(terminal.width);
        let tones = std::iter::once(Tone::Heading).chain(self.tones.iter().copied());
        let note = note(more_rows, &more_columns, has_cut_names).map(|note| (note, Tone::Aside));
        let lines = self.lines().into_iter().zip(tones).chain(note);
        lines.map(|(line, tone)| terminal.paint(&without_end(&line, terminal.width), tone) + "\n").collect()
    }

    /// Returns how many rows were dropped.
    fn keep_rows(&mut self, rows: usize) -> usize {
        self.columns.iter_mut().for_each(|column| column.cells.truncate(rows));
        let dropped = self.tones.len().saturating_sub(rows);
        self.tones.truncate(rows);
        dropped
    }

    /// Returns the headings of the columns that were left out.
    fn drop_columns(&mut self, width: usize) -> Vec<&'static str> {
        let mut left_out = Vec::new();
        while self.width_with_names_of(LONG_NAME) > width
            && let Some(least_needed) = self.least_needed()
        {
            left_out.push(self.columns.remove(least_needed).heading);
        }
        left_out
    }

    /// Returns whether any name was too long.
    fn cut_names(&mut self, width: usize) -> bool {
        let widest = self.columns.iter().map(Column::width).max().unwrap_or(0).min(width);
        let fits = |names: &usize| self.width_with_names_of(*names) <= width;
        let names = (SHORT_NAME..=widest).rev().find(fits).unwrap_or(SHORT_NAME);
        let mut is_cut = false;
        for column in self.columns.iter_mut().filter(|column| column.narrow == Narrow::IsCut) {
            let cells = shorten::distinct(&column.cells, names);
            is_cut |= cells != column.cells;
            column.cells = cells;
        }
        is_cut
    }

    fn least_needed(&self) -> Option<usize> {
        let ranks = self.columns.iter().enumerate().filter_map(|(index, column)| match column.narrow {
            Narrow::Goes(rank) => Some((rank, index)),
            Narrow::Stays | Narrow::IsCut => None,
        });
        ranks.min().map(|(_, index)| index)
    }

    fn width_with_names_of(&self, names: usize) -> usize {
        let width = |column: &Column| match column.narrow {
            Narrow::IsCut => column.width().min(names),
            Narrow::Stays | Narrow::Goes(_) => column.width(),
        };
        self.columns.iter().map(width).sum::<usize>()
            + usize::from(GAP) * self.columns.len().saturating_sub(1)
    }

    fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(self.columns.iter().map(|column| column.heading));
        for row in 0..self.tones.len() {
            table.add_row(self.columns.iter().filter_map(|column| column.cells.get(row)));
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, GAP));
        }
        table.lines().map(|line| line.trim_end().to_owned()).collect()
    }
}

impl Column {
    fn width(&self) -> usize {
        self.cells.iter().map(|cell| cell.width()).fold(self.heading.len(), usize::max)
    }
}

/// Says what is not shown.
fn note(more_rows: usize, more_columns: &[&str], has_cut_names: bool) -> Option<String> {
    let mut parts = Vec::new();
    if more_rows > 0 {
        parts.push(format!("and {more_rows} more"));
    }
    if !more_columns.is_empty() {
        parts.push(format!("without {}", more_columns.join(", ")));
    }
    if has_cut_names {
        parts.push("names shortened".to_owned());
    }
    (!parts.is_empty()).then(|| format!("({}; pipe for all)", parts.join("; ")))
}
