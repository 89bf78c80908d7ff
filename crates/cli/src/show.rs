//! `lockfence ls`, `watch` and `info`

use std::cmp::Reverse;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode, LockState, Mode};

use crate::args::{Info, List, Watch};
use crate::durations::shown;
use crate::failure::{Failure, NOT_HELD, need_majority};
use crate::keyboard::Keyboard;
use crate::locks::{self, LISTED, Lock, State};
use crate::table::Narrow::{Goes, IsCut, Stays};
use crate::table::Table;
use crate::terminal::{Terminal, Tone};
use crate::text::{self, or_dash, print};
use crate::{json, misplaced};

/// Moves to the top left corner and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
/// Room for the message about a server that does not answer.
const LINES_OF_ERROR: usize = 3;

pub(crate) async fn ls(admin: &Admin, args: &List) -> Result<u8, Failure> {
    let answers = admin.list(args.pattern.as_bytes(), LISTED).await;
    let locks = chosen(&answers, args);
    if args.json {
        json::print(&json::list(json::each(&locks, json::details), &answers))?;
    } else {
        print(&as_table(&locks, &answers, room(&answers)))?;
    }
    warn_of_address(&answers, args);
    need_majority(&answers)?;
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
        let answers = admin.list(args.list.pattern.as_bytes(), LISTED).await;
        let mut locks = chosen(&answers, &args.list);
        locks.sort_by_cached_key(|lock| Reverse(lock.contention()));
        if args.list.json {
            print(&format!("{}\n", json::list(json::each(&locks, json::summary), &answers)))?;
        } else {
            let terminal = room(&answers);
            let clear = if terminal.is_some() { CLEAR } else { "" };
            print(&format!("{clear}{}", as_table(&locks, &answers, terminal)))?;
        }
        // A terminal is cleared for each update.
        if updates == 0 || Terminal::of_output().is_some() {
            warn_of_address(&answers, &args.list);
        }
        // Servers may come back.
        let answered = need_majority(&answers).map(|()| 0);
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
        let summary = as_table([&lock], &answers, terminal);
        let terminal = terminal.map(|room| room.without_lines(summary.lines().count()));
        print(&(summary + &holders_and_waiters(&lock, terminal)))?;
    }
    need_majority(&answers)?;
    Ok(if lock.state == State::Free { NOT_HELD } else { 0 })
}

fn warn_of_address(answers: &[AtNode<Vec<LockState>>], args: &List) {
    if locks::answered(answers).all(Vec::is_empty) {
        misplaced::warn(&args.pattern);
    }
}

fn chosen<'a>(answers: &'a [AtNode<Vec<LockState>>], args: &List) -> Vec<Lock<'a>> {
    locks::all(answers).into_iter().filter(|lock| args.all || lock.is_in_use()).collect()
}

/// The terminal, less the lines for messages about servers.
fn room<T>(answers: &[AtNode<T>]) -> Option<Terminal> {
    let errors = answers.iter().filter(|server| server.answer.is_err()).count();
    Some(Terminal::of_output()?.without_lines(errors * LINES_OF_ERROR))
}

fn holders_and_waiters(lock: &Lock, terminal: Option<Terminal>) -> String {
    let mut tables = String::new();
    if !lock.leases.is_empty() {
        let mut table = Table::new([("HOLDER", IsCut), ("TOKEN", Stays), ("HELD", Goes(1)), ("LEFT", Stays)]);
        for lease in &lock.leases {
            let cells =
                [text::holder(lease.owner), lease.token.to_string(), shown(lease.held), shown(lease.left)];
            table.add_row(Tone::Plain, cells);
        }
        let for_waiters = |room: Terminal| if lock.waiters > 0 { room.height / 2 } else { 0 };
        tables +=
            &format!("\n{}", table.render(terminal.map(|room| room.without_lines(1 + for_waiters(room)))));
    }
    if lock.waiters > 0 {
        let mut table = Table::new([("WAITER", IsCut), ("MODE", Goes(1)), ("WAITED", Stays)]);
        for waiter in &lock.waiter_list {
            table.add_row(
                Tone::Plain,
                [text::holder(&waiter.owner), waiter.mode.clone(), shown(waiter.waited)],
            );
        }
        let used = tables.lines().count() + 1;
        tables += &format!("\n{}", table.render(terminal.map(|room| room.without_lines(used))));
    }
    tables
}

/// Empty if no server has answered: a heading alone would say that there are no locks.
fn as_table<'a, T>(
    locks: impl IntoIterator<Item = &'a Lock<'a>>,
    answers: &[AtNode<T>],
    terminal: Option<Terminal>,
) -> String {
    if locks::answered(answers).next().is_none() {
        return String::new();
    }
    let (servers, locks) = (answers.len(), Vec::from_iter(locks));
    // A column may go only if it says the usual for every lock.
    let goes_if =
        |is_usual: fn(&&Lock) -> bool, rank| if locks.iter().all(is_usual) { Goes(rank) } else { Stays };
    let columns = [
        ("LOCK", IsCut),
        ("STATE", goes_if(|lock| lock.state == State::Held, 3)),
        ("MODE", goes_if(|lock| lock.mode.is_none_or(|mode| mode == Mode::Exclusive), 1)),
        ("HOLDER", IsCut),
        ("HELD", Stays),
        ("LEFT", Stays),
        ("WAITERS", Stays),
    ];
    // Only on a quorum it matters how many servers have the lock.
    let mut table = Table::new(columns.into_iter().chain((servers > 1).then_some(("SERVERS", Goes(2)))));
    for lock in locks {
        let lease = lock.leases.first();
        let cells = [
            text::lossy(lock.name),
            lock.state.name().to_owned(),
            or_dash(lock.mode.map(text::mode)),
            or_dash(lock.held_by()),
            or_dash(lease.map(|lease| shown(lease.held))),
            or_dash(lease.map(|lease| shown(lease.left))),
            lock.waiters.to_string(),
            or_dash(lease.map(|lease| format!("{}/{servers}", lease.servers))),
        ];
        table.add_row(tone(lock), cells);
    }
    table.render(terminal)
}

const fn tone(lock: &Lock) -> Tone {
    match lock.state {
        State::Partly | State::Unknown => Tone::Alarm,
        State::Held | State::Free if lock.waiters > 0 => Tone::Warning,
        State::Held | State::Free => Tone::Plain,
    }
}
