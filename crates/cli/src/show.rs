//! `lockfence ls`, `watch` and `info`

use std::cmp::Reverse;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode, LockState};

use crate::args::{Info, List, Watch};
use crate::durations::shown;
use crate::failure::{Failure, NOT_HELD, need_majority};
use crate::json;
use crate::locks::{self, LISTED, Lock, State};
use crate::text::{self, or_dash, print, table};

/// Moves to the top left corner and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

pub(crate) async fn ls(admin: &Admin, args: &List) -> Result<u8, Failure> {
    let answers = admin.list(args.pattern.as_bytes(), LISTED).await;
    let locks = chosen(&answers, args);
    if args.json {
        json::print(&json::list(json::each(&locks, json::details), &answers))?;
    } else {
        print(&as_table(&locks, &answers))?;
    }
    need_majority(&answers)?;
    Ok(0)
}

pub(crate) async fn watch(admin: &Admin, args: &Watch) -> Result<u8, Failure> {
    let mut updates = 0;
    loop {
        let answers = admin.list(args.list.pattern.as_bytes(), LISTED).await;
        let mut locks = chosen(&answers, &args.list);
        locks.sort_by_cached_key(|lock| Reverse(lock.contention()));
        if args.list.json {
            print(&format!("{}\n", json::list(json::each(&locks, json::summary), &answers)))?;
        } else if io::stdout().is_terminal() {
            print(&screen(&locks, &answers))?;
        } else {
            print(&as_table(&locks, &answers))?;
        }
        // Servers may come back.
        let code = need_majority(&answers).map_or_else(Failure::report, |()| 0);
        updates += 1;
        if args.count == Some(updates) {
            return Ok(code);
        }
        tokio::time::sleep(args.interval).await;
    }
}

pub(crate) async fn info(admin: &Admin, args: &Info) -> Result<u8, Failure> {
    let answers = admin.look(args.lock.as_bytes(), args.count).await;
    let lock = locks::one(args.lock.as_bytes(), &answers);
    if args.json {
        json::print(&json::info(&lock, &answers))?;
    } else {
        print(&(as_table([&lock], &answers) + &holders_and_waiters(&lock)))?;
    }
    need_majority(&answers)?;
    Ok(if lock.state == State::Free { NOT_HELD } else { 0 })
}

fn chosen<'a>(answers: &'a [AtNode<Vec<LockState>>], args: &List) -> Vec<Lock<'a>> {
    locks::all(answers).into_iter().filter(|lock| args.all || lock.is_in_use()).collect()
}

/// As many locks as fit into the terminal. More would push the most contended ones out at the top.
fn screen<T>(locks: &[Lock], answers: &[AtNode<T>]) -> String {
    /// The heading, the number of other locks, and the cursor.
    const OTHER_LINES: usize = 3;
    let height = terminal_size::terminal_size().map_or(usize::MAX, |(_, height)| height.0.into());
    let errors = answers.iter().filter(|server| server.answer.is_err()).count();
    let room = height.saturating_sub(OTHER_LINES + errors);
    let table = as_table(locks.iter().take(room), answers);
    match locks.len().saturating_sub(room) {
        0 => format!("{CLEAR}{table}"),
        others => format!("{CLEAR}{table}and {others} more\n"),
    }
}

fn holders_and_waiters(lock: &Lock) -> String {
    let mut tables = String::new();
    if !lock.leases.is_empty() {
        let rows = lock.leases.iter().map(|lease| {
            vec![text::holder(lease.owner), lease.token.to_string(), shown(lease.held), shown(lease.left)]
        });
        tables += &format!("\n{}", table(["HOLDER", "TOKEN", "HELD", "LEFT"], rows));
    }
    if lock.waiters > 0 {
        let waiters = lock.waiter_list.iter();
        let rows = waiters.map(|one| vec![text::holder(&one.owner), one.mode.clone(), shown(one.waited)]);
        tables += &format!("\n{}", table(["WAITER", "MODE", "WAITED"], rows));
    }
    tables
}

/// Empty if no server has answered: a heading alone would say that there are no locks.
fn as_table<'a, T>(locks: impl IntoIterator<Item = &'a Lock<'a>>, answers: &[AtNode<T>]) -> String {
    if locks::answered(answers).next().is_none() {
        return String::new();
    }
    // Only on a quorum it matters how many servers have the lock.
    let servers = answers.len();
    let columns = if servers > 1 { 8 } else { 7 };
    let rows = locks.into_iter().map(|lock| {
        let lease = lock.leases.first();
        let row = [
            text::lossy(lock.name),
            lock.state.name().to_owned(),
            or_dash(lock.mode.map(text::mode)),
            or_dash(lock.held_by()),
            or_dash(lease.map(|lease| shown(lease.held))),
            or_dash(lease.map(|lease| shown(lease.left))),
            lock.waiters.to_string(),
            or_dash(lease.map(|lease| format!("{}/{servers}", lease.servers))),
        ];
        row.into_iter().take(columns).collect()
    });
    let headings = ["LOCK", "STATE", "MODE", "HOLDER", "HELD", "LEFT", "WAITERS", "SERVERS"];
    table(headings.into_iter().take(columns), rows)
}
