//! Breaks each condition of docs/internals/doctor.md, and follows the remedy on servers that have data.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::{fs, thread};

use lockfence_testkit::{
    Cluster, Reply, Sentinel, Server, ServerBuilder, ServerKind, WallClock, cmd, key_slot, wait_until,
};

use crate::common::LONG;
use crate::doctor::wait_aof;
use crate::doctor_failover::{NOTHING, replica_of};
use crate::pages::{blocks, section};
use crate::patient::*;
use crate::safe_setup::on_oldest_and_newest;

const PAGE: &str = "docs/replicas.md";
/// The conditions that only some versions of Valkey have. `doctor_remedies` breaks them.
const OF_VALKEY: [&str; 2] = ["down-after-milliseconds", "io-threads"];

#[test]
#[ignore = "long: make test-all"]
fn each_visible_condition_ends_the_promise_until_its_remedy() {
    on_oldest_and_newest(|kind| {
        let table = Table::read();
        thread::scope(|scope| {
            scope.spawn(|| {
                let cluster = safe_cluster(kind);
                elections(&table, &cluster);
                shards(&table, &cluster);
                default_user(&table);
                incomplete(&table, kind);
            });
            let trio = Trio::start(kind);
            for part in [settings, sentinels, servers, data] {
                part(&table, &trio);
            }
        });
        assert_eq!(*table.unbroken.lock().unwrap(), BTreeSet::new());
    });
}

/// The rows of the conditions that `doctor` can see.
struct Table {
    rows: BTreeSet<String>,
    unbroken: Mutex<BTreeSet<String>>,
}

impl Table {
    fn read() -> Self {
        let section = section("docs/internals/doctor.md", "The conditions of the safe setup");
        let rows = section.lines().filter(|line| line.starts_with("| ")).skip(1);
        let rows = rows.filter(|row| !OF_VALKEY.iter().any(|setting| row.contains(setting)));
        let rows = BTreeSet::from_iter(rows.map(str::to_owned));
        Self { unbroken: Mutex::new(rows.clone()), rows }
    }

    /// Asserts that `doctor` reports what the condition's row says, with this remedy and without its promise.
    #[track_caller]
    fn is_broken(&self, url: &str, condition: &str, remedy: &str) {
        let row = self.rows.iter().find(|row| row.contains(condition)).expect(condition);
        let risk = advises(url, if row.contains("| finding") { "findings" } else { "notes" }, remedy);
        assert!(!risk.contains(PROMISE), "{condition}: {risk}");
        self.unbroken.lock().unwrap().remove(row);
    }
}

/// Steps 2 and 3 of "Turn it on".
fn turn_it_on(servers: &[Server], more: &[&str]) {
    thread::scope(|scope| {
        servers.iter().for_each(|server| drop(scope.spawn(|| follow_the_steps_for_the_aof(server))))
    });
    let settings = blocks(PAGE, "Turn it on", "text").remove(0);
    for server in servers {
        for setting in settings.lines().chain(more.iter().copied()) {
            send(server, &format!("CONFIG SET {}", setting.trim()));
        }
        send(server, "CONFIG REWRITE");
    }
}

/// Valkey 9.1 can overlook the end of a small snapshot that comes without a file.
fn syncing_from_disk(server: ServerBuilder) -> ServerBuilder {
    server.arg("repl-diskless-sync", "no")
}

/// A primary and two replicas under Sentinel. The last replica has the clock.
struct Trio {
    servers: [Server; 3],
    sentinels: [Sentinel; 3],
    clock: WallClock,
    url: String,
}

impl Trio {
    fn start(kind: ServerKind) -> Self {
        let (primary, clock) = (syncing_from_disk(Server::builder(kind)).start(), WallClock::shifted_by(0));
        fill(&primary);
        let one = replica_of(&primary, Server::builder(kind));
        let other = replica_of(&primary, Server::builder(kind).wall_clock(&clock));
        let sentinels = [(); 3].map(|()| quick_sentinel(&primary));
        let url = format!("redis+sentinel://127.0.0.1:{}/main", sentinels[0].server().port());
        let trio = Self { servers: [primary, one, other], sentinels, clock, url };
        turn_it_on(&trio.servers, &[]);
        trio.is_cured();
        trio
    }

