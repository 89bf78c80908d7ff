//! Runs the protocol against `clients/conformance/shared/decisions.json`, the table that all libraries share.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::ids::Mode;
use lockfence_quorum::{
    Attempt, Command, Contention, Context, Effect, Failure, FailureKind, Hints, Hold, KEEP_MS, Machine as _,
    NodeId, Outcome, OwnerId, Plan, Release, Released, Reply, SendId, Settings, WaitLimit,
};
use serde_json::{Map, Value, json};

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/decisions.json");

const TTL_MS: u64 = 10_000;
const REPLY_MS: u64 = 10;
const END_MS: u64 = 30_000;

const GIVEN: [&str; 10] =
    ["name", "grants", "loses", "frees", "waits", "rules", "renews", "shared", "stalls", "releases_at"];

fn time(ms: u64) -> Instant {
    Instant::default().plus_ms(ms)
}

/// A scripted server.
struct Server<'case> {
    grant: &'case Value,
    loses_at: Option<u64>,
    frees_at: u64,
    /// Its rules, and how many requests each has fitted.
    rules: Vec<(&'case Value, u64)>,
    leases: BTreeSet<OwnerId>,
    /// When the place of each owner ends.
    places: BTreeMap<OwnerId, u64>,
    places_taken: u64,
    releases: u64,
}

impl<'case> Server<'case> {
    fn new(case: &'case Value, index: usize) -> Self {
        let rules = case["rules"].as_array().into_iter().flatten();
        let own = rules.filter(|rule| rule["servers"].as_array().unwrap().contains(&json!(index)));
        Self {
            grant: &case["grants"][index],
            loses_at: case["loses"][index].as_u64(),
            rules: own.map(|rule| (rule, 0)).collect(),
            frees_at: case["frees"][index].as_u64().unwrap_or(0),
            leases: BTreeSet::new(),
            places: BTreeMap::new(),
            places_taken: 0,
            releases: 0,
        }
    }

    /// The reply and its delay, unless the server is silent.
    fn answer(&mut self, command: Command, keeps: bool, now_ms: u64) -> Option<(Reply, u64)> {
        if self.loses_at.take_if(|at| *at <= now_ms).is_some() {
            self.leases.clear();
        }
        let (request, min_token) = match command {
            Command::Acquire { min_token, .. } => ("acquire", min_token),
            Command::Extend { min_token, .. } | Command::Resume { min_token, .. } => ("extend", min_token),
            Command::Check { .. } => ("check", None),
            Command::Release { .. } => ("release", None),
        };
        self.releases += u64::from(request == "release");
        let rule = self.rule(request, min_token, now_ms);
        let (reply, mut waited_ms) = match &rule["reply"] {
            Value::Null => self.usual_reply(command, now_ms),
            reply => (reply.clone(), 0),
        };
        let reply = match (command, reply.as_u64(), reply.as_str()) {
            (Command::Acquire { owner, .. }, Some(token), _) => {
                self.leases.insert(owner);
                Reply::Granted { token, free_slots: 0 }
            }
            (_, Some(number), _) => Reply::Done(number == 1),
            (_, _, Some("silent")) => return None,
            (Command::Acquire { owner, wait_ms, .. }, _, Some("held")) => {
                waited_ms = wait_ms.unwrap_or(0);
                if keeps {
                    let ended_at = self.places.insert(owner, now_ms + KEEP_MS);
                    self.places_taken += u64::from(ended_at.is_none_or(|at| at <= now_ms));
                }
                let waiters = rule["waiters"].as_u64().unwrap_or(0) + u64::from(keeps);
                Reply::Taken(Contention { owner: Some(b"other".to_vec().into()), ttl_ms: 5_000, waiters })
            }
            (_, _, line) => error(line.unwrap(), request),
        };
        Some((reply, waited_ms + rule["delay"].as_u64().unwrap_or(REPLY_MS)))
    }

    /// The reply without a rule, and how long the request waits for it.
    fn usual_reply(&mut self, command: Command, now_ms: u64) -> (Value, u64) {
        let is_held = match command {
            Command::Acquire { wait_ms, .. } => {
                let left_ms = self.frees_at.saturating_sub(now_ms);
                let is_free = left_ms <= wait_ms.unwrap_or(0);
                return (if is_free { self.grant.clone() } else { json!("held") }, left_ms);
            }
            Command::Release { owner } => {
                self.places.remove(&owner);
                self.leases.remove(&owner)
            }
            Command::Extend { owner, .. } | Command::Resume { owner, .. } => self.leases.contains(&owner),
            Command::Check { .. } => !self.leases.is_empty(),
        };
        (json!(u64::from(is_held)), 0)
    }

