//! Uses the Rust library as a test tells it. `clients/conformance/README.md` describes the requests.

mod kept;
mod newer;
#[cfg(feature = "observer")]
mod observer;
mod operations;
mod visit;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;
use std::{env, io};

use lockfence_client::{DataServer, Error, Fenced, Group, Held, Lockfence, Options, Transaction};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tracing_subscriber::filter::LevelFilter;

#[allow(unused_imports, reason = "only the previous release needs them")]
use crate::newer::{NewerFenced as _, NewerHeld as _};
use crate::operations::Operations;
use crate::visit::visit;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Arguments {
    name: String,
    names: Vec<String>,
    ttl: Option<u64>,
    wait: Option<u64>,
    shared: bool,
    limit: Option<u32>,
    hold_at_least: Option<u64>,
    max_hold: Option<u64>,
    renew: Option<bool>,
    times: u32,
    every: u64,
    cancel: Option<u64>,
    hold: u64,
    key: String,
    value: String,
    words: Vec<String>,
    commands: Vec<Vec<String>>,
    port: u16,
    topology: String,
    servers: Vec<String>,
    expiry: Option<u64>,
    text: String,
    journal: String,
    label: String,
    operations: Vec<(u32, String, Self)>,
    number: u32,
}

impl Arguments {
    fn options(&self) -> Options {
        let mut options = match self.wait {
            None => Options::wait_forever(),
            Some(0) => Options::try_once(),
            Some(ms) => Options::wait_up_to(Duration::from_millis(ms)),
        };
        if let Some(ms) = self.ttl {
            options = options.ttl(Duration::from_millis(ms));
        }
        if let Some(ms) = self.hold_at_least {
            options = options.hold_at_least(Duration::from_millis(ms));
        }
        if let Some(ms) = self.max_hold {
            options = options.max_hold(Duration::from_millis(ms));
        }
        if self.renew == Some(false) {
            options = options.without_renewal();
        }
        if let Some(holders) = self.limit {
            options = options.limit(holders);
        }
        if self.shared { options.shared() } else { options }
    }
}

enum Taken {
    One(Held),
    Several(Group),
}

struct Worker {
    locks: Lockfence,
    servers: Vec<String>,
    taken: Option<Taken>,
    fence: Option<Fenced>,
    data_clients: HashMap<Vec<String>, Lockfence>,
    operations: Operations,
}

impl Worker {
    async fn serve(&mut self, request: &str, with: Arguments) -> Result<Value> {
        match request {
            "acquire" => Ok(self.keep(self.locks.acquire(&with.name, with.options()).await?)),
            "resume" => Ok(self.keep(self.locks.resume(&with.text).await?)),
            "acquire_all" => {
                self.taken = Some(Taken::Several(self.locks.acquire_all(&with.names, with.options()).await?));
                self.fence = None;
                Ok(Value::Null)
            }
            "release" => {
                match self.taken.take().ok_or("no lock")? {
                    Taken::One(held) => held.release().await,
                    Taken::Several(group) => group.release().await,
                };
                Ok(Value::Null)
            }
            "retake" => self.retake(&with.name, with.times).await,
            "rush" => self.rush(&with).await,
            "burst" => self.burst(&with).await,
            "release_kept" => kept::release(with.number).await,
            "start" => Ok(json!(self.start(with.operations))),
            "cancel" => Ok(json!(self.operations.cancel(with.number))),
            "ended" => Ok(self.operations.take_ended()),
            #[cfg(feature = "observer")]
            "events" => Ok(observer::take_events()),
            "break_in_block" => {
                let body = async |_: &Held| self.break_lock(&with.name);
                self.locks.with_lock(&with.name, with.options(), body).await??;
                Ok(Value::Null)
            }
            "detach" => match self.taken.take() {
                Some(Taken::One(held)) => Ok(json!(match with.ttl {
                    Some(ms) => held.detach_for(Duration::from_millis(ms)).await?,
                    None => held.detach().await?,
                })),
                _ => Err("no single lock".into()),
            },
            "lost" => Ok(json!(!match self.taken()? {
                Taken::One(held) => held.is_held(),
                Taken::Several(group) => group.is_held(),
            })),
            "fence" => {
                let data = self.data_server(&with)?;
                self.fence = Some(match self.taken()? {
                    Taken::One(held) => held.fence(data).await?,
                    Taken::Several(group) => group.fence(data).await?,
                });
                Ok(Value::Null)
            }
            "write" => {
                let fence = self.fence.as_ref().ok_or("no fence")?;
                Ok(json!(match with.expiry.map(Duration::from_millis) {
                    Some(expiry) => fence.write_with_expiry(with.key, with.value, expiry).await?,
                    None => fence.write(with.key, with.value).await?,
                }))
            }
            "call" => call(self.fence.as_ref().ok_or("no fence")?, &with.words).await,
            "transaction" => commit(self.transaction()?, &with.commands).await,
            "holder" => Ok(json!(self.locks.info(&with.name).await?.map(|info| info.holder.to_string()))),
            _ => Err(format!("unknown request {request}").into()),
        }
    }

