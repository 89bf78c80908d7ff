//! The settings of the production profile, and the signs that they took effect.

use lockfence_testkit::{Server, ServerBuilder, ServerKind, cmd};

pub(crate) const USER: &str = "worker";
pub(crate) const PASSWORD: &str = "secret";

const SETTINGS: &str = "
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
    let threads = if kind.drops_replies_with_threads() {
        "io-threads 1" // or the module grants no lock
    } else if kind.valkey_at_least(9, 1) {
        "io-threads 2\nio-threads-always-active yes"
    } else if kind.valkey_at_least(8, 0) {
        "io-threads 2\nevents-per-io-thread 0"
    } else {
        "io-threads 2\nio-threads-do-reads yes"
    };
    // Redis 7.0 needs the rules that deny the other administrative commands by name.
    let admin =
        "-@admin -lock.log -lock.top -lf.handover -lf.incomplete -lf.probe -lf.resume -lf.run +lock.break";
    let user = format!("user {USER} on >{PASSWORD} ~{{acct:*}}:* +@all {admin}");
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
    let kind = server.kind();
    if (kind.redis_at_least(8, 0) || kind.valkey_at_least(8, 0)) && !kind.drops_replies_with_threads() {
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
