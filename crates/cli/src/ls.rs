//! `lockfence ls`

use std::cmp::Reverse;
use std::io;

use lockfence_client::admin::Admin;

use crate::args::{List, Selection};
use crate::durations::shown;
use crate::failure::{Failure, need_majority};
use crate::hot::Hot;
use crate::listing::{self, Listed};
use crate::locks::{LISTED, Lock};
use crate::overview::{Column, Overview};
use crate::table::Narrow::Stays;
use crate::{json, text};

const BLOCKED: &[Column] = &[("BLOCKED", Stays)];

pub(crate) async fn run(admin: &Admin, args: &List) -> Result<u8, Failure> {
    let listed = if args.json {
        as_json(admin, &args.selection).await?
    } else if args.oldest {
        by_age(admin, &args.selection).await?
    } else {
        by_name(admin, &args.selection).await?
    };
    listed.warn_of_address(&args.selection);
    need_majority(&listed.nodes)?;
    Ok(0)
}

async fn as_json(admin: &Admin, selection: &Selection) -> io::Result<Listed> {
    let (mut printer, mut is_cut) = (json::ListPrinter::begin()?, false);
    let listed = listing::read(listing::start(admin, selection).await, |locks| {
        is_cut |= locks.iter().any(|lock| lock.unlisted_holders() > 0);
        printer.add(locks)
    })
    .await?;
    printer.end(&listed)?;
    if is_cut {
        text::say(&format!(
            "only {LISTED} holders of a lock are listed; for all, use: lockfence info --count 0 LOCK"
        ));
    }
    Ok(listed)
}

async fn by_name(admin: &Admin, selection: &Selection) -> io::Result<Listed> {
    let (mut overview, mut rows) = (Overview::new(admin, &[]), Vec::new());
    let listed = listing::read(listing::start(admin, selection).await, |locks| {
        rows.extend(locks.iter().map(|lock| overview.row(lock, None)));
        Ok(())
    })
    .await?;
    overview.print(rows, &listed, Vec::new())?;
    Ok(listed)
}

async fn by_age(admin: &Admin, selection: &Selection) -> io::Result<Listed> {
    let (top, listing) = tokio::join!(admin.top(), listing::start(admin, selection));
    let hot = Hot::new(&top);
    let (mut overview, mut rows) =
        (Overview::new(admin, if hot.is_known() { BLOCKED } else { &[] }), Vec::new());
    let listed = listing::read(listing, |locks| {
        for lock in locks {
            let held = lock.leases.first().map(|lease| lease.held);
            rows.push((Reverse(held), overview.row(lock, [blocked(lock, &hot)])));
        }
        Ok(())
    })
    .await?;
    rows.sort_by_key(|(held, _)| *held);
    overview.print(rows.into_iter().map(|(_, row)| row).collect(), &listed, hot.gaps(&listed.nodes))?;
    Ok(listed)
}

/// When the holder last kept another client out.
fn blocked(lock: &Lock, hot: &Hot) -> String {
    if lock.waiters > 0 && !lock.leases.is_empty() {
        return "now".to_owned();
    }
    text::or_dash(hot.last_blocked(lock).map(|ago| format!("{} ago", shown(ago))))
}
