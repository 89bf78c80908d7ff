//! Tables. A pipe gets all of a table, in columns that awk can cut; a terminal gets as much as fits.

use std::{io, iter};

use unicode_width::UnicodeWidthStr as _;

use crate::shorten::{self, without_end};
use crate::terminal::{Terminal, Tone};
use crate::text::{self, one_line};

/// Spaces between two columns.
const GAP: usize = 2;
/// In a pipe, a longer name shifts the rest of its own row, instead of widening every row.
const PADDED_MAX: usize = 80;
/// Separates the cells of a [`Row`], in which tabs are escaped.
const SEPARATOR: char = '\t';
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
    columns: Vec<(&'static str, Narrow)>,
    rows: Vec<Row>,
    /// How many further rows exist, but were not asked for.
    unlisted: u64,
}

/// Its cells share one string, because a table may have a million rows.
pub(crate) struct Row {
    tone: Tone,
    cells: Box<str>,
}

/// The rows that a terminal has room for, by column.
struct Screen {
    columns: Vec<Column>,
}

struct Column {
    heading: &'static str,
    narrow: Narrow,
    cells: Vec<String>,
}

impl Row {
    pub(crate) fn new(tone: Tone, cells: impl IntoIterator<Item = String>) -> Self {
        let cells = Vec::from_iter(cells.into_iter().map(one_line));
        Self { tone, cells: cells.join(&SEPARATOR.to_string()).into() }
    }

    fn cells(&self) -> impl Iterator<Item = &str> {
        self.cells.split(SEPARATOR)
    }
}

impl Table {
    pub(crate) fn new(columns: impl IntoIterator<Item = (&'static str, Narrow)>) -> Self {
        Self::of_rows(columns, Vec::new())
    }

    /// Cells beyond the last column are ignored.
    pub(crate) fn of_rows(columns: impl IntoIterator<Item = (&'static str, Narrow)>, rows: Vec<Row>) -> Self {
        Self { columns: columns.into_iter().collect(), rows, unlisted: 0 }
    }

    pub(crate) fn add_row(&mut self, tone: Tone, cells: impl IntoIterator<Item = String>) {
        self.rows.push(Row::new(tone, cells));
    }

    /// Counts further rows in the note on a terminal.
    pub(crate) fn with_unlisted(self, unlisted: u64) -> Self {
        Self { unlisted, ..self }
    }

    pub(crate) fn print(&self, terminal: Option<Terminal>) -> io::Result<()> {
        match terminal {
            Some(terminal) => text::print(&self.fitted(terminal)),
            None => text::print_all(self.all_lines()),
        }
    }

    pub(crate) fn render(&self, terminal: Option<Terminal>) -> String {
        terminal.map_or_else(|| self.all_lines().collect(), |terminal| self.fitted(terminal))
    }

    fn all_lines(&self) -> impl Iterator<Item = String> {
        let headings = || self.columns.iter().map(|(heading, _)| *heading);
        let mut widths: Vec<usize> = headings().map(str::len).collect();
        for row in &self.rows {
            for (width, cell) in
                widths.iter_mut().zip(row.cells()).filter(|(_, cell)| cell.width() <= PADDED_MAX)
            {
                *width = cell.width().max(*width);
            }
        }
        let heading = line(headings(), &widths);
        iter::once(heading)
            .chain(self.rows.iter().map(move |row| line(row.cells(), &widths)))
            .map(|line| line + "\n")
    }

    fn fitted(&self, terminal: Terminal) -> String {
        let rows = Vec::from_iter(self.rows.iter().take(terminal.height.saturating_sub(OTHER_LINES).max(1)));
        let column = |(index, &(heading, narrow))| {
            let cells = rows.iter().map(|row| row.cells().nth(index).unwrap_or_default().to_owned());
            Column { heading, narrow, cells: cells.collect() }
        };
        let mut screen = Screen { columns: self.columns.iter().enumerate().map(column).collect() };
        let more_rows = (self.rows.len() - rows.len()) as u64 + self.unlisted;
        let more_columns = screen.drop_columns(terminal.width);
        let has_cut_names = screen.cut_names(terminal.width);
        let remedy = if self.unlisted > 0 { "--count 0" } else { "pipe" };
        let note = note(more_rows, &more_columns, has_cut_names, remedy).map(|note| (note, Tone::Aside));
        let tones = iter::once(Tone::Heading).chain(rows.iter().map(|row| row.tone));
        let lines = screen.lines(rows.len()).into_iter().zip(tones).chain(note);
        lines.map(|(line, tone)| terminal.paint(&without_end(&line, terminal.width), tone) + "\n").collect()
    }
}

impl Screen {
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
        self.columns.iter().map(width).sum::<usize>() + GAP * self.columns.len().saturating_sub(1)
    }

    fn lines(&self, rows: usize) -> Vec<String> {
        let widths: Vec<usize> = self.columns.iter().map(Column::width).collect();
        let cells =
            |row: usize| self.columns.iter().filter_map(move |column| Some(column.cells.get(row)?.as_str()));
        let heading = line(self.columns.iter().map(|column| column.heading), &widths);
        iter::once(heading).chain((0..rows).map(|row| line(cells(row), &widths))).collect()
    }
}

impl Column {
    fn width(&self) -> usize {
        self.cells.iter().map(|cell| cell.width()).fold(self.heading.len(), usize::max)
    }
}

fn line<'c>(cells: impl Iterator<Item = &'c str>, widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in cells.zip(widths) {
        line += cell;
        line.extend(iter::repeat_n(' ', width.saturating_sub(cell.width()) + GAP));
    }
    line.trim_end().to_owned()
}

/// Says what is not shown.
fn note(more_rows: u64, more_columns: &[&str], has_cut_names: bool, remedy: &str) -> Option<String> {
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
    (!parts.is_empty()).then(|| format!("({}; {remedy} for all)", parts.join("; ")))
}
