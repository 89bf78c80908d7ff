//! The table that has a row for each lock, and the messages below it.

use std::io;

use lockfence_client::admin::{Admin, AtNode, Mode};

use crate::deadlock::Cycle;
use crate::durations::shown;
use crate::holders::Holders;
use crate::listing::Listed;
use crate::locks::{self, Lock, State};
use crate::table::Narrow::{self, Goes, IsCut, Stays};
use crate::table::{Row, Table};
use crate::terminal::{Terminal, Tone};
use crate::text::{self, or_dash};

/// Room for the message about a server that does not answer.
const LINES_OF_ERROR: usize = 3;
/// More would push the table off a terminal.
const DEADLOCKS_ON_TERMINAL: usize = 2;

/// A heading, and what happens to its column if the terminal is too narrow.
pub(crate) type Column = (&'static str, Narrow);

pub(crate) struct Overview {
    servers: usize,
    /// They follow the usual columns.
    further: &'static [Column],
    holders: Holders,
    // A column may go only if it says the usual for every lock.
    are_all_held: bool,
    are_all_exclusive: bool,
}

impl Overview {
    pub(crate) fn new(admin: &Admin, further: &'static [Column]) -> Self {
        Self {
            servers: admin.nodes().len(),
            further,
            holders: Holders::default(),
            are_all_held: true,
            are_all_exclusive: true,
        }
    }

    pub(crate) fn row(&mut self, lock: &Lock, further: impl IntoIterator<Item = String>) -> Row {
        self.are_all_held &= lock.state == State::Held;
        self.are_all_exclusive &= lock.mode.is_none_or(|mode| mode == Mode::Exclusive);
        let lease = lock.leases.first();
        let cells = [
            text::lock(lock.name),
            lock.state.name().to_owned(),
            or_dash(lock.mode.map(text::mode)),
            or_dash(lock.held_by(|owner| self.holders.name(owner))),
            or_dash(lease.map(|lease| shown(lease.held))),
            or_dash(lease.map(|lease| shown(lease.left))),
            lock.waiters.to_string(),
        ];
        let servers =
            self.is_quorum().then(|| or_dash(lease.map(|lease| format!("{}/{}", lease.nodes, self.servers))));
        Row::new(tone(lock), cells.into_iter().chain(servers).chain(further))
    }

    /// `None` if no server has answered: a heading alone would say that there are no locks.
    pub(crate) fn table<T>(&self, rows: Vec<Row>, answers: &[AtNode<T>]) -> Option<Table> {
        locks::answered(answers).next()?;
        let columns = [
            ("LOCK", IsCut),
            ("STATE", if self.are_all_held { Goes(3) } else { Stays }),
            ("MODE", if self.are_all_exclusive { Goes(1) } else { Stays }),
            ("HOLDER", IsCut),
            ("HELD", Stays),
            ("LEFT", if self.further.is_empty() { Stays } else { Goes(4) }),
            ("WAITERS", Stays),
        ];
        let servers = self.is_quorum().then_some(("SERVERS", Goes(2)));
        Some(Table::of_rows(columns.into_iter().chain(servers).chain(self.further.iter().copied()), rows))
    }

    /// Prints the table. `notes` and any deadlocks follow as messages, so that a pipe gets only rows.
    pub(crate) fn print(mut self, rows: Vec<Row>, listed: &Listed, mut notes: Vec<String>) -> io::Result<()> {
        let (terminal, deadlocks) = (room(&listed.nodes), listed.deadlocks());
        let limit = if terminal.is_some() { DEADLOCKS_ON_TERMINAL } else { deadlocks.len() };
        notes.extend(deadlocks.iter().take(limit).map(|cycle| self.describe(cycle)));
        if let more @ 1.. = deadlocks.len().saturating_sub(limit) {
            notes.push(format!("and {more} more; pipe for all"));
        }
        let terminal = terminal
            .map(|room| room.without_lines(notes.iter().map(|note| text::height(note, room.width)).sum()));
        let printed = self.table(rows, &listed.nodes).map_or(Ok(()), |table| table.print(terminal));
        // Even if `head` has closed the pipe.
        notes.iter().for_each(|note| text::say(note));
        printed
    }

    fn describe(&mut self, cycle: &Cycle) -> String {
        let waits = cycle.0.iter().map(|wait| {
            let [waiter, holder] =
                [wait.waiter, wait.holder].map(|party| text::one_line(self.holders.name(&party.owner)));
            format!("\n  {waiter} waits for {}, which {holder} holds", text::lock(&wait.lock.name))
        });
        format!("possible deadlock for {}:{}", shown(cycle.age()), String::from_iter(waits))
    }

    /// Only on a quorum it matters how many servers have the lock.
    const fn is_quorum(&self) -> bool {
        self.servers > 1
    }
}

/// The terminal, less the lines for messages about servers.
pub(crate) fn room<T>(answers: &[AtNode<T>]) -> Option<Terminal> {
    let errors = answers.iter().filter(|server| server.answer.is_err()).count();
    Some(Terminal::of_output()?.without_lines(errors * LINES_OF_ERROR))
}

const fn tone(lock: &Lock) -> Tone {
    match lock.state {
        State::Partly | State::Unknown => Tone::Alarm,
        State::Held | State::Free if lock.waiters > 0 => Tone::Warning,
        State::Held | State::Free => Tone::Plain,
    }
}
