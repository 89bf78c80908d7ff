//! Runs the protocol against `clients/conformance/shared/decisions.json`, the table that all libraries share.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::collections::BTreeMap;

use lockfence_client::quorum::{
    Attempt, Command, Contention, Context, Effect, Failure, FailureKind, Hold, NodeId, Outcome, Release,
    Released, Reply, SendId, Settings, WaitLimit,
};
use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::ids::Mode;
use serde_json::{Map, Value, json};

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/decisions.json");

const TTL_MS: u64 = 10_000;
const REPLY_MS: u64 = 10;
const END_MS: u64 = 30_000;

const GIVEN: [&str; 8] = ["name", "grants", "loses", "rules", "renews", "shared", "stalls", "releases_at"];

fn time(ms: u64) -> Instant {
    Instant::default().plus_ms(ms)
}

/// A scripted server.
struct Server<'case> {
    grant: &'case Value,
    loses_at: Option<u64>,
    /// Its rules, and how many requests each has fitted.
    rules: Vec<(&'case Value, u64)>,
    has_lease: bool,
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
            has_lease: false,
            releases: 0,
        }
    }

    /// The reply and its delay, unless the server is silent.
    fn answer(&mut self, command: Command, now_ms: u64) -> Option<(Reply, u64)> {
        if self.loses_at.take_if(|at| *at <= now_ms).is_some() {
            self.has_lease = false;
        }
        let (request, min_token) = match command {
            Command::Acquire { min_token, .. } => ("acquire", min_token),
            Command::Extend { min_token, .. } => ("extend", min_token),
            Command::Check { .. } => ("check", None),
            Command::Release { .. } => ("release", None),
        };
        self.releases += u64::from(request == "release");
        let rule = self.rule(request, min_token, now_ms);
        let reply = match (&rule["reply"], request) {
            (Value::Null, "acquire") => self.grant.clone(),
            (Value::Null, "release") => json!(u64::from(std::mem::take(&mut self.has_lease))),
            (Value::Null, _) => json!(u64::from(self.has_lease)),
            (reply, _) => reply.clone(),
        };
        let reply = match (reply.as_u64(), reply.as_str()) {
            (Some(token), _) if request == "acquire" => {
                self.has_lease = true;
                Reply::Granted { token }
            }
            (Some(number), _) => Reply::Done(number == 1),
            (_, Some("silent")) => return None,
            (_, Some("held")) => Reply::Taken(Contention {
                owner: Some(b"other".to_vec().into()),
                ttl_ms: 5_000,
                waiters: rule["waiters"].as_u64().unwrap_or(0),
            }),
            (_, line) => error(line.unwrap(), request),
        };
        Some((reply, rule["delay"].as_u64().unwrap_or(REPLY_MS)))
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
        "LOADING" | "QUARANTINE" => FailureKind::Refused,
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
    /// What has happened, in the table's words.
    seen: Map<String, Value>,
}

fn step<T>(now_ms: u64, step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    step(&mut Context { now: Now { mono: time(now_ms), wall: Wall::from_micros(0) }, bits: &mut || 1 << 64 })
}

impl<'case> Run<'case> {
    fn new(case: &'case Value) -> Self {
        let nodes = case["grants"].as_array().unwrap().len();
        let mode = if case["shared"] == true { Mode::Shared } else { Mode::Exclusive };
        let settings = Settings { mode, ..Settings::new(nodes, TTL_MS) };
        let order = (0..nodes).map(NodeId).collect();
        Self {
            case,
            settings,
            servers: (0..nodes).map(|index| Server::new(case, index)).collect(),
            now_ms: 0,
            replies: BTreeMap::new(),
            attempt: step(0, |cx| Attempt::start(settings, order, WaitLimit::None, 0, cx)),
            hold: None,
            releases: Vec::new(),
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
        self.seen
    }

    fn read_replies(&mut self) {
        while let Some(due) = self.replies.first_entry().filter(|first| *first.key() <= self.now_ms) {
            for (release, id, reply) in due.remove() {
                step(self.now_ms, |cx| match (release, &mut self.hold) {
                    (Some(index), _) => self.releases[index].on_reply(cx.now.mono, id, &reply),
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
            self.releases.iter_mut().for_each(|release| release.on_time(cx.now.mono));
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
                Outcome::Held(_) => json!("held"),
                Outcome::NoQuorum(_) | Outcome::Refused(_) => json!("unavailable"),
                other => panic!("{other:?}"),
            };
            self.seen.insert("result".to_owned(), result);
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
        match effect {
            Effect::Send { id, node, command, .. } => {
                if let Some((reply, delay_ms)) = self.servers[node.0].answer(command, self.now_ms) {
                    self.replies.entry(self.now_ms + delay_ms).or_default().push((release, id, reply));
                }
            }
            Effect::Release { owner, nodes } => {
                self.releases.push(Release::start(self.settings, owner, &nodes, time(self.now_ms)));
            }
            Effect::Abandon(_) => panic!("a try does not wait"),
        }
    }
}

#[test]
fn the_protocol_decides_as_the_table_says() {
    let table: Value = serde_json::from_str(&std::fs::read_to_string(TABLE).unwrap()).unwrap();
    let cases = table["cases"].as_array().unwrap();
    assert!(!cases.is_empty());
    let mut wrong = Vec::new();
    for case in cases {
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
