//! `lockfence watch`

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use lockfence_client::admin::{Admin, Contention, Listing};
use lockfence_core::pattern;

use crate::args::Watch;
use crate::durations::in_tenths;
use crate::failure::{Failure, need_majority};
use crate::hot::{self, Hot, Rank};
use crate::keyboard::Keyboard;
use crate::listing::{self, Listed};
use crate::locks::{self, Lock};
use crate::overview::{Column, Overview};
use crate::table::Narrow::{Goes, Stays};
use crate::terminal::Terminal;
use crate::{json, misplaced, text};

/// Moves to the top left corner and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
const FIGURES: &[Column] =
    &[("WAITS/S", Stays), ("WAITED", Stays), ("LONGEST", Goes(6)), ("REFUSED", Goes(5))];

/// The servers' ranking comes first. Without it, the longest queue does.
type Order = (Rank, Reverse<(u64, Option<Duration>)>);

/// What one update has read.
struct Update<'h, T> {
    /// The listed locks, each in the form in which it is printed.
    locks: Vec<(Order, T)>,
    /// The figures of the matching locks, the hottest first, and whether the lock is among `locks`.
    top: Vec<(&'h Contention, bool)>,
    listed: Listed,
}

pub(crate) async fn run(admin: &Admin, args: &Watch) -> Result<u8, Failure> {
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
        // A terminal is cleared for each update.
        let is_fresh = updates == 0 || Terminal::of_output().is_some();
        let (top, listing) = tokio::join!(admin.top(), listing::start(admin, &args.selection));
        let hot = Hot::new(&top);
        let listed = if args.json {
            print_json(args, listing, &hot).await?
        } else {
            print_table(admin, args, listing, &hot, is_fresh).await?
        };
        if is_fresh {
            listed.warn_of_address(&args.selection);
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

async fn print_json(args: &Watch, listing: Listing, hot: &Hot<'_>) -> io::Result<Listed> {
    let Update { locks, top, listed } =
        read(args, listing, hot, |lock| json::compact(&json::summary(lock))).await?;
    let top = hot.is_known().then(|| Vec::from_iter(top.into_iter().map(|(entry, _)| entry)));
    json::print_update(sorted(locks), top.as_deref(), &listed)?;
    Ok(listed)
}

async fn print_table(
    admin: &Admin,
    args: &Watch,
    listing: Listing,
    hot: &Hot<'_>,
    is_fresh: bool,
) -> io::Result<Listed> {
    let mut overview = Overview::new(admin, if hot.is_known() { FIGURES } else { &[] });
    let mut row = |lock: &Lock| overview.row(lock, figures(hot.of(lock.name)));
    let Update { locks: mut rows, top, listed } = read(args, listing, hot, &mut row).await?;
    // A hot lock can be free at this moment.
    for (entry, _) in top.iter().filter(|(_, is_listed)| !is_listed) {
        let lock = locks::unlisted(&entry.lock, &listed.nodes);
        rows.push((order(&lock, hot), row(&lock)));
    }
    let notes = if is_fresh { hot.gaps(&listed.nodes) } else { Vec::new() };
    text::print(if Terminal::of_output().is_some() { CLEAR } else { "" })?;
    overview.print(sorted(rows).collect(), &listed, notes)?;
    Ok(listed)
}

async fn read<'h, T>(
    args: &Watch,
    listing: Listing,
    hot: &Hot<'h>,
    mut shape: impl FnMut(&Lock) -> T,
) -> io::Result<Update<'h, T>> {
    let (mut shaped, mut in_listing) = (Vec::new(), BTreeSet::new());
    let listed = listing::read(listing, |locks| {
        in_listing.extend(locks.iter().filter_map(|lock| Some(&hot.of(lock.name)?.lock)));
        shaped.extend(locks.iter().map(|lock| (order(lock, hot), shape(lock))));
        Ok(())
    })
    .await?;
    let mut top =
        Vec::from_iter(hot.all().into_iter().map(|entry| (entry, in_listing.contains(&entry.lock))));
    // A listed lock matches, even if its truncated name does not.
    top.retain(|(entry, is_listed)| {
        *is_listed || pattern::matches(args.selection.pattern.as_bytes(), &entry.lock)
    });
    Ok(Update { locks: shaped, top, listed })
}

fn order(lock: &Lock, hot: &Hot) -> Order {
    (hot::rank(hot.of(lock.name)), Reverse(lock.contention()))
}

fn sorted<T>(mut locks: Vec<(Order, T)>) -> impl Iterator<Item = T> {
    locks.sort_by_key(|(order, _)| *order);
    locks.into_iter().map(|(_, lock)| lock)
}

/// The cells of [`FIGURES`].
fn figures(entry: Option<&Contention>) -> [String; 4] {
    let Some(entry) = entry else { return ["0", "0s", "0s", "0"].map(str::to_owned) };
    [
        rate(entry.waits, entry.window),
        in_tenths(entry.waited),
        in_tenths(entry.longest),
        entry.refusals.to_string(),
    ]
}

/// Per second, with enough digits that one event in a minute is not 0.
fn rate(count: u64, window: Duration) -> String {
    let rate = count as f64 / window.as_secs_f64().max(1.0);
    let digits = match rate {
        0.0 | 100.0.. => 0,
        1.0.. => 1,
        _ => 2,
    };
    format!("{rate:.digits$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_0_only_without_events() {
        let per_minute = [0, 1, 90, 60_000].map(|count| rate(count, Duration::from_secs(60)));
        assert_eq!(per_minute, ["0", "0.02", "1.5", "1000"]);
        assert_eq!(rate(3, Duration::ZERO), "3.0");
    }
}
