//! Gets the locks of a group, in batches where it can.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use lockfence_quorum::WaitLimit;

use crate::error::Error;
use crate::failures::{self, Failures};
use crate::group::Group;
use crate::held::Held;
use crate::lease::acquire::OUTAGE_PAUSE;
use crate::lease::client_state::ClientState;
use crate::lease::holding::Holding;
use crate::lease::life;
use crate::lease::lock::Lock;
use crate::options::Options;
use crate::transport::wire::Owners;
use crate::{clock, driver, logging};

/// Takes all `names` in their order, and starts again if one is lost meanwhile.
pub(crate) async fn all(
    client: &Arc<ClientState>,
    names: &BTreeSet<Vec<u8>>,
    options: Options,
) -> Result<Group, Error> {
    // Each lock reports its own failures. These are the failures to confirm the group, which go by its first lock's name.
    let (failures, first) = (Failures::default(), names.first().map_or(&[][..], Vec::as_slice));
    let note_retry = |error: &Error| {
        failures.note(first, failures::causes(error, client.first_node()), failures::WARNS_AFTER);
    };
    failures.watch(first, client.first_node(), fill_until_held(client, names, options, note_retry)).await
}

async fn fill_until_held(
    client: &Arc<ClientState>,
    names: &BTreeSet<Vec<u8>>,
    options: Options,
    note_retry: impl Fn(&Error),
) -> Result<Group, Error> {
    let limit = options.wait.limit();
    loop {
        let mut group = Vec::new();
        let Err(error) = fill(&mut group, client, names, options, limit).await else {
            return Ok(Group::new(group.into_iter().map(Held::new).collect()));
        };
        let is_full = group.len() == names.len();
        release_all(group).await;
        let has_time = limit.left_us(clock::mono()) > 0;
        match error {
            Error::Lost(_) if has_time => {}
            // The nodes failed to confirm the earlier locks.
            Error::NoQuorum(_) if is_full && has_time => {
                note_retry(&error);
                driver::sleep(OUTAGE_PAUSE).await;
            }
            error => return Err(error),
        }
    }
}

async fn fill(
    group: &mut Vec<Holding>,
    client: &Arc<ClientState>,
    names: &BTreeSet<Vec<u8>>,
    options: Options,
    limit: WaitLimit,
) -> Result<(), Error> {
    // `Group::lost` would subscribe to all earlier locks again for each name.
    let mut losses = FuturesUnordered::new();
    let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
    // The locks since the last refusal. The next batch asks for as many again, so the batches double.
    let mut streak = 0;
    let mut last_came_alone = true;
    while let Some(rest @ [_, ..]) = names.get(group.len()..) {
        let names = next_batch(client, rest, streak, limit);
        // A single lock takes no permit, because its wait can be long.
        let count = u32::try_from(names.len()).ok().filter(|count| *count > 1);
        let _permits = count.and_then(|count| client.batches.try_acquire_many(count).ok());
        let results = tokio::select! {
            biased;
            Some(lost) = losses.next() => return Err(Error::Lost(lost)),
            results = batch(client, names, options, limit) => results,
        };
        streak = if results.len() == names.len() { streak + names.len() } else { 0 };
        last_came_alone = names.len() == 1;
        for result in results {
            let holding = result?;
            let lock = holding.lock.clone();
            losses.push(async move { lock.lease.ended().await });
            group.push(holding);
        }
    }
    // During a wait, an earlier lock may have been broken unnoticed, or have used up most of its lease. So may the last lock,
    // while it waited for the other replies of its batch.
    if limit != WaitLimit::None {
        let unconfirmed = names.len() - usize::from(last_came_alone);
        try_join_all(group.iter().take(unconfirmed).map(Holding::extend)).await?;
    }
    group.iter().try_for_each(|holding| holding.lock.lease.ensure_held())
}

/// The first names of `rest`: up to `size`, but at least one.
///
/// It is only one on a quorum, and for a group that cannot wait: two such groups could refuse each other's batches and both fail.
fn next_batch<'n>(
    client: &ClientState,
    rest: &'n [&'n [u8]],
    size: usize,
    limit: WaitLimit,
) -> &'n [&'n [u8]] {
    let may_batch = client.nodes.len() == 1 && limit.left_us(clock::mono()) > 0;
    let size = if may_batch { size.min(client.batches.available_permits()) } else { 1 };
    // A batch bypasses the local queues, in which a waiting group must take its turn.
    let passes_nobody = |name: &&&[u8]| !client.queues.has_waiters(name);
    rest.get(..rest.iter().take(size).take_while(passes_nobody).count().max(1)).unwrap_or(rest)
}

/// Waits for a single lock, or asks for several at once without waiting. The group then asks alone for a refused lock.
async fn batch(
    client: &Arc<ClientState>,
    names: &[&[u8]],
    options: Options,
    limit: WaitLimit,
) -> Vec<Result<Holding, Error>> {
    if let [name] = names {
        return vec![life::acquire(client, name, options, limit).await];
    }
    let owners = Owners::Named(client.config.name.clone());
    let locks: Vec<_> =
        names.iter().map_while(|name| Lock::new(client, name, owners.clone(), options).ok()).collect();
    // A task releases the later grants, because the program may stop polling this future while it waits for one of those locks.
    let results = driver::call(logging::inherit(ask_in_order(locks, limit))).await.unwrap_or_default();
    let mut reported = Vec::new();
    for (name, result) in names.iter().zip(results) {
        reported
            .push(Failures::default().watch(name, client.first_node(), client.counted(ready(result))).await);
    }
    reported
}

/// Makes non-blocking acquires that are neither counted nor logged, because the group may discard their results.
///
/// The results stop before the first lock that is not granted. If there is no time to outlast a failure, that failure is the
/// last result. Later grants are released, because waiting with them could deadlock.
async fn ask_in_order(locks: Vec<Arc<Lock>>, limit: WaitLimit) -> Vec<Result<Holding, Error>> {
    let mut results = join_all(locks.iter().map(|lock| life::ask(lock, WaitLimit::None))).await;
    let granted = results.iter().take_while(|result| result.is_ok()).count();
    let has_failed = !matches!(results.get(granted), None | Some(Err(Error::Held { .. })));
    let later = results.split_off(granted + usize::from(has_failed && limit.left_us(clock::mono()) == 0));
    release_all(later.into_iter().flatten().collect()).await;
    results
}

async fn release_all(mut holdings: Vec<Holding>) {
    join_all(holdings.iter_mut().map(Holding::release)).await;
}
