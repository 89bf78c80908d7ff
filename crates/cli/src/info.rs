//! `lockfence info`

use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::Admin;

use crate::args::Info;
use crate::durations::shown;
use crate::failure::{Failure, NOT_HELD, need_majority};
use crate::holders::Holders;
use crate::locks::{self, LISTED, Lock, State};
use crate::overview::{Overview, room};
use crate::table::Narrow::{Goes, IsCut, Stays};
use crate::table::Table;
use crate::terminal::{Terminal, Tone};
use crate::text::{self, print};
use crate::{json, misplaced};

pub(crate) async fn run(admin: &Admin, args: &Info) -> Result<u8, Failure> {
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
        let mut overview = Overview::new(admin, &[]);
        let rows = vec![overview.row(&lock, None)];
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