    #[track_caller]
    fn is_cured(&self) {
        assert_eq!(passes(&self.url), NOTHING);
        self.servers.iter().for_each(assert_filled);
    }

    fn tell_sentinels(&self, command: &str) {
        self.sentinels.iter().for_each(|sentinel| send(sentinel.server(), command));
    }

    /// The remedy's 30 s let each sentinel find the others again.
    fn reset_sentinels(&self, replicas: u64) {
        for sentinel in &self.sentinels {
            send(sentinel.server(), "SENTINEL RESET main");
            sentinel.wait_known(replicas, 2);
        }
    }
}

/// It soon learns of changes, and cannot promote a replica.
fn quick_sentinel(primary: &Server) -> Sentinel {
    let sentinel = Sentinel::of(primary).quorum(2).down_after_ms(down_after_ms(primary.kind())).start();
    send(sentinel.server(), "SENTINEL DEBUG info-period 500");
    send(sentinel.server(), "SENTINEL SET main rename-command SLAVEOF disabled");
    sentinel
}

/// As long as `doctor` accepts, because the machine may be busy.
fn down_after_ms(kind: ServerKind) -> u64 {
    if kind.valkey_at_least(9, 1) { 3000 } else { 600_000 }
}

fn settings(table: &Table, trio: &Trio) {
    let (url, replica) = (&trio.url, &trio.servers[2]);
    for (condition, name, wrong, remedy, right) in [
        ("has `lockfence", "lockfence.replica-wait-ms", "0", "on every server, with CONFIG SET", "15000"),
        ("at least 15000", "lockfence.replica-wait-ms", "14999", "on every server, with CONFIG SET", "15000"),
        ("allkeys", "maxmemory-policy", "allkeys-lru", "noeviction with CONFIG SET", "noeviction"),
        ("ignore-maxmemory", "replica-ignore-maxmemory", "no", "yes with CONFIG SET", "yes"),
    ] {
        replica.config_set(name, wrong);
        table.is_broken(url, condition, &format!("{name} {remedy}"));
        configure(replica, &format!("{name} {right}"));
        trio.is_cured();
    }
    for (condition, wrong) in [
        ("has an AOF", "appendonly no"),
        ("appendfsync always", "appendfsync everysec"),
        ("no-appendfsync-on-rewrite", "no-appendfsync-on-rewrite yes"),
    ] {
        configure(replica, wrong);
        table.is_broken(url, condition, "See \"Turn the AOF on\"");
        follow_the_steps_for_the_aof(replica);
        trio.is_cured();
    }
    configure(replica, "replica-priority 0");
    table.is_broken(url, "replica-priority", "the same replica-priority, with CONFIG SET");
    trio.servers.iter().for_each(|server| configure(server, "replica-priority 100"));
    trio.is_cured();

    trio.clock.set_shift(8);
    table.is_broken(url, "clocks", "synchronise the clocks");
    trio.clock.set_shift(0);
    trio.is_cured();
}

