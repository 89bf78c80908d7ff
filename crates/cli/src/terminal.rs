//! The terminal that shows the output, if there is one.

use std::env;
use std::io::{self, IsTerminal as _};

use anstyle::{AnsiColor, Style};

#[derive(Clone, Copy)]
pub(crate) struct Terminal {
    pub(crate) width: usize,
    pub(crate) height: usize,
    has_colour: bool,
}

/// How much attention a line needs.
#[derive(Clone, Copy)]
pub(crate) enum Tone {
    Plain,
    Heading,
    Aside,
    Warning,
    Alarm,
}

impl Terminal {
    /// `None` if the output goes to a pipe or a file.
    pub(crate) fn of_output() -> Option<Self> {
        let output = io::stdout();
        if !output.is_terminal() {
            return None;
        }
        let size = terminal_size::terminal_size_of(&output);
        let (width, height) =
            size.map_or((usize::MAX, usize::MAX), |(width, height)| (width.0.into(), height.0.into()));
        let refuses_colour = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || env::var_os("TERM").is_some_and(|kind| kind == "dumb");
        Some(Self { width, height, has_colour: !refuses_colour })
    }

    /// The same terminal, with so many lines fewer.
    pub(crate) const fn without_lines(self, lines: usize) -> Self {
        Self { height: self.height.saturating_sub(lines), ..self }
    }

    /// The same terminal, for output that may scroll.
    pub(crate) const fn scrolling(self) -> Self {
        Self { height: usize::MAX, ..self }
    }

    pub(crate) fn paint(self, line: &str, tone: Tone) -> String {
        let style = match tone {
            _ if !self.has_colour => Style::new(),
            Tone::Plain => Style::new(),
            Tone::Heading => Style::new().bold(),
            Tone::Aside => Style::new().dimmed(),
            Tone::Warning => AnsiColor::Yellow.on_default(),
            Tone::Alarm => AnsiColor::Red.on_default(),
        };
        format!("{style}{line}{style:#}")
    }
}
