//! The checks for faults of Valkey that can give a lock a second holder.

use lockfence_client::admin::SentinelDetails;
use lockfence_core::dropped_replies;

use super::commands::set_on_sentinels;
use super::remark::{Problem, finding, not_checked};
use super::setup::{Server, Setup};

/// A sentinel asks for votes this long after it has lost the primary, unless its `failover-timeout` is shorter.
const ELECTION_MS: i64 = 10_000;
/// For a sentinel's interval between pings, and the random delay in its election.
const MARGIN_MS: i64 = 2_000;

/// In 9.1 before 9.1.4, a sentinel keeps the others' old reports that the primary is down, and so begins a failover when it
/// is cut off. That attempt must end before the primary goes on without the replica on that sentinel's host.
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
                        "the sentinel {sentinel} runs Valkey 9.1 before 9.1.4, and can promote a replica that lacks writes: with TLS, its election can end {end} ms into a partition, but lockfence.replica-wait-ms is {wait}"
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
                        "the version of the sentinel {sentinel} is unknown, and its down-after-milliseconds is too long for Valkey 9.1 before 9.1.4: {why}"
                    ),
                    "allow +info for this user on each sentinel",
                ));
            }
        }
    }
    verdict
}

/// The threads can drop replies in any setup, and later replies then answer the wrong requests.
pub(super) fn io_threads(server: &Server, _: &Setup) -> Result<(), Problem> {
    let Ok(version) = server.info("valkey_version") else { return Ok(()) };
    let Some(fixed) = drops_replies_before(version, server.info("os")?) else { return Ok(()) };
    if server.setting("io-threads")? == "1" {
        return Ok(());
    }
    finding(
        format!(
            "with io-threads, Valkey {version} can drop replies, so this server grants no locks. With an older module it does, and a client can mistake another reply for a grant"
        ),
        format!("set io-threads 1 with CONFIG SET and in redis.conf, or upgrade to Valkey {fixed}"),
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

/// valkey#4913 is the fix.
fn keeps_stale_reports(version: &str) -> bool {
    matches!(numbers(version)[..], [9, 1, 0..4])
}

/// The version with the fix, if this one needs it. `os` is the `INFO` field, which ends with the server's processor.
fn drops_replies_before(version: &str, os: &str) -> Option<&'static str> {
    dropped_replies::fixed_in(*numbers(version).first_chunk()?, os.rsplit(' ').next()?)
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::{drops_replies_before, keeps_stale_reports};

    #[test]
    fn sentinels_keep_stale_reports_from_9_1_0_to_9_1_3() {
        for version in ["8.1.4", "9.0.0", "9.0.10", "9.1.4", "9.1.10", "9.2.0", "10.0.0"] {
            assert!(!keeps_stale_reports(version), "{version}");
        }
        for version in ["9.1.0-rc2", "9.1.0", "9.1.1", "9.1.3"] {
            assert!(keeps_stale_reports(version), "{version}");
        }
    }

    #[test]
    fn dropped_replies_depend_on_the_servers_version_and_processor() {
        for (version, os, fixed) in [
            ("9.0.4", "Linux 6.1.0-37-amd64 x86_64", Some("9.0.5")),
            ("9.0.10", "Linux 6.1.0-37-arm64 aarch64", None),
            ("9.1.0-rc2", "Linux 6.1.0-37-amd64 x86_64", Some("9.1.1")),
            ("9.1.4", "Linux 6.1.0-37-amd64 x86_64", None),
            ("9.1.4", "Linux 6.1.0-37-arm64 aarch64", Some("9.1.5")),
            ("9.2.1", "Darwin 24.5.0 arm64", Some("9.2.2")),
        ] {
            assert_eq!(drops_replies_before(version, os), fixed, "{version} on {os}");
        }
    }
}
