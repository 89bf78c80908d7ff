//! The default of `lockfence.replica-wait-ms`: where replies wait, and that a pause ends.
//! `tests/network` has partitions, and measures the pauses.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::replicas::{SETTING, wait_state};
use crate::common::{LONG_MS, SOON, hold, owner, pair, pair_of, request, stat};
use lockfence_testkit::{
    Cluster, Conn, Received, Reply, Sentinel, Server, ServerKind, args, cmd, raise_open_files, server_tests,
    wait_until,
};

const IGNORED: &str = "lockfence.ignored-replicas";

/// A primary, one replica and three sentinels. The servers have the module's defaults, and nothing is promoted unasked.
struct Watched {
    primary: Server,
    replica: Server,
    sentinels: [Sentinel; 3],
}

impl Watched {
    fn start(kind: ServerKind) -> Self {
        let (primary, replica) = pair(kind);
        let sentinels = [(); 3].map(|()| Sentinel::of(&primary).quorum(2).down_after_ms(30_000).start());
        sentinels.iter().for_each(|sentinel| sentinel.wait_known(1, 2));
        let file = || std::fs::read_to_string(file_of(&primary)).unwrap_or_default();
        wait_until("the file", SOON, file, |text| text == "lockfence-sentinels 1\nsentinels 3\nreplicas 1\n");
        wait_until("the replica's file", SOON, || file_of(&replica).exists(), |exists| *exists);
        wait_state(&primary, "ok");
        Self { primary, replica, sentinels }
    }
}

fn file_of(server: &Server) -> PathBuf {
    server.dir().join(format!("port-{}.lockfence-sentinels", server.port()))
}

/// Sentinels close the connections of a server whose role they change, so each request has its own.
fn try_acquire(server: &Server, lock: &str, owner: &str) -> Option<Reply> {
    match server.connect().try_cmd(request(lock, owner, ""), SOON) {
        Received::Reply(reply) => Some(reply),
        _ => None,
    }
}

fn is_granted(reply: &Option<Reply>) -> bool {
    matches!(reply, Some(Reply::Int(_)))
}

/// Locks are taken on the old primary until it refuses them. The new primary must know them all.
fn a_planned_failover_loses_no_grant(kind: ServerKind) {
    let Watched { primary, replica, sentinels } = Watched::start(kind);
    sentinels[0].failover();
    let mut granted = Vec::new();
    let take_another = || {
        let lock = format!("lock{}", granted.len());
        let reply = try_acquire(&primary, &lock, "me");
        granted.extend(is_granted(&reply).then_some(lock));
        (reply, cmd!(sentinels[0].connect(), "SENTINEL", "MASTER", "main").field("port").text())
    };
    let has_ended = |(reply, port): &(_, String)| !is_granted(reply) && *port == replica.port().to_string();
    wait_until("the old primary to refuse", SOON, take_another, has_ended);
    let resumes = || {
        assert!(!is_granted(&try_acquire(&primary, "late", "me")), "the old primary has resumed");
        try_acquire(&replica, "new", "me")
    };
    wait_until("locking to resume", SOON, resumes, is_granted);
    for lock in granted {
        let read = || replica.connect().try_cmd(request(&lock, "other", ""), SOON);
        wait_until("a refusal", SOON, read, |seen| matches!(seen, Received::Reply(reply) if reply.is_nil()));
    }
}

/// The server's longest use of the processor between two requests, in a little over a second.
/// Gaps that may span several runs of the cron are left out.
fn longest_stall(conn: &mut Conn) -> Duration {
    let mut sample = || {
        let info = cmd!(conn, "INFO", "cpu").text();
        let seconds = info.lines().filter_map(|line| line.split_once("_main_thread:"));
        (Instant::now(), seconds.map(|(_, seconds)| seconds.parse::<f64>().unwrap()).sum::<f64>())
    };
    let (mut measured, mut longest) = (Duration::ZERO, Duration::ZERO);
    let mut before = sample();
    let first = before;
    while measured < Duration::from_millis(1200) {
        assert!(first.0.elapsed() < SOON, "the server answers too slowly to be measured");
        thread::sleep(Duration::from_millis(1));
        let after = sample();
        if after.0 - before.0 < Duration::from_millis(100) {
            measured += after.0 - before.0;
            longest = longest.max(Duration::from_secs_f64((after.1 - before.1).max(0.0)));
        }
        before = after;
    }
    assert!(before.1 > first.1, "INFO shows no processor time");
    longest
}

