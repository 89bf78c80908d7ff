//! Every command of the module, with a replica and an AOF, while the server's diagnostic and tracking features are on.
//!
//! Those features look at a command before or after it runs, and some ask the module for its keys. I/O threads are off here,
//! because with them a server never asks.

use lockfence_testkit::{
    Cluster, Conn, Reply, Server, ServerBuilder, ServerKind, args, cmd, server_tests, wait_until,
};

use crate::form::{Command, Form, load_function};
use crate::{LONG_MS, PATIENCE, profile};

/// Gives transactions and scripts their receipts.
const FENCE: &str = "{s}fence-at-2";
const LOCK: &str = "{s}lock";

/// The commands that turn on the features of this server. Those of a connection apply to the one that holds the lock.
fn features(kind: ServerKind) -> Vec<&'static str> {
    let mut features = vec![
        "CONFIG SET slowlog-log-slower-than 0",
        "CONFIG SET latency-monitor-threshold 1 latency-tracking yes",
        "CONFIG SET notify-keyspace-events KEAmn",
        "CONFIG SET maxmemory-policy volatile-lfu",
        "CONFIG SET aof-timestamp-enabled yes loglevel debug",
        "CLIENT TRACKING ON",
        // The server checks keys only for a user with key patterns.
        "ACL SETUSER default resetkeys ~{s}*",
    ];
    if kind.redis_at_least(7, 2) {
        features.push("CLIENT NO-TOUCH ON");
    }
    if kind.redis_at_least(8, 0) {
        features.push("CONFIG SET cluster-compatibility-sample-ratio 100");
    }
    if kind.redis_at_least(8, 6) {
        features.push("HOTKEYS START METRICS 2 CPU NET");
    }
    if kind.valkey_at_least(8, 1) {
        features.push("CONFIG SET commandlog-request-larger-than 0 commandlog-reply-larger-than 0");
    }
    features
}

/// Adds the features that must be on from the start.
fn configure(kind: ServerKind, mut builder: ServerBuilder) -> ServerBuilder {
    if kind.redis_at_least(8, 2) || kind.valkey_at_least(8, 0) {
        builder = builder.arg("cluster-slot-stats-enabled", "yes");
    }
    if kind.redis_at_least(8, 6) {
        builder = builder.arg("key-memory-histograms", "yes");
    }
    builder.arg("appendonly", "yes").arg("cluster-replica-no-failover", "yes")
}

fn words(command: &str) -> Command {
    command.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn ask(conn: &mut Conn, form: Form, command: &str) -> Reply {
    let reply = form.ask(Some(FENCE), &[words(command)], |pipeline| conn.pipeline(pipeline)).remove(0);
    assert!(!reply.is_err(), "{form:?}: {command}: {reply:?}");
    reply
}

/// Takes the lock, writes, and hands the lock to a waiter.
fn use_lock(server: &Server, conn: &mut Conn, form: Form) {
    let token = ask(conn, form, &format!("LOCK.ACQUIRE {LOCK} me {LONG_MS}")).token();
    let mut waiter = server.connect();
    waiter.send(args!["LOCK.ACQUIRE", LOCK, "next", LONG_MS, "WAIT", 0]);
    let waiters = || cmd!(conn, "LOCK.INFO", LOCK).field("waiters").int();
    wait_until("the waiter", PATIENCE, waiters, |count| *count == 1);
    let info = ask(conn, form, &format!("LOCK.INFO {LOCK}"));
    match form {
        Form::Plain | Form::Multi => assert_eq!(info.field("waiters").int(), 1),
        Form::Script | Form::Function => assert!(info.int() > 0),
    }

    let write = format!("FENCE.WRITE {LOCK} {token} {{s}}text v GET");
    // These two ask for keys while a write waits for its replication.
    let (getkeys, dry_run) = (format!("COMMAND GETKEYS {write}"), format!("ACL DRYRUN default {write}"));
    let receipt = format!("FENCE.CHECK {LOCK} {token} RECEIPT");
    let replies = conn.pipeline(&["MULTI", &receipt, &write, &getkeys, &dry_run, "EXEC"].map(words));
    assert!(!replies[5].items().iter().any(Reply::is_err), "{replies:?}");
    for command in [
        &write,
        &format!("FENCE.CALL {LOCK} {token} INCR {{s}}count"),
        &format!("FENCE.CALL {LOCK} {token} MGET {{s}}count {{s}}text"),
        &format!("FENCE.CALL {LOCK} {token} ZUNIONSTORE {{s}}all 2 {{s}}a {{s}}b"),
        &format!("FENCE.ADVANCE {{s}}fence {token}"),
        &format!("FENCE.CHECK {LOCK} {token}"),
        &format!("MEMORY USAGE {LOCK}"),
        &format!("LOCK.EXTEND {LOCK} me {LONG_MS}"),
        &format!("LOCK.RELEASE {LOCK} me"),
    ] {
        ask(conn, form, command);
    }
    assert!(waiter.recv(PATIENCE).token() > token);
    conn.cmd(words(&write)).assert_err_prefix("FENCED ");
    ask(conn, form, &format!("LOCK.BREAK {LOCK}"));
    for query in ["LOCK.LOG", "LOCK.TOP", "LOCK.LIST 0"] {
        conn.cmd(words(query)).no_err();
    }
}

fn run(primary: &Server, replica: &Server) {
    replica.wait_in_sync(primary);
    load_function(primary);
    let _observers = ["MONITOR", "PSUBSCRIBE *", "CLIENT TRACKING ON BCAST"].map(|command| {
        let mut observer = primary.connect_resp3();
        observer.send(words(command));
        observer
    });
    let mut conn = primary.connect_resp3();
    ask(&mut conn, Form::Plain, &format!("FENCE.ADVANCE {FENCE} 2"));
    let features = features(primary.kind());
    for feature in &features {
        conn.cmd(words(feature)).ok();
        replica.connect().cmd(words(feature)).ok();
        for form in Form::ALL {
            use_lock(primary, &mut conn, form);
        }
    }
    // Now each reply waits for the replica, so the server accounts for a command after it was blocked.
    assert_eq!(cmd!(conn, "WAIT", 1, 30_000).int(), 1);
    primary.config_set("lockfence.replica-wait-ms", "15000");
    use_lock(primary, &mut conn, Form::Plain);

    let calls = primary.info("commandstats");
    for command in profile::commands(primary) {
        assert!(calls.contains_key(&format!("cmdstat_{command}")), "{command} did not run");
    }
    assert_eq!(cmd!(conn, "GET", "{s}count").text(), (features.len() * Form::ALL.len() + 1).to_string());
    replica.wait_in_sync(primary);
    let digest = primary.digest();
    assert_eq!(replica.digest(), digest, "the replica differs");
    cmd!(conn, "DEBUG", "LOADAOF").ok();
    assert_eq!(primary.digest(), digest, "the AOF differs");
}

server_tests! {
    #[ignore = "long: make test-all"]
    fn no_feature_disturbs_a_primary(kind: ServerKind) {
        let builder = configure(kind, Server::builder(kind));
        let (primary, replica) = (builder.clone().start(), builder.start());
        replica.replicate_from(&primary);
        run(&primary, &replica);
    }

    #[ignore = "long: make test-all"]
    fn no_feature_disturbs_a_cluster(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).replicas(1).nodes(move |node| configure(kind, node)).start();
        run(cluster.node(0), cluster.replicas_of(0)[0]);
    }
}
