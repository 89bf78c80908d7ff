//! Confirms deferred replies. The server sends these before replicating the change, with a receipt to pass to `CONFIRM`.
//!
//! At most one `CONFIRM` per receipt is in flight. It covers only the replies that arrived before it was sent, so later replies
//! are batched for the next one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use lockfence_quorum::{Failure, FailureKind};
use redis::Value;
use tokio::sync::oneshot;

use super::request::{Request, Role};
use super::slots::{shards, slot, spare_keys};
use super::wire::{Answer, failure, line, not_understood, refusal};
use crate::mutex::Mutex;
use crate::{driver, logging};

/// The most slots that one confirmation tries while the server keeps redirecting it.
const SLOTS_TRIED: usize = 4;

/// How to route a reply's `CONFIRM`. The key is used only for routing, so its lock may already be released.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) key: Vec<u8>,
    /// The lock for the fence `key`, if it is on the same server. Used if the ACL denies `FENCE.CHECK` on the fence.
    pub(super) lock: Option<Arc<[u8]>>,
    pub(super) asking: bool,
    /// How long the server may be silent.
    pub(super) within: Duration,
}

#[derive(Debug)]
struct Unconfirmed {
    route: Route,
    tell: oneshot::Sender<Result<(), Failure>>,
}

/// The replies that wait for the next `CONFIRM`, for each receipt that has one under way.
#[derive(Debug, Default)]
pub(super) struct Receipts(Mutex<HashMap<Vec<u8>, Vec<Unconfirmed>>>);

impl Receipts {
    /// Reports whether the replicas have the change behind a new reply. `send` must reach the server that issued the receipt.
    pub(super) fn confirm<Sent: Future<Output = Answer> + Send>(
        self: &Arc<Self>,
        receipt: Vec<u8>,
        route: Route,
        send: impl Fn(Request) -> Sent + Send + Sync + 'static,
    ) -> oneshot::Receiver<Result<(), Failure>> {
        let (tell, confirmed) = oneshot::channel();
        let mut all = self.0.lock();
        if let Some(gathered) = all.get_mut(&receipt) {
            gathered.push(Unconfirmed { route, tell });
            return confirmed;
        }
        all.insert(receipt.clone(), vec![Unconfirmed { route, tell }]);
        drop(all);
        // Spawned, because it also confirms other callers' replies and must continue if this caller is cancelled.
        let receipts = self.clone();
        driver::spawn(logging::inherit(async move {
            while let Some(batch) = receipts.next_batch(&receipt).await {
                let result = confirm_batch(&receipt, &batch, &send).await;
                for reply in batch {
                    // Its caller may have gone.
                    let _ = reply.tell.send(result.clone());
                }
            }
        }));
        confirmed
    }

    async fn next_batch(&self, receipt: &[u8]) -> Option<Vec<Unconfirmed>> {
        // Yield, so that other replies from the same packet can join the batch.
        driver::yield_now().await;
        let mut all = self.0.lock();
        let mut batch = std::mem::take(all.get_mut(receipt)?);
        batch.retain(|reply| !reply.tell.is_closed());
        if batch.is_empty() {
            all.remove(receipt);
            return None;
        }
        Some(batch)
    }
}

/// Sends the batch's `CONFIRM`. No other server knows the receipt, so after a redirect it retries here with another slot's key.
async fn confirm_batch<Sent: Future<Output = Answer>>(
    receipt: &[u8],
    batch: &[Unconfirmed],
    send: &impl Fn(Request) -> Sent,
) -> Result<(), Failure> {
    let within = batch.iter().map(|reply| reply.route.within).max().unwrap_or_default();
    let (mut moved, mut answer) = (Vec::new(), Ok(Value::Nil));
    for Unconfirmed { route, .. } in batch.iter().rev() {
        if moved.contains(&slot(&route.key)) {
            continue;
        }
        answer = send(Request { asking: route.asking, ..confirmation(&route.key, receipt, within) }).await;
        moved.push(slot(&route.key));
        if !has_moved(&answer) || moved.len() == SLOTS_TRIED {
            break;
        }
    }
    let mut routes = batch.iter().rev().map(|reply| &reply.route);
    if refusal(&answer).is_some_and(|error| error.code() == "NOPERM") {
        if let Some(Route { lock: Some(lock), asking, .. }) = routes.find(|route| route.lock.is_some()) {
            answer = send(Request { asking: *asking, ..confirmation(lock, receipt, within) }).await;
        }
    } else if has_moved(&answer)
        && let Some(route) = routes.next()
    {
        answer = confirm_by_spare(&route.key, receipt, within, send).await.unwrap_or(answer);
    }
    match answer {
        Ok(Value::Okay) => Ok(()),
        Ok(Value::ServerError(error)) => Err(in_doubt(Failure { text: line(&error), ..failure(&error) })),
        Ok(other) => Err(in_doubt(not_understood(&other))),
        Err(failure) => Err(in_doubt(failure)),
    }
}

/// Tries made-up keys until one is not redirected. `None` if the server has no slots left, or `CLUSTER SLOTS` fails.
async fn confirm_by_spare<Sent: Future<Output = Answer>>(
    key: &[u8],
    receipt: &[u8],
    within: Duration,
    send: &impl Fn(Request) -> Sent,
) -> Option<Answer> {
    let shards = shards(&send(Request::plain(["CLUSTER", "SLOTS"], within)).await.ok()?)?;
    for spare in spare_keys(key, &shards) {
        // With `Role::Confirm`, a `NOPERM` for a made-up key would turn off deferral.
        let answer = send(confirmation(&spare, receipt, within).with_role(Role::Other)).await;
        if !has_moved(&answer) {
            return Some(answer);
        }
    }
    None
}

