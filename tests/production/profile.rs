//! The settings of the production profile, and the signs that they took effect.

use lockfence_testkit::{Server, ServerBuilder, ServerKind, cmd};

pub(crate) const USER: &str = "worker";
pub(crate) const PASSWORD: &str = "secret";

const SETTINGS: &str = "
    io-threads 2
    appendonly yes
    lazyfree-lazy-eviction yes
    lazyfree-lazy-expire yes
    lazyfree-lazy-server-del yes
    lazyfree-lazy-user-del yes
    lazyfree-lazy-user-flush yes
    replica-lazy-flush yes
    repl-backlog-size 1mb
    notify-keyspace-events KEA
    maxmemory-policy volatile-lru
    cluster-replica-no-failover yes
    lockfence.min-ttl-ms 1
    lockfence.idle-ttl-ms 500";

const DEFRAGMENTATION: &str = "
    activedefrag yes
    active-defrag-ignore-bytes 1
    active-defrag-threshold-lower 0
    active-defrag-cycle-max 5";

pub(crate) fn configure(kind: ServerKind, builder: ServerBuilder) -> ServerBuilder {
    // Valkey uses its threads only under a load that a slow machine may not reach.
    let threads = if kind.valkey_at_least(9, 1) {
        "io-threads-always-active yes"
    } else if kind.valkey_at_least(8, 0) {
        "events-per-io-thread 0"
    } else {
        "io-threads-do-reads yes"
    };
    let user = format!("user {USER} on >{PASSWORD} ~{{acct:*}}:* +@all -@admin +lock.break");
    let builder = builder.config_line(SETTINGS).config_line(threads).config_line(&user);
    if kind.can_defragment() { builder.config_line(DEFRAGMENTATION) } else { builder }
}

/// The fields of INFO that the load must raise above 0. Otherwise it has not tested what it is there for.
pub(crate) fn signs(server: &Server) -> Vec<String> {
    let mut conn = server.connect();
    let mut signs = vec![
        "aof_rewrites",
        "errorstat_NOPERM",
        "errorstat_OOM",
        "evicted_keys",
        "lockfence_expired_total",
        "lockfence_fenced_total",
        "lockfence_handovers_total",
        "pubsub_patterns",
    ];
    // Earlier servers cannot be made to use their threads.
    if server.kind().redis_at_least(8, 0) || server.kind().valkey_at_least(8, 0) {
        signs.push("io_threaded_reads_processed");
    }
    if cmd!(conn, "CONFIG", "GET", "activedefrag").field("activedefrag").text() == "yes" {
        signs.push("active_defrag_hits");
    }
    let calls = commands(server).into_iter().map(|name| format!("cmdstat_{name}"));
    signs.into_iter().map(str::to_owned).chain(calls).collect()
}

/// The module's public commands.
pub(crate) fn commands(server: &Server) -> Vec<String> {
    let names = cmd!(server.connect(), "COMMAND", "LIST", "FILTERBY", "MODULE", "lockfence");
    names.items().iter().map(|name| name.text()).filter(|name| !name.starts_with("lf.")).collect()
}