    /// The first rule that fits, or null.
    fn rule(&mut self, request: &str, min_token: Option<u64>, now_ms: u64) -> &'case Value {
        let fits = |(rule, fitted): &&mut (&Value, u64)| {
            rule["request"] == request
                && rule["from"].as_u64().is_none_or(|from| from <= now_ms)
                && rule["until"].as_u64().is_none_or(|until| now_ms < until)
                && rule["above"].as_u64().is_none_or(|above| min_token > Some(above))
                && rule["first"].as_u64().is_none_or(|first| *fitted < first)
        };
        self.rules.iter_mut().find(fits).map_or(&Value::Null, |(rule, fitted)| {
            *fitted += 1;
            rule
        })
    }
}

/// What the transport makes of an error.
fn error(line: &str, request: &str) -> Reply {
    let kind = match line.split(' ').next().unwrap() {
        "WRONGTYPE" | "FENCED" if request != "acquire" => return Reply::Done(false),
        "ERR" if line.contains("too far ahead") => FailureKind::TooFarAhead,
        "WRONGTYPE" | "NOPERM" => FailureKind::Fatal,
        "LOADING" | "QUARANTINE" | "QUEUEFULL" | "LOCKLOST" | "NOREPLICAS" => FailureKind::Refused,
        _ => panic!("not a reply of the table: {line}"),
    };
    Reply::Failed(Failure::new(kind, line))
}

/// The client of one case.
struct Run<'case> {
    case: &'case Value,
    settings: Settings,
    servers: Vec<Server<'case>>,
    now_ms: u64,
    /// By the time of their arrival: for the release with that index, or else for the lock.
    replies: BTreeMap<u64, Vec<(Option<usize>, SendId, Reply)>>,
    attempt: Attempt,
    hold: Option<Hold>,
    releases: Vec<Release>,
    released_owners: BTreeSet<OwnerId>,
    /// What has happened, in the table's words.
    seen: Map<String, Value>,
}

fn step<T>(now_ms: u64, step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    // Owners differ, and the low bits, which vary times, are zero.
    static DRAWN: AtomicU64 = AtomicU64::new(1);
    let bits = &mut || u128::from(DRAWN.fetch_add(1, Ordering::Relaxed)) << 64;
    step(&mut Context { now: Now { mono: time(now_ms), wall: Wall::from_micros(0) }, bits })
}

impl<'case> Run<'case> {
    fn new(case: &'case Value) -> Self {
        let nodes = case["grants"].as_array().unwrap().len();
        let mode = if case["shared"] == true { Mode::Shared } else { Mode::Exclusive };
        let settings = Settings { mode, ..Settings::new(nodes, TTL_MS) };
        let order = (0..nodes).map(NodeId).collect();
        let limit = case["waits"].as_u64().map_or(WaitLimit::None, |ms| WaitLimit::Until(time(ms)));
        let plan = Plan { settings, order, limit, seen: 0, waiting_since: None, may_queue_at_once: true };
        Self {
            case,
            settings,
            servers: (0..nodes).map(|index| Server::new(case, index)).collect(),
            now_ms: 0,
            replies: BTreeMap::new(),
            attempt: step(0, |cx| Attempt::start(plan, Hints::default(), cx)),
            hold: None,
            releases: Vec::new(),
            released_owners: BTreeSet::new(),
            seen: Map::new(),
        }
    }

    fn run(mut self) -> Map<String, Value> {
        let stalls =
            self.case["stalls"][0].as_u64().unwrap_or(0)..self.case["stalls"][1].as_u64().unwrap_or(0);
        self.carry_out();
        for now_ms in (0..=END_MS).filter(|now_ms| !stalls.contains(now_ms)) {
            self.now_ms = now_ms;
            self.read_replies();
            self.do_what_is_due();
            self.observe();
        }
        let releases = self.servers.iter().zip(self.case["releases"].as_array().into_iter().flatten());
        let releases = releases.map(|(server, least)| server.releases.min(least.as_u64().unwrap())).collect();
        self.seen.insert("releases".to_owned(), releases);
        self.seen.insert(
            "places".to_owned(),
            json!(self.servers.iter().map(|server| server.places_taken).sum::<u64>()),
        );
        self.seen
    }

    fn read_replies(&mut self) {
        while let Some(due) = self.replies.first_entry().filter(|first| *first.key() <= self.now_ms) {
            for (release, id, reply) in due.remove() {
                step(self.now_ms, |cx| match (release, &mut self.hold) {
                    (Some(index), _) => self.releases[index].on_reply(cx, id, reply),
                    (None, Some(hold)) => hold.on_reply(cx, id, reply),
                    (None, None) => self.attempt.on_reply(cx, id, reply),
                });
                self.carry_out();
            }
        }
    }

