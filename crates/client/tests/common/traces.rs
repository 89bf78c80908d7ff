use lockfence_client::{ConfigError, LockEvent, Lockfence};

fn traced_client(url: &str) -> Result<Lockfence, ConfigError> {
    Lockfence::builder().node(url).observer(trace).build()
}

fn trace(event: &LockEvent) {
    let (kind, seconds) = (kind_of(&event.names[0]), event.duration.as_secs_f64());
    let error = event.error.as_ref().map(tracing::field::display);
    tracing::info!(outcome = %event.outcome, kind, seconds, error, "lock {}", event.phase);
}

/// Returns `acct` for `lock:{acct:42}`.
fn kind_of(name: &[u8]) -> &'static str {
    let is_kind = |kind: &&str| name.starts_with(format!("lock:{{{kind}:").as_bytes());
    ["acct", "order"].into_iter().find(is_kind).unwrap_or("other")
}
