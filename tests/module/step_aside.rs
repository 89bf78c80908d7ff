//! A primary without an AOF that crashes and restarts at once does not overwrite replicas that have its fenced writes.

use std::fs;
use std::thread;

use crate::common::replicas::{SETTING, wait_state};
use crate::common::{SOON, crash, hold, rewrite_aof, stat};
use crate::recovery::assert_stand_in;
use lockfence_testkit::{
    Cluster, Conn, Received, Reply, Sentinel, Server, ServerKind, cmd, on_servers_with, server_tests,
    wait_until,
};

const STEPS_ASIDE: &str = "this server steps aside for a failover";
const NEVER_MS: u64 = 600_000;

/// A primary with the module's defaults, a replica and a sentinel. It holds the lock `{j}`.
struct Watched {
    primary: Server,
    replica: Server,
    sentinel: Sentinel,
    token: u64,
}

impl Watched {
    fn start(kind: ServerKind) -> Self {
        let [primary, replica] = [(); 2].map(|()| Server::builder(kind).default_lease_file().start());
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        let sentinel = Sentinel::of(&primary).down_after_ms(NEVER_MS).start();
        sentinel.wait_known(1, 0);
        wait_state(&primary, "ok");
        let token = confirmed(&primary, &["LOCK.ACQUIRE", "{j}", "ann", "600000"]).token();
        Self { primary, replica, sentinel, token }
    }

    fn write(&self, value: &str) {
        confirmed(&self.primary, &["FENCE.WRITE", "{j}", &self.token.to_string(), "{j}data", value]).ok();
    }

    /// Kills and restarts the primary, and waits until it has the replica's proof.
    fn crash(&self) -> Conn {
        let mut conn = crash(&self.primary);
        wait_until("the primary to look down", SOON, || cmd!(conn, "PING"), Reply::is_err);
        conn
    }
}

/// Repeats an idempotent command until the replicas confirm it, which a loaded machine can delay.
fn confirmed(server: &Server, command: &[&str]) -> Reply {
    wait_until("a confirmation", SOON, || server.connect().cmd(command), |reply| !reply.is_err())
}

fn data(server: &Server) -> Option<String> {
    let read = || {
        let mut conn = server.connect();
        conn.try_cmd(["GET", "{j}data"], SOON)
    };
    let seen =
        wait_until("the data", SOON, read, |seen| matches!(seen, Received::Reply(reply) if !reply.is_err()));
    let Received::Reply(reply) = seen else { unreachable!() };
    (!reply.is_nil()).then(|| reply.text())
}

fn wait_logged(server: &Server, text: &str) {
    wait_until("the log", SOON, || server.log(), |log| log.contains(text));
}

