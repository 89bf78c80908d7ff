//! Gets the locks of a group, in batches where it can.

use std::collections::BTreeSet;
use std::future::ready;
use std::mem;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use lockfence_quorum::WaitLimit;
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::acquire::{counted, one, spawn};
use super::acquisition::{Acquisition, ending_if_dropped};
use super::client_state::ClientState;
use super::group::Group;
use super::held::Held;
use super::retry::OUTAGE_PAUSE;
use crate::clock;
use crate::error::Error;
use crate::failures::{self, Failures};
use crate::options::Options;
use crate::transport::wire::Owners;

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
        let mut group = Group::new(Vec::new());
        let Err(error) = fill(&mut group, client, names, options, limit).await else {
            group.locks = mem::take(&mut group.locks).into_iter().map(Held::hand_over).collect();
            return Ok(group);
        };
        let is_full = group.locks.len() == names.len();
        group.release().await;
        let has_time = limit.left_us(clock::mono()) > 0;
        match error {
            Error::Lost(_) if has_time => {}
            // The nodes failed to confirm the earlier locks.
            Error::NoQuorum(_) if is_full && has_time => {
                note_retry(&error);
                tokio::time::sleep(OUTAGE_PAUSE).await;
            }
            error => return Err(error),
        }
    }
}

async fn fill(
    group: &mut Group,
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
    while let Some(rest @ [_, ..]) = names.get(group.locks.len()..) {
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
            let held = result?;
            losses.push(held.lease.ended());
            group.locks.push(held);
        }
    }
    // During a wait, an earlier lock may have been broken unnoticed, or have used up most of its lease. So may the last lock,
    // while it waited for the other replies of its batch.
    if limit != WaitLimit::None {
        let unconfirmed = names.len() - usize::from(last_came_alone);
        try_join_all(group.locks.iter().take(unconfirmed).map(Held::extend)).await?;
    }
    group.locks.iter().try_for_each(|held| held.lease.ensure_held())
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
    let may_batch = client.servers.len() == 1 && limit.left_us(clock::mono()) > 0;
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
) -> Vec<Result<Held, Error>> {
    if let [name] = names {
        return vec![one(client, name, options, limit).await];
    }
    let owners = Owners::Named(client.config.name.clone());
    let acquisitions: Vec<_> =
        names.iter().map_while(|name| Acquisition::new(client, name, owners.clone(), options).ok()).collect();
    let (asking, (mut tell, results)) = (ask_in_order(acquisitions.clone(), limit), oneshot::channel());
    // A task releases the later grants, because the program may stop polling this future while it waits for one of those locks.
    let task = async move {
        tokio::select! {
            biased;
            () = tell.closed() => {}
            results = asking => drop(tell.send(results)),
        }
    };
    tokio::spawn(task.in_current_span());
    let results = ending_if_dropped(&acquisitions, results).await.unwrap_or_default();
    let mut reported = Vec::new();
    for (name, result) in names.iter().zip(results) {
        reported
            .push(Failures::default().watch(name, client.first_node(), counted(client, ready(result))).await);
    }
    reported
}

/// Makes non-blocking acquires that are neither counted nor logged, because the group may discard their results.
///
/// The results stop before the first lock that is not granted. If there is no time to outlast a failure, that failure is the
/// last result. Later grants are released, because waiting with them could deadlock.
async fn ask_in_order(acquisitions: Vec<Arc<Acquisition>>, limit: WaitLimit) -> Vec<Result<Held, Error>> {
    let mut results = join_all(acquisitions.iter().map(ask_ahead)).await;
    let granted = results.iter().take_while(|result| result.is_ok()).count();
    let has_failed = !matches!(results.get(granted), None | Some(Err(Error::Held { .. })));
    let later = results.split_off(granted + usize::from(has_failed && limit.left_us(clock::mono()) == 0));
    Group::new(later.into_iter().flatten().collect()).release().await;
    results
}

async fn ask_ahead(acquisition: &Arc<Acquisition>) -> Result<Held, Error> {
    acquisition.client.endings.wait(&acquisition.request.lock, acquisition.node_timeout()).await;
    spawn(acquisition, WaitLimit::None).await
}
