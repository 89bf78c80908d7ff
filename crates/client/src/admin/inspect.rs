//! What the servers of a node, and their replicas, say about themselves.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use redis::{ConnectionAddr, FromRedisValue, Value};

use super::ask::{answered, primaries};
use super::state::NoAnswer;
use crate::transport::connect::{Connection, Endpoint};
use crate::transport::server::Server;
use crate::transport::wire::command_of;

/// How far to follow replicas of replicas.
const GENERATIONS: usize = 4;

/// A server that a node leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspected {
    /// `host:port`, or the path of its socket.
    pub address: String,
    /// Whether it was found as the replica of another one.
    pub replica: bool,
    /// What it says, or why it cannot be asked.
    pub report: Result<Report, NoAnswer>,
}

/// What a server says about itself. A part is an error if the server refuses it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Whether it knows the module's commands.
    pub has_module: bool,
    /// The fields of `INFO server memory replication lockfence`.
    pub info: Result<BTreeMap<String, String>, NoAnswer>,
    /// This machine's clock before and after INFO.
    pub asked: RangeInclusive<SystemTime>,
    /// The settings of the AOF and the module.
    pub settings: Result<BTreeMap<String, String>, NoAnswer>,
}

pub(super) async fn all(server: &Server, within: Duration) -> Result<Vec<Inspected>, NoAnswer> {
    // The node itself refuses to connect to a server that another node leads to.
    let server = Server::new(server.target().clone(), None);
    let mut endpoints: Vec<Endpoint> =
        primaries(&server, within).await?.iter().map(|pool| pool.endpoint().clone()).collect();
    let mut found = Vec::new();
    for generation in 0..GENERATIONS {
        let reports = join_all(endpoints.iter().map(|endpoint| report(endpoint, within))).await;
        for (endpoint, report) in std::mem::take(&mut endpoints).into_iter().zip(reports) {
            if let Ok(Report { info: Ok(info), .. }) = &report {
                let lines = (0..info.len()).filter_map(|index| info.get(&format!("slave{index}")));
                endpoints.extend(lines.filter_map(|line| replica(&endpoint, line)));
            }
            found.push(Inspected { address: endpoint.addr().to_string(), replica: generation > 0, report });
        }
    }
    Ok(found)
}

async fn report(endpoint: &Endpoint, within: Duration) -> Result<Report, NoAnswer> {
    let mut connection = endpoint.open(within).await?;
    // A server says that it does not know a command before it checks any permission.
    let probe = ask::<Value>(&mut connection, "LOCK.INFO lockfence", within).await?;
    let has_module = !probe.is_err_and(|refusal| refusal.cause.contains("unknown command"));
    let before = SystemTime::now();
    let info = ask::<String>(&mut connection, "INFO server memory replication lockfence", within).await?;
    let asked = before..=SystemTime::now();
    let settings = ask(&mut connection, "CONFIG GET *append* lockfence.*", within).await?;
    Ok(Report { has_module, info: info.map(|text| fields(&text)), asked, settings })
}

/// The outer error means that the server cannot be asked at all, the inner one that it refuses this command.
async fn ask<T: FromRedisValue>(
    connection: &mut Connection,
    command: &str,
    within: Duration,
) -> Result<Result<T, NoAnswer>, NoAnswer> {
    let answer =
        tokio::time::timeout(within, connection.send_packed_command(&command_of(command.split(' '))))
            .await
            .map_err(|_| NoAnswer::passing(&format!("no answer within {within:?}")))?
            .map_err(|error| NoAnswer::passing(&error.to_string()))?;
    match answered(Ok(answer)) {
        Ok(value) => Ok(T::from_redis_value(value).map_err(|error| NoAnswer::passing(&error.to_string()))),
        Err(refusal) if ["NOAUTH", "BUSY"].iter().any(|code| refusal.cause.starts_with(code)) => Err(refusal),
        Err(refusal) => Ok(Err(refusal)),
    }
}

fn fields(info: &str) -> BTreeMap<String, String> {
    let pairs = info.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// From `ip=10.0.0.2,port=6379,state=online,…`.
fn replica(primary: &Endpoint, line: &str) -> Option<Endpoint> {
    let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
    // Backup tools are listed with port 0.
    let (ip, port) = (part("ip=")?, part("port=")?.parse().ok().filter(|port| *port != 0)?);
    let beside_primary = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    Some(match primary.addr() {
        ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } if beside_primary => {
            primary.at(host, port)
        }
        _ => primary.at(ip, port),
    })
}