/// It leaves a replica whose rewrite never ends.
fn data(table: &Table, trio: &Trio) {
    let (url, [primary, replica, _]) = (&trio.url, &trio.servers);
    let restart_with = |line| {
        wait_aof(replica);
        add_line(replica, line);
        replica.restart();
        replica.wait_in_sync(primary);
    };
    primary.config_set("rdb-key-save-delay", "300000");

    restart_with("databases 4");
    table.is_broken(url, "fewer `databases`", "raise databases in this replica's redis.conf");
    primary.cli(&["-n", "5", "SET", "far", "1"]);
    replica.wait_in_sync(primary);
    restart_with("databases 16");
    trio.is_cured();
    assert_eq!(replica.cli(&["-n", "5", "GET", "far"]), "1\n");

    restart_with("rename-command INCR hidden");
    if replica.kind().valkey_at_least(9, 2) {
        replica.config_set("hide-user-data-from-log", "no");
    }
    send(primary, "INCR count");
    table.is_broken(
        url,
        "has refused",
        "stop this replica, move its RDB file and AOF directory away, and start it",
    );
    assert!(replica.log().contains("unknown command 'INCR'"));
    edit_file(replica, |text| text.replace("rename-command INCR hidden", ""));
    wait_aof(replica);
    replica.shutdown_clean();
    for file in
        ["dump.rdb", "appendonlydir"].map(|name| replica.dir().join(name)).iter().filter(|file| file.exists())
    {
        fs::rename(file, file.with_extension("away")).unwrap();
    }
    replica.restart();
    trio.is_cured();
    assert_eq!(cmd!(replica.connect(), "GET", "count").text(), "1");

    // Without the preamble, Valkey cannot take the snapshot as its AOF.
    restart_with("aof-use-rdb-preamble no\nrdb-key-save-delay 600000000");
    table.is_broken(url, "has written its AOF", "wait for the rewrite");
}

fn sentinels(table: &Table, trio: &Trio) {
    let (url, last) = (&trio.url, trio.sentinels[2].server());
    // Step 4 of "Turn it on". Then the sentinel gets its earlier time back.
    let steps = section(PAGE, "Turn it on").replace("mymaster", "main");
    send(last, steps.split('`').find(|part| part.starts_with("SENTINEL SET")).unwrap());
    assert!(
        fs::read_to_string(last.dir().join("redis.conf"))
            .unwrap()
            .contains("down-after-milliseconds main 3000")
    );
    send(last, &format!("SENTINEL SET main down-after-milliseconds {}", down_after_ms(last.kind())));

    for sentinel in &trio.sentinels[..2] {
        send(sentinel.server(), "SENTINEL SET main quorum 1");
        table.is_broken(url, "a quorum of", "send SENTINEL SET main quorum 2 to each sentinel");
        trio.tell_sentinels("SENTINEL SET main quorum 2");
        trio.is_cured();
    }
    send(last, "ACL SETUSER default -sentinel|master");
    assert!(advises(url, "not_checked", "allow +sentinel|master").contains("unknown"));
    send(last, "ACL SETUSER default +sentinel|master");

    let fourth = quick_sentinel(&trio.servers[0]);
    table.is_broken(url, "one sentinel on its host", "remove a sentinel, send SENTINEL RESET main to each");
    drop(fourth);
    trio.reset_sentinels(2);
    trio.is_cured();
}

fn servers(table: &Table, trio: &Trio) {
    let (url, [primary, replica, _]) = (&trio.url, &trio.servers);
    // Its announced name makes it a new replica, which the sentinels ignore.
    add_line(replica, "replica-announce-ip localhost");
    replica.shutdown_clean();
    let fourth = replica_of(primary, Server::builder(primary.kind()));
    table.is_broken(url, "exactly three", "remove a replica, send SENTINEL RESET main to each");
    drop(fourth);
    replica.restart();
    trio.reset_sentinels(1);
    table.is_broken(url, "know both", "send SENTINEL CONFIG SET resolve-hostnames yes to each sentinel");
    trio.tell_sentinels("SENTINEL CONFIG SET resolve-hostnames yes");
    trio.is_cured();
}

/// Three shards with one replica each.
fn safe_cluster(kind: ServerKind) -> Cluster {
    let cluster = Cluster::builder(kind).replicas(1).nodes(syncing_from_disk).start();
    fill(cluster.node(0));
    turn_it_on(cluster.nodes(), &["lockfence.replica-wait-ms 30000", "cluster-allow-replica-migration no"]);
    is_cured(&cluster);
    cluster
}

#[track_caller]
fn is_cured(cluster: &Cluster) {
    assert_eq!(passes(&cluster.node(0).url()), NOTHING);
    cluster.wait_ok();
    assert_filled(cluster.node(0));
}

