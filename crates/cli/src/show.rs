//! `lockfence ls`, `watch` and `info`

use std::cmp::Reverse;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode, Mode};

use crate::args::{Info, List, Watch};
use crate::durations::shown;
use crate::failure::{Failure, NOT_HELD, need_majority};
use crate::holders::Holders;
use crate::keyboard::Keyboard;
use crate::locks::{self, LISTED, Lock, State};
use crate::table::Narrow::{Goes, IsCut, Stays};
use crate::table::{Row, Table};
use crate::terminal::{Terminal, Tone};
use crate::text::{self, or_dash, print};
use crate::{json, misplaced};

/// Moves to the top left corner and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
/// Room for the message about a server that does not answer.
const LINES_OF_ERROR: usize = 3;

pub(crate) async fn ls(admin: &Admin, args: &List) -> Result<u8, Failure> {
    let listed = if args.json {
        let (mut printer, mut is_cut) = (json::ListPrinter::begin()?, false);
        let listed = list(admin, args, |locks| {
            is_cut |= locks.iter().any(|lock| lock.unlisted_holders() > 0);
            printer.add(locks)
        })
        .await?;
        printer.end(&listed.nodes)?;
        if is_cut {
            text::say(&format!(
                "only {LISTED} holders of a lock are listed; for all, use: lockfence info --count 0 LOCK"
            ));
        }
        listed
    } else {
        let (mut overview, mut rows) = (Overview::new(admin), Vec::new());
        let listed = list(admin, args, |locks| {
            rows.extend(locks.iter().map(|lock| overview.row(lock)));
            Ok(())
        })
        .await?;
        if let Some(table) = overview.table(rows, &listed.nodes) {
            table.print(room(&listed.nodes))?;
        }
        listed
    };
    listed.warn_of_address(args);
    need_majority(&listed.nodes)?;
    Ok(0)
}

pub(crate) async fn watch(admin: &Admin, args: &Watch) -> Result<u8, Failure> {
    // A single update must not swallow what is typed or pasted for the shell.
    let keyboard = if args.count == Some(1) { None } else { Keyboard::open()? };
    let Some(mut keyboard) = keyboard else { return update_repeatedly(admin, args).await };
    tokio::select! {
        code = update_repeatedly(admin, args) => code,
        code = keyboard.quit() => Ok(code),
    }
}

async fn update_repeatedly(admin: &Admin, args: &Watch) -> Result<u8, Failure> {
    let mut updates = 0;
    loop {
        let listed = if args.list.json {
            let summary = |lock: &Lock| json::compact(&json::summary(lock));
            let (locks, listed) = by_contention(admin, &args.list, summary).await?;
            json::print_update(locks.into_iter(), &listed.nodes)?;
            listed
        } else {
            let mut overview = Overview::new(admin);
            let (rows, listed) = by_contention(admin, &args.list, |lock| overview.row(lock)).await?;
            let terminal = room(&listed.nodes);
            print(if terminal.is_some() { CLEAR } else { "" })?;
            if let Some(table) = overview.table(rows, &listed.nodes) {
                table.print(terminal)?;
            }
            listed
        };
        // A terminal is cleared for each update.
        if updates == 0 || Terminal::of_output().is_some() {
            listed.warn_of_address(&args.list);
        }
        // Servers may come back.
        let answered = need_majority(&listed.nodes).map(|()| 0);
        let code = misplaced::explain_sentinels(answered, admin).await.unwrap_or_else(Failure::report);
        updates += 1;
        if args.count == Some(updates) {
            return Ok(code);
        }
        tokio::time::sleep(args.interval).await;
    }
}

pub(crate) async fn info(admin: &Admin, args: &Info) -> Result<u8, Failure> {
    let answers = admin.look(args.lock.as_bytes(), args.count.unwrap_or(LISTED)).await;
    let exists = locks::answered(&answers).any(Option::is_some);
    if !exists {
        misplaced::warn(&args.lock);
    }
    let lock = locks::one(misplaced::printed(&args.lock, exists), &answers);
    if args.json {
        json::print(&json::info(&lock, &answers))?;
    } else {
        let terminal = room(&answers).map(|room| if args.count.is_some() { room.scrolling() } else { room });
        let mut overview = Overview::new(admin);
        let rows = vec![overview.row(&lock)];
        let summary = overview.table(rows, &answers).map(|table| table.render(terminal)).unwrap_or_default();
        let terminal = terminal.map(|room| room.without_lines(summary.lines().count()));
        print(&(summary + &holders_and_waiters(&lock, terminal)))?;
    }
    // On a terminal, each table has its own note.
    if args.json || Terminal::of_output().is_none() {
        for (count, what) in [(lock.unlisted_holders(), "holders"), (lock.unlisted_waiters(), "waiters")] {
            if count > 0 {
                text::say(&format!("{count} of the {what} are not listed; use --count 0 for all"));
            }
        }
    }
    need_majority(&answers)?;
    Ok(if lock.state == State::Free { NOT_HELD } else { 0 })
}