fn a_busy_primary_goes_on_without_its_only_replica(kind: ServerKind) {
    const CLIENTS: usize = 10_000;
    let Watched { primary, replica, sentinels: _sentinels } = Watched::start(kind);
    primary.config_set("maxclients", &(CLIENTS + 100).to_string());
    // A subscriber that is no sentinel makes the module search all clients for its command connection, again and again.
    let mut subscriber = primary.connect();
    cmd!(subscriber, "SUBSCRIBE", "__sentinel__:hello").no_err();
    let named = |_| {
        let mut conn = primary.connect();
        cmd!(conn, "CLIENT", "SETNAME", "worker").ok();
        conn
    };
    let _clients: Vec<Conn> = (0..CLIENTS).map(named).collect();
    let mut conn = primary.connect();
    let token =
        wait_until("a grant", SOON, || conn.cmd(request("lock", "me", "")), |reply| !reply.is_err()).token();
    replica.kill9();
    let killed = Instant::now();
    wait_state(&primary, "paused");
    // The module looks for the sentinels every second, so its stall is in each period. A busy machine inflates only some.
    let stall = (0..5).map(|_| longest_stall(&mut conn)).min().unwrap();
    println!("the longest stall with {CLIENTS} clients: {stall:?}");
    assert!(stall < Duration::from_millis(10), "{stall:?}");
    let write = || cmd!(conn, "FENCE.WRITE", "lock", token, "data", "x");
    wait_until("locking to resume", SOON, write, |reply| !reply.is_err());
    assert!(killed.elapsed() > Duration::from_secs(14));
}

/// The primary may have been replaced while it was down, and nobody is left to tell it.
fn a_stranded_primary_names_a_remedy_that_works(kind: ServerKind) {
    let Watched { primary, replica, sentinels } = Watched::start(kind);
    drop((replica, sentinels));
    primary.kill9();
    primary.restart();
    let mut conn = primary.connect();
    let refusal = || conn.cmd(request("lock", "me", "")).err().to_string();
    let error = wait_until("the remedy", 2 * SOON, refusal, |error| error.contains(" send "));
    assert!(error.starts_with("NOREPLICAS "), "{error}");
    let remedy = error.split_once(" send ").unwrap().1;
    conn.cmd(remedy.split(' ').collect::<Vec<_>>()).ok();
    hold(&mut conn, "lock", "me");
    primary.config_set(SETTING, "-1");
    hold(&mut conn, "next", "me");
    primary.kill9();
    primary.restart();
    assert_eq!(stat(&primary, "replica_wait_auto"), 1);
    hold(&mut primary.connect(), "other", "me");
}

