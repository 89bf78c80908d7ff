//! `lockfence break`

use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode};

use crate::args::Break;
use crate::failure::{Failure, NOT_HELD, USAGE, need_majority};
use crate::locks::{self, LISTED, State};
use crate::{durations, json, misplaced, text};

const ONE_NAME: &str = "break takes the name of one lock, not a pattern. To break all locks that match, \
    add any options such as --node to both lockfence commands, and run: \
    lockfence ls 'PATTERN' | awk -F '  ' 'NR > 1 { print $1 }' | xargs -r -d '\\n' -n 1 lockfence break --yes --";

pub(crate) async fn run(admin: &Admin, args: &Break) -> Result<u8, Failure> {
    let name = misplaced::shown(&args.lock);
    let seen = admin.look(args.lock.as_bytes(), LISTED).await;
    let lock = locks::one(args.lock.as_bytes(), &seen);
    let Some(holder) =
        lock.held_by(text::holder).filter(|_| lock.state != State::Unknown).map(text::one_line)
    else {
        if lock.state == State::Free && is_pattern_of_held_locks(admin, lock.name).await {
            return Err(Failure::new(USAGE, ONE_NAME));
        }
        misplaced::warn(&args.lock);
        let untouched = seen.into_iter().map(|at| AtNode { node: at.node, answer: at.answer.map(|_| 0) });
        report(args, &untouched.collect::<Vec<_>>())?;
        return Err(Failure::new(NOT_HELD, format!("nobody holds \"{name}\"")));
    };
    let waiting = match lock.waiters {
        0 => String::new(),
        1 => ", and 1 client waits for it".to_owned(),
        clients => format!(", and {clients} clients wait for it"),
    };
    let holds = if lock.state == State::Held { "holds" } else { "may hold" };
    if !args.yes && !confirmed(&format!("{holder} {holds} \"{name}\"{waiting}. Break the lock? [y/N] "))? {
        return Err(Failure::new(NOT_HELD, "the lock was not broken"));
    }
    // A client that got the lock since `look` keeps it.
    let answers = admin.break_seen(lock.name, &seen).await;
    if report(args, &answers)? == 0 {
        let has_fallen_silent = locks::answered(&answers).count() < locks::answered(&seen).count();
        let why = if has_fallen_silent {
            "no server that answered has that lease"
        } else {
            "the holder has changed: the lock was not broken"
        };
        return Err(Failure::new(NOT_HELD, why));
    }
    if !args.json {
        let left = durations::shown(lock.leases.iter().map(|lease| lease.left).max().unwrap_or_default());
        text::print(&format!(
            "\"{name}\" was taken from {holder}, which may still be working for up to {left}\n"
        ))?;
    }
    Ok(0)
}

/// A name may have these characters too, so it counts as a pattern only if it matches a lock that somebody holds.
async fn is_pattern_of_held_locks(admin: &Admin, name: &[u8]) -> bool {
    if !name.iter().any(|byte| b"*?[".contains(byte)) {
        return false;
    }
    let mut listing = admin.in_use(name, 1).await;
    while let Some(page) = listing.next_page().await {
        if locks::answered(&page).flatten().any(|lock| lock.holders > 0) {
            return true;
        }
    }
    false
}

/// Prints the JSON and the servers' errors, and returns how many holders have lost the lock.
fn report(args: &Break, answers: &[AtNode<u64>]) -> Result<u64, Failure> {
    let ended = locks::answered(answers).copied().max().unwrap_or_default();
    if args.json {
        json::print(&json::broken(misplaced::printed(&args.lock, ended > 0), ended, answers))?;
    }
    need_majority(answers)?;
    Ok(ended)
}

fn confirmed(question: &str) -> Result<bool, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::new(USAGE, "cannot ask without a terminal: add --yes"));
    }
    eprint!("{question}");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