server_tests! {
    fn the_sentinels_replace_it_and_no_write_or_lease_is_lost(kind: ServerKind) {
        let group = Watched::start(kind);
        group.write("saved");
        cmd!(group.primary.connect(), "SAVE").ok();
        group.write("unsaved");
        let mut conn = group.crash();
        cmd!(conn, "GET", "{j}data").assert_err_prefix("LOADING this server has lost fenced writes");
        assert!(stat(&group.primary, "stepping_aside_ms") > 0);
        cmd!(group.sentinel.connect(), "SENTINEL", "SET", "main", "down-after-milliseconds", 1000).ok();
        group.sentinel.wait_primary(&group.replica);
        // The sentinel would take ten seconds for this.
        group.primary.replicate_from(&group.replica);
        wait_logged(&group.primary, "a failover has replaced this server");
        group.primary.wait_in_sync(&group.replica);
        assert_eq!([data(&group.replica), data(&group.primary)], [(); 2].map(|()| Some("unsaved".to_owned())));
        confirmed(&group.replica, &["FENCE.WRITE", "{j}", &group.token.to_string(), "{j}data", "later"]).ok();
    }

    fn a_cluster_replica_takes_over_with_the_writes_of_a_script(kind: ServerKind) {
        let cluster = Cluster::builder(kind).replicas(1).nodes(|node| node.arg("cluster-node-timeout", 15_000)).start();
        let index = cluster.owner_index("{j}");
        let (primary, replica) = (cluster.node(index), cluster.replicas_of(index)[0]);
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        let token = confirmed(primary, &["LOCK.ACQUIRE", "{j}", "ann", "600000"]).token().to_string();
        let script = "local r = redis.call('FENCE.CHECK', KEYS[1], ARGV[1], 'RECEIPT') redis.call('SET', KEYS[2], 'unsaved') return r[2]";
        let receipt = confirmed(primary, &["EVAL", script, "2", "{j}", "{j}data", &token]).text();
        confirmed(primary, &["FENCE.CHECK", "{j}", &token, "CONFIRM", &receipt]).ok();
        primary.kill9();
        primary.restart();
        wait_logged(primary, "a failover has replaced this server");
        assert_eq!(data(replica).as_deref(), Some("unsaved"));
        assert!(confirmed(replica, &["LOCK.ACQUIRE", "{j}", "bob", "600000"]).is_nil());
    }

    /// A Redis replica would win on the votes of its earlier election, and be demoted again with all that it has confirmed.
    #[ignore = "long: make test-all"]
    fn a_replica_that_has_just_been_a_primary_takes_over_only_in_a_new_epoch(kind: ServerKind) {
        let cluster = Cluster::builder(kind).replicas(1).nodes(|node| node.arg("cluster-node-timeout", 20_000)).start();
        let index = cluster.owner_index("{j}");
        let (primary, replica) = (cluster.node(index), cluster.replicas_of(index)[0]);
        let id = |node: &Server| cmd!(node.connect(), "CLUSTER", "MYID").text();
        for (new, old) in [(replica, primary), (primary, replica)] {
            new.wait_in_sync(old);
            // A primary votes only for a node that it knows as a replica.
            let (new_id, old_id) = (id(new), id(old));
            for node in cluster.nodes() {
                let replicas = || format!("{:?}", cmd!(node.connect(), "CLUSTER", "REPLICAS", &old_id));
                wait_until("the node to know the replica", SOON, replicas, |known| known.contains(&new_id));
            }
            cmd!(new.connect(), "CLUSTER", "FAILOVER").ok();
            wait_until("the demotion", SOON, || old.info("replication")["role"].clone(), |role| role == "slave");
        }
        wait_until("the replica to count", SOON, || stat(primary, "replicas_counted"), |count| *count == 1);
        let token = confirmed(primary, &["LOCK.ACQUIRE", "{j}", "ann", "600000"]).token().to_string();
        confirmed(primary, &["FENCE.WRITE", "{j}", &token, "{j}data", "unsaved"]).ok();
        crash(primary);
        let takes_over = kind.valkey_at_least(8, 1);
        wait_logged(primary, if takes_over { "so it no longer steps aside" } else { "no failover has replaced this server in time" });
        assert_eq!(replica.log().matches("election won").count(), 1 + usize::from(takes_over));
    }

    fn a_server_that_has_lost_no_fenced_write_does_not_wait(kind: ServerKind) {
        let cases: [fn(&Watched); 4] = [
            |group| group.primary.kill9(),
            |group| {
                group.write("saved");
                cmd!(group.primary.connect(), "SAVE").ok();
                confirmed(&group.primary, &["LOCK.ACQUIRE", "later", "ann", "600000"]);
                group.primary.kill9();
            },
            |group| {
                group.write("given up");
                group.primary.shutdown_clean();
            },
            |group| {
                group.write("in the AOF");
                group.primary.config_set("appendonly", "yes");
                let is_written = || group.primary.info("persistence")["aof_rewrite_in_progress"] == "0";
                wait_until("the AOF", SOON, is_written, |is_written| *is_written);
                rewrite_aof(&group.primary);
                cmd!(group.primary.connect(), "CONFIG", "REWRITE").ok();
                group.primary.kill9();
            },
        ];
        thread::scope(|scope| {
            for end in cases {
                scope.spawn(move || {
                    let group = Watched::start(kind);
                    end(&group);
                    group.primary.restart();
                    cmd!(group.primary.connect(), "SET", "key", 1).ok();
                    assert!(!group.primary.log().contains(STEPS_ASIDE));
                });
            }
        });
    }

    /// This is also what a restore does, which stops all servers and gives each one the backup.
    fn it_keeps_its_snapshot_and_leases_if_the_replica_lacks_the_writes_too(kind: ServerKind) {
        let group = Watched::start(kind);
        let Watched { primary, replica, .. } = &group;
        cmd!(replica.connect(), "CONFIG", "REWRITE").ok();
        group.write("saved");
        cmd!(primary.connect(), "SAVE").ok();
        group.write("unsaved");
        [primary, replica].into_iter().for_each(Server::kill9);
        fs::copy(primary.dir().join("dump.rdb"), replica.dir().join("dump.rdb")).unwrap();
        [replica, primary].into_iter().for_each(Server::restart);
        wait_logged(primary, "continues without its lost fenced writes");
        assert_eq!(data(primary).as_deref(), Some("saved"));
        assert!(confirmed(primary, &["LOCK.ACQUIRE", "{j}", "bob", "600000"]).is_nil());
    }

    fn it_keeps_its_leases_if_the_replica_lacks_evicted_ones(kind: ServerKind) {
        let group = Watched::start(kind);
        let mut conn = group.primary.connect();
        let acquire = "for n = 1, 5000 do redis.call('LOCK.ACQUIRE', n, 'ann', 600000, 'DEFER') end";
        confirmed(&group.primary, &["EVAL", acquire, "0"]);
        group.write("unsaved");
        // Without a time limit for evictions. Otherwise, the module can store stand-ins as fast as a slow server evicts them.
        group.primary.config_set("maxmemory-eviction-tenacity", "100");
        cmd!(conn, "CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1).ok();
        wait_until("evictions", SOON, || stat(&group.primary, "held_locks"), |held| *held < 2500);
        let mut conn = crash(&group.primary);
        assert!(!group.primary.log().contains(STEPS_ASIDE));
        (1..=5000).step_by(500).for_each(|lock| assert!(!cmd!(conn, "LOCK.INFO", lock).no_err().is_nil()));
    }

    fn evictions_after_the_restart_do_not_end_the_wait(kind: ServerKind) {
        let group = Watched::start(kind);
        let mut conn = group.primary.connect();
        cmd!(conn, "SET", "cached", 1).ok();
        cmd!(conn, "SAVE").ok();
        group.write("unsaved");
        cmd!(group.crash(), "CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1).ok();
        wait_until("evictions", SOON, || group.primary.info("keyspace"), |keys| keys.is_empty());
        cmd!(group.crash(), "GET", "{j}data").assert_err_prefix("LOADING ");
    }

    fn the_setting_ends_the_wait_and_no_transaction_runs_in_part(kind: ServerKind) {
        let group = Watched::start(kind);
        group.write("unsaved");
        let mut conn = group.crash();
        cmd!(conn, "MULTI").ok();
        cmd!(conn, "INCR", "first").no_err();
        group.primary.config_set(SETTING, "0");
        wait_logged(&group.primary, "its replies no longer wait for the replicas");
        assert_eq!(data(&group.primary), None);
        assert!(!matches!(conn.try_cmd(["INCR", "second"], SOON), Received::Reply(_)));
        assert_stand_in(&mut group.primary.connect(), "{j}");
        hold(&mut group.primary.connect(), "free", "bob");
    }

    fn a_restart_does_not_end_the_wait(kind: ServerKind) {
        let group = Watched::start(kind);
        group.write("unsaved");
        group.crash();
        group.primary.shutdown_saving();
        group.primary.restart();
        cmd!(group.primary.connect(), "PING").assert_err_prefix("ERR operation not permitted");
        cmd!(group.crash(), "GET", "{j}data").assert_err_prefix("LOADING ");
        assert_eq!(data(&group.replica).as_deref(), Some("unsaved"));
    }
}

/// Drivers retry after `LOADING`, but not after `NOPERM`.
#[test]
#[ignore = "long: make test-all"]
fn a_user_of_some_databases_gets_the_same_errors() {
    on_servers_with(
        |kind| kind.valkey_at_least(9, 1),
        |kind| {
            let group = Watched::start(kind);
            group.write("unsaved");
            cmd!(group.crash(), "ACL", "SETUSER", "tenant", "on", ">secret", "~*", "+@all", "db=0").ok();
            let mut tenant = group.primary.connect_as("tenant", "secret");
            cmd!(tenant, "GET", "{j}data").assert_err_prefix("LOADING ");
            cmd!(tenant, "PING").assert_err_prefix("ERR operation not permitted");
        },
    );
}