server_tests! {
    fn the_file_of_sentinels_comes_back_and_follows_the_directory(kind: ServerKind) {
        let (primary, _replica) = pair_of(Server::builder(kind).arg("enable-protected-configs", "yes"));
        let _sentinel = Sentinel::of(&primary).down_after_ms(600_000).start();
        let (old, larger) = (file_of(&primary), primary.dir().join("larger"));
        let wait_for = |file: &PathBuf| wait_until("the file", SOON, || file.exists(), |exists| *exists);
        wait_until("a counted replica", SOON, || stat(&primary, "replicas_counted"), |count| *count == 1);
        wait_until("the file", SOON, || std::fs::read_to_string(&old).unwrap_or_default(), |text| text.ends_with("sentinels 1\nreplicas 1\n"));
        std::fs::remove_file(&old).unwrap();
        wait_for(&old);
        std::fs::create_dir(&larger).unwrap();
        primary.config_set("dir", larger.to_str().unwrap());
        wait_for(&larger.join(old.file_name().unwrap()));
    }

    fn a_lone_server_and_replicas_that_nothing_promotes_never_wait(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let lone = Server::start(kind);
        let _sentinel = Sentinel::of(&lone).down_after_ms(30_000).start();
        let channels = || cmd!(lone.connect(), "PUBSUB", "CHANNELS").items().len();
        wait_until("the sentinel", SOON, channels, |count| *count == 1);
        replica.pause();
        for server in [&primary, &lone] {
            let mut conn = server.connect();
            cmd!(conn, "BLPOP", "until the cron has run", "0.3").nil();
            hold(&mut conn, "lock", "me");
            assert_eq!([stat(server, "replica_wait_auto"), stat(server, "replies_held_total")], [1, 0]);
            assert!(!file_of(server).exists());
        }
        replica.resume();
    }

    fn under_sentinel_replies_wait_unless_the_setting_is_0(kind: ServerKind) {
        let (primary, _replica) = pair(kind);
        let _sentinel = Sentinel::of(&primary).down_after_ms(30_000).start();
        for (value, state, wait_ms) in [("-1", "ok", 15_000), ("0", "off", 0), ("500", "ok", 500), ("-1", "ok", 15_000)] {
            primary.config_set(SETTING, value);
            wait_state(&primary, state);
            let held = stat(&primary, "replies_held_total");
            hold(&mut primary.connect(), "lock", "me");
            assert_eq!(stat(&primary, "replies_held_total") - held, u64::from(wait_ms > 0));
            assert_eq!((stat(&primary, "replica_wait_ms"), file_of(&primary).exists()), (wait_ms, value == "-1"));
        }
    }

    fn the_error_names_a_link_and_the_setting_that_leaves_it_out(kind: ServerKind) {
        let (primary, _replica) = pair(kind);
        let backup = Server::builder(kind).arg("replica-priority", "0").start();
        backup.replicate_from(&primary);
        let _sentinel = Sentinel::of(&primary).quorum(9).down_after_ms(30_000).start();
        let counted = |count| wait_until("the replicas", SOON, || stat(&primary, "replicas_counted"), |seen| *seen == count);
        counted(2);
        // So that no pause ends by itself on a slow machine.
        primary.config_set(SETTING, "600000");
        backup.pause();
        let mut conn = primary.connect();
        let address = format!("127.0.0.1:{}", backup.port());
        let refusal = || format!("{:?}", conn.cmd(request("lock", "me", "")));
        let error = wait_until("the link's name", SOON, refusal, |error| error.contains(&address));
        assert!(error.contains("NOREPLICAS") && error.contains(IGNORED), "{error}");
        primary.config_set(IGNORED, &address);
        for wait_ms in ["600000", "-1"] {
            primary.config_set(SETTING, wait_ms);
            wait_until("a grant", SOON, || try_acquire(&primary, wait_ms, "me"), is_granted);
            assert_eq!([stat(&primary, "replicas_counted"), stat(&primary, "replicas_ignored")], [1, 1]);
        }
        backup.resume();
        primary.config_set(IGNORED, "");
        counted(2);
    }

    fn a_shard_whose_only_replica_is_ignored_does_not_wait(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).replicas(1).start();
        let (primary, replica) = (cluster.node(0), cluster.node(1));
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        primary.config_set(IGNORED, &format!("127.0.0.1:{}", replica.port()));
        wait_state(primary, "off");
        replica.pause();
        hold(&mut primary.connect(), "lock", "me");
        replica.resume();
        primary.config_set(IGNORED, "");
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
    }

    /// Each part takes the wait time, so they run at once.
    #[ignore = "long: make test-all"]
    fn under_sentinel_a_pause_ends_or_names_its_remedy(kind: ServerKind) {
        assert!(raise_open_files() > 11_000, "this test needs more open files");
        thread::scope(|scope| {
            scope.spawn(|| a_planned_failover_loses_no_grant(kind));
            scope.spawn(|| a_busy_primary_goes_on_without_its_only_replica(kind));
            scope.spawn(|| a_stranded_primary_names_a_remedy_that_works(kind));
        });
    }

    fn a_shard_without_a_replica_does_not_wait(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).start();
        hold(&mut cluster.node(0).connect(), "lock", "me");
        assert_eq!(stat(cluster.node(0), "replies_held_total"), 0);
    }

    /// After a failover, the table of nodes can lack the old primary for seconds. It never lists this replica.
    fn a_shard_waits_for_a_replica_that_its_table_of_nodes_lacks(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).start();
        let (primary, replica) = (cluster.node(0), Server::start(kind));
        wait_state(primary, "off");
        cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", primary.port()).ok();
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        replica.pause();
        let reply = primary.connect().cmd(request("lock", "me", ""));
        replica.resume();
        assert!(reply.is_err(), "{reply:?}");
    }

    /// On Valkey 9.1, the script would make every later command of the module fail.
    fn a_shard_with_a_replica_waits_even_after_a_script_has_mixed_two_slots(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).replicas(1).start();
        let (primary, replica) = (cluster.node(0), cluster.node(1));
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        assert_eq!(stat(primary, "replica_wait_ms"), 30_000);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "{a}lock", "me");
        for round in 1..=20 {
            assert!(cmd!(conn, "EVAL", "return redis.call('MGET', KEYS[1], 'other')", 1, "some").is_err());
            assert_eq!(cmd!(conn, "FENCE.CALL", "{a}lock", token, "INCR", "{a}count").int(), round);
            assert_eq!(cmd!(conn, "LOCK.EXTEND", "{a}lock", "me", LONG_MS).int(), 1);
        }
        assert_eq!(stat(primary, "replies_held_total"), 41);
        let mut reader = replica.connect();
        let replies = reader.pipeline(&[args!["READONLY"], args!["GET", "{a}count"]]);
        assert_eq!((replies[1].text().as_str(), owner(&mut reader, "{a}lock").as_deref()), ("20", Some("me")));
    }

    /// The replica answers the cluster's pings, so it is never marked `fail`.
    fn a_shard_goes_on_without_a_replica_that_cannot_sync(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(1).replicas(1).start();
        let (primary, replica) = (cluster.node(0), cluster.node(1));
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        primary.config_set("cluster-node-timeout", "2000");
        replica.config_set("masterauth", "wrong");
        replica.config_set("masteruser", "nobody");
        let pauses = stat(primary, "replica_pauses_total");
        assert_eq!(cmd!(primary.connect(), "CLIENT", "KILL", "TYPE", "replica").int(), 1);
        wait_until("a pause", SOON, || stat(primary, "replica_pauses_total"), |count| *count > pauses);
        wait_until("locking to resume", SOON, || try_acquire(primary, "lock", "me"), is_granted);
        assert_eq!(stat(primary, "replicas_counted"), 0);
    }
}