    fn start(&mut self, operations: Vec<(u32, String, Arguments)>) {
        for (number, request, with) in operations {
            let (locks, fence, transaction) =
                (self.locks.clone(), self.fence.clone(), self.transaction().ok());
            let result = async move {
                match (request.as_str(), fence, transaction) {
                    ("turn", ..) => turn(&locks, &with).await,
                    ("visit", ..) => visit(&locks, &with).await,
                    ("keep", ..) => kept::keep(&locks, &with).await,
                    ("call", Some(fence), _) => call(&fence, &with.words).await,
                    ("transaction", _, Some(transaction)) => commit(transaction, &with.commands).await,
                    _ => Err(format!("cannot start {request}").into()),
                }
            };
            self.operations.start(number, async { reply_of(result.await) });
        }
    }

    /// Drops each lock, which releases it in the background. Returns how many tries were refused.
    async fn retake(&self, name: &str, times: u32) -> Result<Value> {
        let mut refused = 0;
        for _ in 0..times {
            match self.locks.try_acquire(name).await {
                Err(Error::Held { .. }) => refused += 1,
                other => drop(other?),
            }
        }
        Ok(json!(refused))
    }

    /// Starts acquisitions at a steady rate, as a web server does. Returns how many were granted.
    async fn rush(&self, with: &Arguments) -> Result<Value> {
        let (mut requests, mut arrivals) =
            (JoinSet::new(), interval(Duration::from_millis(with.every.max(1))));
        for _ in 0..with.times {
            arrivals.tick().await;
            let (locks, name, options) = (self.locks.clone(), with.name.clone(), with.options());
            let hold = Duration::from_millis(with.hold);
            let patience = with.cancel.map_or(Duration::MAX, Duration::from_millis);
            requests.spawn(async move {
                let Ok(held) = timeout(patience, locks.acquire(name, options)).await else { return Ok(None) };
                let held = held?;
                sleep(hold).await;
                Ok(Some(held.release().await))
            });
        }
        let mut grants = 0;
        for result in requests.join_all().await {
            match result {
                Ok(Some(_)) => grants += 1,
                Ok(None) | Err(Error::TimedOut { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(json!(grants))
    }

    async fn burst(&mut self, with: &Arguments) -> Result<Value> {
        let data = (with.port != 0).then(|| self.data_server(with)).transpose()?;
        let start = |name: &String| {
            tokio::spawn(count_once(self.locks.clone(), name.clone(), with.options(), data.clone()))
        };
        let requests: Vec<_> = with.names.iter().map(start).collect();
        let mut outcomes = Vec::new();
        for request in requests {
            outcomes.push(request.await?);
        }
        Ok(json!(outcomes))
    }

    fn break_lock(&self, name: &str) -> Result<()> {
        for server in &self.servers {
            let mut client = redis::Client::open(format!("redis://{}", with_host(server)))?;
            redis::cmd("LOCK.BREAK").arg(name).exec(&mut client)?;
        }
        Ok(())
    }

    fn data_server(&mut self, with: &Arguments) -> Result<DataServer> {
        let server = if with.port != 0 {
            DataServer::from(&redis::Client::open(("127.0.0.1", with.port))?)
        } else if with.servers.is_empty() {
            DataServer::from(&self.locks)
        } else {
            let client = match self.data_clients.entry(with.servers.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(connect(&with.topology, &with.servers, 0)?),
            };
            DataServer::from(&*client)
        };
        Ok(match with.expiry {
            Some(ms) => server.fence_expiry(Duration::from_millis(ms)),
            None => server,
        })
    }

    fn keep(&mut self, held: Held) -> Value {
        let token = held.token();
        self.fence = held.fence_here();
        self.taken = Some(Taken::One(held));
        json!(token)
    }

    fn taken(&self) -> Result<&Taken> {
        Ok(self.taken.as_ref().ok_or("no lock")?)
    }

    fn transaction(&self) -> Result<Transaction> {
        if let Some(fence) = &self.fence {
            return Ok(fence.transaction());
        }
        Ok(match self.taken()? {
            Taken::One(held) => held.transaction(),
            Taken::Several(group) => group.transaction(),
        })
    }
}

/// What a request of a burst was told.
#[derive(Default, Serialize)]
struct Outcome {
    token: Value,
    count: Value,
    error: Option<String>,
}

async fn count_once(locks: Lockfence, name: String, options: Options, data: Option<DataServer>) -> Outcome {
    let mut outcome = Outcome::default();
    let request = async {
        let held = locks.acquire(&name, options).await?;
        outcome.token = json!(held.token());
        let fence = match data {
            Some(data) => held.fence(data).await?,
            None => held.fence_here().ok_or("no fence")?,
        };
        outcome.count = as_json(fence.call(redis::cmd("INCR").arg(format!("{name}:count"))).await?);
        held.release().await;
        Result::Ok(())
    };
    outcome.error = request.await.err().map(|error| describe(&*error));
    outcome
}

async fn turn(locks: &Lockfence, with: &Arguments) -> Result<Value> {
    let held = locks.acquire(&with.name, with.options()).await?;
    let fence = held.fence_here().ok_or("no fence")?;
    let reply = call(&fence, &with.words).await?;
    held.release().await;
    Ok(reply)
}

async fn call(fence: &Fenced, words: &[String]) -> Result<Value> {
    Ok(as_json(fence.call(redis::Cmd::new().arg(words)).await?))
}

async fn commit(mut transaction: Transaction, commands: &[Vec<String>]) -> Result<Value> {
    for words in commands {
        transaction = transaction.call(redis::Cmd::new().arg(words));
    }
    Ok(transaction.commit().await?.into_iter().map(as_json).collect())
}

fn as_json(reply: redis::Value) -> Value {
    match reply {
        redis::Value::Nil => Value::Null,
        redis::Value::Int(number) => json!(number),
        redis::Value::BulkString(bytes) => json!(String::from_utf8_lossy(&bytes)),
        redis::Value::Array(items) => items.into_iter().map(as_json).collect(),
        other => json!(format!("{other:?}")),
    }
}

fn reply_of(result: Result<Value>) -> Value {
    match result {
        Ok(result) => json!({ "result": result }),
        Err(error) => json!({ "error": describe(&*error) }),
    }
}

fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    format!("{}: {error}", name_of(error.downcast_ref()))
}

/// The name that the other libraries have for the error.
fn name_of(error: Option<&Error>) -> &'static str {
    match error {
        Some(Error::Held { .. } | Error::TimedOut { .. }) => "LockHeld",
        Some(Error::Lost(_)) => "LockLost",
        Some(Error::Fenced(_)) => "Fenced",
        Some(Error::Incomplete(_)) => "PartlyApplied",
        Some(Error::NoQuorum(_)) => "NoQuorum",
        _ => "Error",
    }
}

fn with_host(server: &str) -> String {
    if server.contains(':') { server.to_owned() } else { format!("127.0.0.1:{server}") }
}

fn connect(topology: &str, servers: &[String], min_replicas: u32) -> Result<Lockfence> {
    let hosts: Vec<_> = servers.iter().map(|server| with_host(server)).collect();
    let builder = Lockfence::builder().min_replicas(min_replicas);
    let builder = if env::var_os("DEFAULT_HOLDER").is_some() { builder } else { builder.name("rust") };
    #[cfg(feature = "observer")]
    let builder = observer::set_if_asked(builder);
    let builder = match topology {
        "sentinel" => builder.node(format!("redis+sentinel://{}/main", hosts.join(","))),
        "cluster" => builder.node(format!("redis+cluster://{}", hosts.join(","))),
        _ => hosts.iter().fold(builder, |builder, host| builder.node(format!("redis://{host}"))),
    };
    Ok(builder.build()?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
    let topology = env::args().nth(1).ok_or("usage: lockfence-conformance topology [host:]port ...")?;
    let servers: Vec<_> = env::args().skip(2).collect();
    let min_replicas = env::var("MIN_REPLICAS").map_or(Ok(0), |count| count.parse())?;
    let locks = connect(&topology, &servers, min_replicas)?;
    let mut worker = Worker {
        locks,
        servers,
        taken: None,
        fence: None,
        data_clients: HashMap::new(),
        operations: Operations::new(),
    };
    for line in io::stdin().lines() {
        let (request, arguments): (String, Arguments) = serde_json::from_str(&line?)?;
        println!("{}", reply_of(worker.serve(&request, arguments).await));
    }
    Ok(())
}
