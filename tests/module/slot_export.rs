//! CLUSTER MIGRATESLOTS on a Valkey with I/O threads, which can send a change before the snapshot that overwrites it.

use crate::common::replicas;
use crate::common::{LONG_MS, SOON, hold, owner, stat};
use lockfence_testkit::{
    Cluster, Conn, Server, ServerBuilder, ServerKind, cmd, key_slot, on_servers_with, wait_until,
};

const LOCK: &str = "{s}lock";
const FENCE: &str = "{s}fence";

fn on_valkey_9(test: impl Fn(&Cluster)) {
    on_servers_with(
        |kind| kind.valkey_at_least(9, 0),
        |kind| test(&Cluster::builder(kind).primaries(2).start()),
    );
}

fn start_threads(node: &Server) {
    node.config_set("io-threads", "2");
    if node.kind().valkey_at_least(9, 1) {
        node.config_set("io-threads-always-active", "yes");
    } else {
        node.config_set("events-per-io-thread", "0");
    }
}

/// Starts the threads in a pause, during which the target sends the acknowledgement that it repeats every second.
fn start_threads_with_unread_input(node: &Server) {
    let mut conn = node.connect();
    cmd!(conn, "MULTI").ok();
    cmd!(conn, "DEBUG", "SLEEP", "1.5").no_err();
    cmd!(conn, "CONFIG", "SET", "io-threads", 2, "io-threads-always-active", "yes").no_err();
    cmd!(conn, "EXEC").no_err();
}

fn begin_export(cluster: &Cluster, from: usize) {
    cluster.begin_atomic_move(key_slot(LOCK.as_bytes()), from, 1 - from);
}

/// Waits until the latest migration is in one of these states, and returns it.
#[track_caller]
fn wait_state(conn: &mut Conn, states: &[&str]) -> String {
    let state = || cmd!(conn, "CLUSTER", "GETSLOTMIGRATIONS").items()[0].field("state").text();
    wait_until("the migration", SOON, state, |state| states.contains(&state.as_str()))
}

/// A renewal and a fenced write during the snapshot. `before` runs before the export, and `meanwhile` before those commands.
/// The lock is granted first, because these servers grant none once they have threads.
fn write_during_export(cluster: &Cluster, before: impl Fn(&Server), meanwhile: impl Fn(&Server)) {
    let from = cluster.owner_index(LOCK);
    let (node, mut source) = (cluster.node(from), cluster.node(from).connect());
    hold(&mut source, LOCK, "alice");
    before(node);
    cmd!(source, "FENCE.ADVANCE", FENCE, 1).no_err();
    cmd!(source, "FENCE.WRITE", FENCE, 1, "{s}data", "old").ok();
    node.config_set("rdb-key-save-delay", "2000000");
    begin_export(cluster, from);
    wait_state(&mut source, &["snapshotting", "failed"]);
    meanwhile(node);
    assert_eq!(cmd!(source, "LOCK.EXTEND", LOCK, "alice", 10 * LONG_MS).int(), 1);
    cmd!(source, "FENCE.WRITE", FENCE, 2, "{s}data", "new").ok();

    let mut target = cluster.node(1 - from).connect();
    if wait_state(&mut source, &["success", "failed"]) == "failed" {
        assert!(node.log().contains("CONFIG SET io-threads 1"), "{}", node.log());
        node.config_set("io-threads", "1");
        node.config_set("rdb-key-save-delay", "0");
        begin_export(cluster, from);
        wait_state(&mut source, &["success"]);
    }
    assert!(cmd!(target, "LOCK.INFO", LOCK).field("ttl-ms").int() > LONG_MS.cast_signed());
    cmd!(target, "FENCE.WRITE", FENCE, 1, "{s}data", "stale").assert_err_prefix("FENCED ");
    assert_eq!(cmd!(target, "GET", "{s}data").text(), "new");
    assert_eq!(stat(cluster.node(1 - from), "unapplied_changes"), 0);
}

#[test]
#[ignore = "long: make test-all"]
fn active_threads_lose_no_renewal_and_no_write() {
    on_valkey_9(|cluster| write_during_export(cluster, start_threads, |_| ()));
}

#[test]
#[ignore = "long: make test-all"]
fn threads_that_start_during_the_snapshot_lose_nothing() {
    on_valkey_9(|cluster| write_during_export(cluster, |_| (), start_threads));
}

/// The server closes a connection later if one of its threads is reading from it.
#[test]
#[ignore = "long: make test-all"]
fn the_log_says_why_a_migration_failed_while_a_thread_read_from_the_target() {
    let cluster = Cluster::builder(ServerKind::Valkey91).primaries(2).start();
    write_during_export(&cluster, |_| (), start_threads_with_unread_input);
}

#[test]
#[ignore = "long: make test-all"]
fn the_log_does_not_blame_the_threads_for_a_wrong_password() {
    on_valkey_9(|cluster| {
        let from = cluster.owner_index(LOCK);
        let node = cluster.node(from);
        start_threads(node);
        node.config_set("primaryauth", "wrong");
        begin_export(cluster, from);
        wait_state(&mut node.connect(), &["failed"]);
        assert!(!node.log().contains("stopped a slot migration"), "{}", node.log());
    });
}

/// Both need the server's event before it sleeps, for which a module has only one handler.
#[test]
#[ignore = "long: make test-all"]
fn the_wait_for_replicas_and_the_watch_on_threads_work_side_by_side() {
    on_valkey_9(|cluster| {
        let node = cluster.owner(LOCK);
        node.config_set(replicas::SETTING, "1000");
        replicas::wait_state(node, "ok");
        write_during_export(cluster, |_| (), start_threads);
    });
}

#[test]
#[ignore = "long: make test-all"]
fn a_slot_moves_while_the_threads_of_its_node_are_idle() {
    on_valkey_9(|cluster| {
        let from = cluster.owner_index(LOCK);
        let (node, target) = (cluster.node(from), cluster.node(1 - from));
        let mut source = node.connect();
        hold(&mut source, LOCK, "alice");
        node.config_set("io-threads", "2");
        if !node.kind().valkey_at_least(9, 1) {
            node.config_set("events-per-io-thread", "1000");
        }
        start_threads(target);
        begin_export(cluster, from);
        wait_state(&mut source, &["success"]);
        assert_eq!(owner(&mut target.connect(), LOCK).as_deref(), Some("alice"));
    });
}

#[test]
#[ignore = "long: make test-all"]
fn the_log_warns_if_the_module_cannot_stop_a_migration() {
    let renamed = |node: ServerBuilder| node.arg("io-threads", 2).config_line("rename-command CLIENT hidden");
    let cluster = Cluster::builder(ServerKind::Valkey90).primaries(2).nodes(renamed).start();
    let from = cluster.owner_index(LOCK);
    begin_export(&cluster, from);
    let log = cluster.node(from).log();
    assert!(log.contains("CLIENT is renamed"), "{log}");
}