fn elections(table: &Table, cluster: &Cluster) {
    let (url, replica) = (&cluster.node(0).url(), cluster.node(3));
    configure(replica, "cluster-replica-validity-factor 0");
    table.is_broken(url, "validity-factor", "set cluster-replica-validity-factor 10 with CONFIG SET");
    configure(replica, "cluster-replica-validity-factor 10");
    is_cured(cluster);

    // The second primary takes the slots of the third.
    let mut conn = cluster.node(1).connect();
    let lines = ["DELSLOTSRANGE 10922 16383", "ADDSLOTSRANGE 10922 16383", "BUMPEPOCH"]
        .map(|line| format!("CLUSTER {line}"));
    assert!(
        !conn.pipeline(&lines.each_ref().map(|line| line.split(' ').collect())).iter().any(Reply::is_err)
    );
    table.is_broken(url, "three primaries", "move at least one slot to each");
    wait_until("all nodes to agree", LONG, || cluster.owner_index("a"), |owner| *owner == 1);
    cmd!(conn, "SET", "a", "moved").ok();
    cluster.move_slot(key_slot(b"a"), 1, 2);
    is_cured(cluster);
    assert_eq!(cmd!(cluster.node(2).connect(), "GET", "a").text(), "moved");
}

fn shards(table: &Table, cluster: &Cluster) {
    let (primary, moved) = (cluster.node(0), cluster.node(4));
    let url = &primary.url();
    send(primary, "CONFIG SET repl-diskless-sync yes repl-diskless-sync-delay 600");
    send(moved, &format!("CLUSTER REPLICATE {}", cluster.id(0)));
    table.is_broken(url, "moves to another shard", "set cluster-replica-no-failover yes with CONFIG SET");
    moved.config_set("cluster-replica-no-failover", "yes");
    table.is_broken(url, "All replicas are up", "wait until it has caught up");
    send(primary, "CONFIG SET repl-diskless-sync no");
    is_cured(cluster);
    moved.config_set("cluster-replica-no-failover", "no");

    // Only a replica moves by itself, so this one stays.
    configure(primary, "cluster-allow-replica-migration yes");
    table.is_broken(url, "replica-migration", "set cluster-allow-replica-migration no with CONFIG SET");
    configure(primary, "cluster-allow-replica-migration no");
    is_cured(cluster);

    send(primary, &format!("CLUSTER FORGET {}", cluster.id(4)));
    table.is_broken(url, "forgets it", "stop a replica that the cluster has forgotten");
    moved.shutdown_clean();
    assert_eq!(passes(url), NOTHING);
    assert_filled(primary);
}

/// Not every version has this fault.
fn default_user(table: &Table) {
    const RULE: &str = "default off ~* &* +@all";
    let server = Server::start(ServerKind::Redis74);
    follow_the_steps_for_the_aof(&server);
    fill(&server);
    send(&server, "ACL SETUSER default -@write");
    table.is_broken(
        &server.url(),
        "The user `default`",
        &format!("in redis.conf or your ACL file: user {RULE}"),
    );
    send(&server, "ACL SETUSER admin on >secret ~* &* +@all");
    send(&server, &format!("ACL SETUSER {RULE}"));
    cmd!(server.connect_as("admin", "secret"), "CONFIG", "REWRITE").ok();
    server.restart();
    passes(&server.url().replace("://", "://admin:secret@"));
    assert_eq!(cmd!(server.connect_as("admin", "secret"), "EXISTS", "{b}data", "{b}lock").int(), 2);
}

fn incomplete(table: &Table, kind: ServerKind) {
    let damaged = b"*3\r\n$6\r\nLF.LOG\r\n$1\r\nx\r\n$1\r\n\xff\r\n".to_vec();
    let durable = Server::builder(kind).arg("appendonly", "yes").arg("appendfsync", "always");
    let server = durable.file("appendonly.aof", damaged).start();
    table.is_broken(&server.url(), "INCOMPLETE", "see \"The server answers INCOMPLETE\"");
    send(&server, "LF.RESUME");
    passes(&server.url());
}