/// How a listing has ended.
struct Listed {
    nodes: Vec<AtNode<()>>,
    /// Whether any lock matches the pattern, even a free one.
    has_matches: bool,
}

impl Listed {
    fn warn_of_address(&self, args: &List) {
        if !self.has_matches {
            misplaced::warn(&args.pattern);
        }
    }
}

/// Passes the chosen locks to `take`, a page at a time and in the order of their names.
async fn list(
    admin: &Admin,
    args: &List,
    mut take: impl FnMut(&[Lock]) -> io::Result<()>,
) -> io::Result<Listed> {
    let (mut listing, mut has_matches) = (admin.scan(args.pattern.as_bytes(), LISTED).await, false);
    while let Some(page) = listing.next_page().await {
        let mut locks = locks::all(&page);
        has_matches |= !locks.is_empty();
        locks.retain(|lock| args.all || lock.is_in_use());
        take(&locks)?;
    }
    Ok(Listed { nodes: listing.nodes().to_vec(), has_matches })
}

/// The chosen locks in the form that `shape` gives them, the most contended first.
async fn by_contention<T>(
    admin: &Admin,
    args: &List,
    mut shape: impl FnMut(&Lock) -> T,
) -> io::Result<(Vec<T>, Listed)> {
    let mut shaped = Vec::new();
    let listed = list(admin, args, |locks| {
        shaped.extend(locks.iter().map(|lock| (Reverse(lock.contention()), shape(lock))));
        Ok(())
    })
    .await?;
    shaped.sort_by_key(|(contention, _)| *contention);
    Ok((shaped.into_iter().map(|(_, lock)| lock).collect(), listed))
}

/// The terminal, less the lines for messages about servers.
fn room<T>(answers: &[AtNode<T>]) -> Option<Terminal> {
    let errors = answers.iter().filter(|server| server.answer.is_err()).count();
    Some(Terminal::of_output()?.without_lines(errors * LINES_OF_ERROR))
}

fn holders_and_waiters(lock: &Lock, terminal: Option<Terminal>) -> String {
    let (mut tables, mut holders) = (String::new(), Holders::default());
    if !lock.leases.is_empty() {
        let mut table = Table::new([("HOLDER", IsCut), ("TOKEN", Stays), ("HELD", Goes(1)), ("LEFT", Stays)])
            .with_unlisted(lock.unlisted_holders());
        for lease in &lock.leases {
            let cells =
                [holders.name(lease.owner), lease.token.to_string(), shown(lease.held), shown(lease.left)];
            table.add_row(Tone::Plain, cells);
        }
        let for_waiters = |room: Terminal| if lock.waiters > 0 { room.height / 2 } else { 0 };
        tables +=
            &format!("\n{}", table.render(terminal.map(|room| room.without_lines(1 + for_waiters(room)))));
    }
    if lock.waiters > 0 {
        let mut table = Table::new([("WAITER", IsCut), ("MODE", Goes(1)), ("WAITED", Stays)])
            .with_unlisted(lock.unlisted_waiters());
        for waiter in &lock.waiter_list {
            table.add_row(
                Tone::Plain,
                [holders.name(&waiter.owner), waiter.mode.clone(), shown(waiter.waited)],
            );
        }
        let used = tables.lines().count() + 1;
        tables += &format!("\n{}", table.render(terminal.map(|room| room.without_lines(used))));
    }
    tables
}

/// Makes the table that has a row for each lock.
struct Overview {
    servers: usize,
    holders: Holders,
    // A column may go only if it says the usual for every lock.
    are_all_held: bool,
    are_all_exclusive: bool,
}

impl Overview {
    fn new(admin: &Admin) -> Self {
        Self {
            servers: admin.nodes().len(),
            holders: Holders::default(),
            are_all_held: true,
            are_all_exclusive: true,
        }
    }

    fn row(&mut self, lock: &Lock) -> Row {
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
            or_dash(lease.map(|lease| format!("{}/{}", lease.nodes, self.servers))),
        ];
        Row::new(tone(lock), cells)
    }

    /// `None` if no server has answered: a heading alone would say that there are no locks.
    fn table<T>(&self, rows: Vec<Row>, answers: &[AtNode<T>]) -> Option<Table> {
        locks::answered(answers).next()?;
        let columns = [
            ("LOCK", IsCut),
            ("STATE", if self.are_all_held { Goes(3) } else { Stays }),
            ("MODE", if self.are_all_exclusive { Goes(1) } else { Stays }),
            ("HOLDER", IsCut),
            ("HELD", Stays),
            ("LEFT", Stays),
            ("WAITERS", Stays),
        ];
        // Only on a quorum it matters how many servers have the lock.
        let servers = (self.servers > 1).then_some(("SERVERS", Goes(2)));
        Some(Table::of_rows(columns.into_iter().chain(servers), rows))
    }
}

const fn tone(lock: &Lock) -> Tone {
    match lock.state {
        State::Partly | State::Unknown => Tone::Alarm,
        State::Held | State::Free if lock.waiters > 0 => Tone::Warning,
        State::Held | State::Free => Tone::Plain,
    }
}
