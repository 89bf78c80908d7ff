//! The checks for faults of Valkey that can give a lock a second holder.

use lockfence_client::admin::SentinelDetails;

use super::commands::set_on_sentinels;
use super::remark::{Problem, finding, not_checked};
use super::setup::{Server, Setup};

/// A sentinel asks for votes this long after it has lost the primary, unless its `failover-timeout` is shorter.
const ELECTION_MS: i64 = 10_000;
/// For a sentinel's interval between pings, and the random delay in its election.
const MARGIN_MS: i64 = 2_000;

/// From 9.1, a sentinel keeps the others' old reports that the primary is down, and so begins a failover when it is cut
/// off. That attempt must end before the primary goes on without the replica on that sentinel's host.
pub(super) fn stale_reports(server: &Server, setup: &Setup) -> Result<(), Problem> {
    let Some(Ok(known)) = server.sentinels else { return Ok(()) };
    // Any server can become the primary.
    let waits = setup.replicas_of(server).chain([server]).map(Server::replica_wait_ms);
    let Some(wait) = waits.filter(|wait| *wait > 0).min() else { return Ok(()) };
    let mut verdict = Ok(());
    for (sentinel, details) in &known.details {
        // `elections::quorum` reports a sentinel that does not show its settings.
        let Some(down_after) = details.down_after_ms else { continue };
        let election = details.failover_timeout_ms.unwrap_or(ELECTION_MS).min(ELECTION_MS) + MARGIN_MS;
        // With TLS, a sentinel restarts its timer once if refused connections are followed by silence.
        let detection = if uses_tls(server) { down_after.saturating_mul(2) } else { down_after };
        if detection <= wait - election {
            continue;
        }
        match &details.valkey_version {
            _ if needs_short_election(server, details) => {
                let end = detection.saturating_add(election);
                return finding(
                    format!(
                        "the sentinel {sentinel} runs Valkey 9.1 or later, and can promote a replica that lacks writes: with TLS, its election can end {end} ms into a partition, but lockfence.replica-wait-ms is {wait}"
                    ),
                    set_on_sentinels(server, "down-after-milliseconds 3000 failover-timeout 7000"),
                );
            }
            Ok(Some(version)) if keeps_stale_reports(version) => {
                return finding(
                    format!(
                        "the sentinel {sentinel} runs Valkey {version}, and can promote a replica that lacks writes: its down-after-milliseconds is {down_after}, and must be at least {election} below lockfence.replica-wait-ms, which is {wait}"
                    ),
                    set_on_sentinels(server, "down-after-milliseconds 3000"),
                );
            }
            Ok(_) => {}
            Err(why) => {
                verdict = Err(not_checked(
                    format!(
                        "the version of the sentinel {sentinel} is unknown, and its down-after-milliseconds is too long for Valkey 9.1 or later: {why}"
                    ),
                    "allow +info for this user on each sentinel",
                ));
            }
        }
    }
    verdict
}

/// The threads can drop replies in any setup (valkey#4060), and later replies then answer the wrong requests.
pub(super) fn io_threads(server: &Server, _: &Setup) -> Result<(), Problem> {
    let Ok(version) = server.info("valkey_version") else { return Ok(()) };
    if !drops_bytes(version) || server.setting("io-threads")? == "1" {
        return Ok(());
    }
    let effect = if server.has_safe_defaults() {
        "this server grants no locks"
    } else {
        "a client can mistake another reply for a grant"
    };
    finding(
        format!("with io-threads, Valkey {version} can drop replies, so {effect}"),
        "set io-threads 1 with CONFIG SET and in redis.conf; server-faults.md lists the versions that fix this bug",
    )
}

/// Whether this sentinel also needs a short `failover-timeout`: see [`stale_reports`].
fn needs_short_election(server: &Server, sentinel: &SentinelDetails) -> bool {
    uses_tls(server) && matches!(&sentinel.valkey_version, Ok(Some(version)) if keeps_stale_reports(version))
}

/// Sentinels connect to the same port as replicas. A server that was built without TLS may lack the setting.
fn uses_tls(server: &Server) -> bool {
    matches!(server.setting("tls-replication"), Ok("yes"))
}

fn keeps_stale_reports(version: &str) -> bool {
    numbers(version) >= vec![9, 1]
}

fn drops_bytes(version: &str) -> bool {
    matches!(numbers(version).as_slice(), [9, 0, 0..5, ..] | [9, 1, 0, ..])
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::{drops_bytes, keeps_stale_reports};

    #[test]
    fn each_fault_has_its_versions() {
        for (version, keeps, drops) in [
            ("8.1.4", false, false),
            ("9.0.0", false, true),
            ("9.0.4", false, true),
            ("9.0.5", false, false),
            ("9.0.10", false, false),
            ("9.1.0-rc2", true, true),
            ("9.1.0", true, true),
            ("9.1.1", true, false),
            ("9.2.0", true, false),
            ("10.0.0", true, false),
        ] {
            assert_eq!((keeps_stale_reports(version), drops_bytes(version)), (keeps, drops), "{version}");
        }
    }
}