fn confirmation(key: &[u8], receipt: &[u8], within: Duration) -> Request {
    // The server ignores the token.
    Request::plain([b"FENCE.CHECK".as_slice(), key, b"1", b"CONFIRM", receipt], within)
        .with_role(Role::Confirm)
}

fn has_moved(answer: &Answer) -> bool {
    refusal(answer).is_some_and(|error| matches!(error.code(), "MOVED" | "ASK"))
}

/// The request has run on the primary, even though its confirmation failed.
pub(super) fn in_doubt(failure: Failure) -> Failure {
    Failure { kind: FailureKind::Unknown, ..failure.prefixed("the replicas have not confirmed it") }
}

#[cfg(test)]
mod tests {
    use redis::Arg;

    use super::*;

    /// The words of each `CONFIRM` so far, and the channel for its answer while it is open.
    type Confirms = Arc<Mutex<Vec<(Vec<String>, Option<oneshot::Sender<Answer>>)>>>;

    #[derive(Default)]
    struct World {
        turn: Option<driver::Turn>,
        receipts: Arc<Receipts>,
        confirms: Confirms,
        waiting: Vec<(String, oneshot::Receiver<Result<(), Failure>>)>,
        confirmed: Vec<String>,
        in_doubt: Vec<String>,
    }

    impl World {
        fn arrive(&mut self, key: &str, receipt: &str) {
            self.turn.get_or_insert_with(driver::Turn::begin);
            let confirms = self.confirms.clone();
            let send = move |request: Request| {
                let words = request.cmds[0].args_iter().map(|word| match word {
                    Arg::Simple(word) => String::from_utf8_lossy(word).into_owned(),
                    _ => panic!("not a word"),
                });
                let (tell, answer) = oneshot::channel();
                confirms.lock().push((words.collect(), Some(tell)));
                async { answer.await.unwrap() }
            };
            let route = Route { key: key.into(), lock: None, asking: false, within: Duration::ZERO };
            self.waiting.push((key.to_owned(), self.receipts.confirm(receipt.into(), route, send)));
        }

        fn answer(&self, receipt: &str, line: &str) {
            let mut confirms = self.confirms.lock();
            let mut own = confirms.iter_mut().filter(|(words, _)| words[4] == receipt);
            let resp = format!("{}{line}\r\n", if line == "OK" { '+' } else { '-' });
            let answer = redis::parse_redis_value(resp.as_bytes()).unwrap();
            own.find_map(|(_, tell)| tell.take()).unwrap().send(Ok(answer)).unwrap();
        }

        /// Ends the turn, which lets all tasks do what they can, and begins another.
        fn settle(&mut self) {
            self.turn = None;
            self.turn = Some(driver::Turn::begin());
            for (key, result) in &mut self.waiting {
                match result.try_recv() {
                    Ok(Ok(())) => self.confirmed.push(key.clone()),
                    Ok(Err(failure)) if failure.kind == FailureKind::Unknown => {
                        self.in_doubt.push(key.clone())
                    }
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn replies_are_confirmed_as_the_shared_table_says() {
        use crate::transport::deferral::{Deferral, Read};

        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/decisions.json");
        let table: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for case in table["deferral"]["confirmations"].as_array().unwrap() {
            let mut world = World::default();
            for step in case["steps"].as_array().unwrap() {
                let text = |field: &str| step[field].as_str();
                if let Some(key) = text("arrives") {
                    let receipt = text("receipt").map_or(Value::Nil, |it| Value::BulkString(it.into()));
                    let answer = Ok(Value::Array(vec![receipt, Value::Int(1)]));
                    match Deferral::default().read(&Role::Renewal, true, answer) {
                        Read::Unconfirmed { receipt, .. } => {
                            world.arrive(key, str::from_utf8(&receipt).unwrap())
                        }
                        Read::Final(Ok(_)) => world.confirmed.push(key.to_owned()),
                        other => panic!("{other:?}"),
                    }
                } else {
                    world.answer(text("answers").unwrap(), text("with").unwrap());
                }
                world.settle();
                let listed = |field: &str| step[field].as_array().cloned().unwrap_or_default();
                assert_eq!(world.confirms.lock().len(), step["confirms"], "{step}");
                assert_eq!(listed("confirmed"), world.confirmed, "{step}");
                assert_eq!(listed("in_doubt"), world.in_doubt, "{step}");
            }
        }
    }

    #[test]
    fn a_key_of_another_slot_routes_the_confirmation_if_one_has_moved() {
        let mut world = World::default();
        for key in ["stays", "{moves}:1", "{moves}:2"] {
            world.arrive(key, "r");
        }
        for answer in ["MOVED 1 other:1", "OK"] {
            world.settle();
            world.answer("r", answer);
        }
        world.settle();
        let keys: Vec<String> = world.confirms.lock().iter().map(|(words, _)| words[1].clone()).collect();
        assert_eq!(keys, ["{moves}:2", "stays"]);
        assert_eq!(world.confirmed.len(), 3);
    }

    #[test]
    fn a_caller_that_has_gone_strands_no_other() {
        let mut world = World::default();
        for key in ["first", "second"] {
            world.arrive(key, "r");
            world.settle();
        }
        world.waiting.remove(0);
        for _ in 0..2 {
            world.answer("r", "OK");
            world.settle();
        }
        assert_eq!(world.confirmed, ["second"]);
    }
}