    fn do_what_is_due(&mut self) {
        step(self.now_ms, |cx| {
            self.attempt.on_time(cx);
            self.hold.iter_mut().for_each(|hold| hold.on_time(cx));
            self.releases.iter_mut().for_each(|release| release.on_time(cx));
        });
        if self.case["releases_at"] == self.now_ms {
            self.hold.iter_mut().for_each(Hold::release);
        }
        self.carry_out();
    }

    fn observe(&mut self) {
        let is_held = self.hold.as_ref().is_some_and(|hold| hold.valid_until(time(self.now_ms)).is_some());
        let state = if is_held { "held_at" } else { "lost_at" };
        if self.case[state] == self.now_ms {
            self.seen.insert(state.to_owned(), json!(self.now_ms));
        }
        let released = match self.releases.last().and_then(Release::outcome) {
            Some(Released::Ended) => "released",
            Some(Released::NotHeld) => "not held",
            Some(Released::Unconfirmed) => "unconfirmed",
            None => return,
        };
        self.seen.entry("released").or_insert(json!(released));
    }

    fn carry_out(&mut self) {
        if let Some(outcome) = self.attempt.outcome() {
            let result = match outcome {
                Outcome::Won(grant) => {
                    let renews = self.case["renews"] != false;
                    self.hold = Some(step(self.now_ms, |cx| Hold::new(self.settings, &grant, renews, cx)));
                    json!(grant.token)
                }
                Outcome::Held(_) | Outcome::TimedOut(_) => json!("held"),
                Outcome::NoQuorum(_) | Outcome::Refused(_) => json!("unavailable"),
                other => panic!("{other:?}"),
            };
            self.seen.insert("result".to_owned(), result);
            let ends = &self.case["ends"];
            let is_in_time = (ends[0].as_u64()..=ends[1].as_u64()).contains(&Some(self.now_ms));
            self.seen.insert("ends".to_owned(), if is_in_time { ends.clone() } else { json!(self.now_ms) });
        }
        while let Some(effect) = self.attempt.effect().or_else(|| self.hold.as_mut()?.effect()) {
            self.apply(None, effect);
        }
        for index in 0..self.releases.len() {
            while let Some(effect) = self.releases[index].effect() {
                self.apply(Some(index), effect);
            }
        }
    }

    fn apply(&mut self, release: Option<usize>, effect: Effect) {
        let keeps = matches!(effect, Effect::Keep { .. });
        match effect {
            Effect::Send { id, node, command, answer_by } | Effect::Keep { id, node, command, answer_by } => {
                if let Command::Acquire { owner, .. } = command {
                    assert!(!self.released_owners.contains(&owner), "{}", self.case["name"]);
                }
                let timed_out = || {
                    let failure = Failure::new(FailureKind::Unknown, "no answer");
                    Some((Reply::Failed(failure), answer_by?.since_ms(time(self.now_ms))))
                };
                let answer = self.servers[node.0].answer(command, keeps, self.now_ms).or_else(timed_out);
                if let Some((reply, delay_ms)) = answer {
                    self.replies.entry(self.now_ms + delay_ms).or_default().push((release, id, reply));
                }
            }
            Effect::Release { owner, nodes } => {
                self.released_owners.insert(owner);
                self.releases.push(Release::start(self.settings, owner, &nodes, time(self.now_ms)));
            }
            Effect::Look { id, .. } => {
                self.replies.entry(self.now_ms + REPLY_MS).or_default().push((
                    None,
                    id,
                    error("NOPERM", "info"),
                ));
            }
            Effect::Abandon(_) | Effect::Withdraw { .. } => {}
        }
    }
}

#[test]
fn the_protocol_decides_as_the_table_says() {
    let table: Value = serde_json::from_str(&std::fs::read_to_string(TABLE).unwrap()).unwrap();
    let cases = table["cases"].as_array().unwrap();
    assert!(!cases.is_empty());
    let mut wrong = Vec::new();
    // `Held::extend` takes no ttl.
    for case in cases.iter().filter(|case| case["extends"].is_null()) {
        let seen = Run::new(case).run();
        for (key, expected) in
            case.as_object().unwrap().iter().filter(|(key, _)| !GIVEN.contains(&key.as_str()))
        {
            if seen.get(key) != Some(expected) {
                wrong.push(format!("{}: {key} is {:?}, not {expected}", case["name"], seen.get(key)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
