//! Follows the remedies of `doctor` on servers that have data. `doctor_conditions` follows those of the safe setup.

use lockfence_testkit::{Sentinel, Server, ServerKind, WallClock, cmd, module, redis_cli, server_tests};

use crate::common::*;
use crate::doctor::{concludes, finds, forgetful, sound, sound_of, wait_aof};
use crate::doctor_failover::{NOTHING, WAIT, replica_of, through, turn_on};
use crate::patient::*;

server_tests! {
    fn the_remedy_for_fsync_keeps_the_data_of_an_rdb_file(kind: ServerKind) {
        let server = Server::builder(kind).config_line("save 3600 1").start();
        fill(&server);
        server.restart();
        let report = finds(lockfence([&server]), &[]);
        let remedy = report["notes"][0]["remedy"].as_str().unwrap();
        let (settings, rest) = remedy.strip_prefix("first send CONFIG SET ").expect(remedy).split_once(',').unwrap();
        assert!(rest.starts_with(" and wait for the AOF's rewrite; only then put these settings into redis.conf"));
        send(&server, "CONFIG SET rdb-key-save-delay 200000");
        send(&server, &format!("CONFIG SET {settings}"));
        // The promise must not come before the rewrite's end.
        assert!(passes(&server.url()).contains(PROMISE));
        Vec::from_iter(settings.split(' ')).chunks(2).for_each(|pair| add_line(&server, &pair.join(" ")));
        std::fs::remove_file(server.dir().join("dump.rdb")).unwrap();
        server.kill9();
        server.restart();
        assert_filled(&server);
        passes(&server.url());
    }

    fn a_server_that_saves_nothing_gets_the_module(kind: ServerKind) {
        let server = Server::builder(kind).without_module().start();
        send(&server, "SET data kept");
        advises(&server.url(), "findings", "configuration, stop the server with SHUTDOWN SAVE, and start it");
        add_line(&server, &format!("loadmodule \"{}\"", module().display()));
        server.shutdown_saving();
        server.restart();
        // It has the module now, but still saves nothing.
        finds(lockfence([&server]), &[("durability", server.port())]);
        assert_eq!(cmd!(server.connect(), "GET", "data").text(), "kept");
    }
}

#[test]
fn a_volatile_policy_gets_a_note_only_with_a_memory_limit() {
    let server = sound().arg("maxmemory-policy", "volatile-lru").start();
    fill(&server);
    passes(&server.url());
    configure(&server, "maxmemory 1gb");
    advises(&server.url(), "notes", "set maxmemory-policy noeviction with CONFIG SET and in redis.conf");
    configure(&server, "maxmemory-policy noeviction");
    server.restart();
    passes(&server.url());
    assert_filled(&server);
}

#[test]
fn the_remedies_for_a_quorum() {
    let servers = [forgetful(), forgetful(), sound().start()];
    servers[..2].iter().for_each(fill);
    let [one, other, third] = servers.each_ref().map(Server::url);
    let both = format!("{one},{other}");
    advises(&both, "findings", "set lockfence.quarantine-ms to your longest TTL, with CONFIG SET");
    configure(&servers[0], "lockfence.quarantine-ms 3600000");
    advises(&both, "findings", "or follow \"Turn the AOF on\" in install.md");
    follow_the_steps_for_the_aof(&servers[1]);
    servers[1].restart();
    advises(&both, "notes", "add a third independent server");
    passes(&format!("{both},{third}"));
    servers[..2].iter().for_each(assert_filled);
}

#[test]
fn the_remedies_for_a_pause() {
    let primary = sound().start();
    let url = primary.url();
    fill(&primary);
    configure(&primary, "lockfence.replica-wait-ms 15000");
    advises(&url, "findings", "and set lockfence.replica-wait-ms 0 with CONFIG SET and in redis.conf");
    configure(&primary, "lockfence.replica-wait-ms 0");
    passes(&url);

    configure(&primary, "lockfence.replica-wait-ms 15000");
    advises(&url, "findings", "has newer data; only then connect its replicas");
    let replicas =
        ["rename-command ROLE hidden", ""].map(|line| replica_of(&primary, sound().config_line(line)));
    turn_on(&primary, &replicas.each_ref(), "600000");
    let renamed = &replicas[0];
    send(renamed, "CONFIG REWRITE");
    advises(&url, "findings", "remove that rename-command line, and restart the server");
    edit_file(renamed, |text| text.replace("rename-command ROLE hidden", ""));
    wait_aof(renamed);
    renamed.shutdown_clean();
    advises(&url, "findings", "start the replica if it is down");
    renamed.restart();
    advises(&renamed.url(), "findings", "use its primary's address");
    passes(&url);
    replicas.iter().chain([&primary]).for_each(assert_filled);
}

#[test]
fn the_remedies_for_permissions() {
    let primary = sound().start();
    fill(&primary);
    let replica = replica_of(&primary, sound());
    turn_on(&primary, &[&replica], "15000");
    for command in ["info", "config|get", "command"] {
        send(&primary, &format!("ACL SETUSER default -{command}"));
        advises(&primary.url(), "not_checked", &format!("allow +{command} for this user"));
        send(&primary, &format!("ACL SETUSER default +{command}"));
        passes(&primary.url());
    }
    assert_filled(&primary);
}

#[test]
fn tokens_that_are_ahead_need_only_time() {
    let clock = WallClock::shifted_by(600);
    let server = sound().wall_clock(&clock).start();
    fill(&server);
    clock.set_shift(0);
    advises(&server.url(), "findings", "wait for the clock to catch up");
    // Only the server's clock skips the wait.
    clock.set_shift(600);
    finds(lockfence([&server]), &[("clock", server.port())]);
    assert_filled(&server);
}

#[test]
fn a_long_failover_timeout_changes_neither_the_exit_code_nor_the_promise() {
    let primary = sound().start();
    fill(&primary);
    let [one, other] = [(); 2].map(|()| replica_of(&primary, sound()));
    let sentinels = [(); 3].map(|()| Sentinel::of(&primary).quorum(9).down_after_ms(3000).start());
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    let url = &format!("redis+sentinel://127.0.0.1:{}/main", sentinels[0].server().port());
    let remedy = "send SENTINEL SET main failover-timeout 7000 to each sentinel";
    send(sentinels[0].server(), "SENTINEL SET main failover-timeout 180000");
    advises(url, "notes", remedy);

    turn_on(&primary, &[&one, &other], "15000");
    for sentinel in sentinels.iter().map(Sentinel::server) {
        send(sentinel, "SENTINEL SET main failover-timeout 10000");
        passes(url);
        send(sentinel, "SENTINEL SET main failover-timeout 180000");
        assert_eq!(advises(url, "notes", remedy), NOTHING);
        send(sentinel, "SENTINEL SET main failover-timeout 7000");
    }
    assert_eq!(passes(url), NOTHING);
    assert_filled(&primary);
}

#[test]
fn commands_for_sentinels_work_as_printed() {
    let primary = sound().arg(WAIT, "15000").start();
    let sentinel = Sentinel::of(&primary).quorum(1).down_after_ms(3000).start();
    let port = sentinel.server().port().to_string();
    // The first name is also a pattern for "main", which must not be reset with it.
    for name in ["m*", "it's$HOME;"] {
        cmd!(sentinel.connect(), "SENTINEL", "MONITOR", name, "127.0.0.1", primary.port(), 1).ok();
        let url = format!("redis+sentinel://127.0.0.1:{port}/{name}");
        let report = end(at(&url).args(["doctor", "--node-timeout", "30s"])).out;
        for (verb, reply) in [("SENTINEL SET", "OK\n"), ("SENTINEL RESET", "1\n")] {
            let (command, _) = report[report.find(verb).expect(&report)..].split_once(" to each").unwrap();
            let mut prompt = with_usual_signals("bash");
            prompt.args(["-c", r#""$CLI" -p "$0" <<<"$1""#, &port, command]).env("CLI", redis_cli().unwrap());
            assert_eq!(end(&mut prompt).out, reply, "{command}");
        }
    }
    advises(&primary.url(), "findings", "send SENTINEL RESET <master-name> to each");
}

/// A sentinel of another version than its servers. It begins no failover, and refuses `INFO` as it does for a worker.
fn sentinel_of_kind(kind: ServerKind, primary: &Server) -> Sentinel {
    let sentinel = Sentinel::watch(&Server::start(kind));
    send(sentinel.server(), "SENTINEL REMOVE main");
    send(sentinel.server(), &format!("SENTINEL MONITOR main 127.0.0.1 {} 9", primary.port()));
    send(sentinel.server(), "SENTINEL SET main failover-timeout 10000");
    send(sentinel.server(), "ACL SETUSER default -info");
    sentinel
}

#[test]
#[ignore = "long: make test-all"]
fn a_sentinel_of_valkey_9_1_must_notice_a_failure_early() {
    const REMEDY: &str = "send SENTINEL SET main down-after-milliseconds 3000 to each sentinel";
    let primary = sound().start();
    fill(&primary);
    let [one, other] = [(); 2].map(|()| replica_of(&primary, sound()));
    let kinds = [ServerKind::Redis88, ServerKind::Valkey90, ServerKind::Valkey91];
    let sentinels = kinds.map(|kind| sentinel_of_kind(kind, &primary));
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    let url = &format!("redis+sentinel://127.0.0.1:{}/main", sentinels[0].server().port());
    let faulty = sentinels[2].server();
    // The default wait is too short for such a sentinel as well.
    advises(url, "findings", REMEDY);

    turn_on(&primary, &[&one, &other], "15000");
    for sentinel in &sentinels {
        let report = finds(through(sentinel), &[("sentinel", primary.port())]);
        concludes(&report, "can lose locks", &[]);
        assert!(report["findings"].to_string().contains(&format!(":{} ", faulty.port())), "{report:#}");
    }

    // The sentinels have their default of 30000. The lowest setting counts, because any server can become the primary.
    turn_on(&primary, &[&one, &other], "42000");
    assert_eq!(passes(url), NOTHING);
    other.config_set(WAIT, "41999");
    assert!(!advises(url, "findings", REMEDY).contains(PROMISE));
    turn_on(&primary, &[&one, &other], "15000");

    // With this line, only INFO tells Valkey from Redis.
    send(faulty, "ACL SETUSER default +info");
    send(faulty, "SENTINEL FLUSHCONFIG");
    add_line(faulty, "extended-redis-compatibility yes");
    faulty.restart();
    send(faulty, "ACL SETUSER default -info");
    assert!(!advises(url, "not_checked", "allow +info").contains(PROMISE));
    send(faulty, "ACL SETUSER default +info");
    advises(url, "findings", REMEDY);

    for sentinel in sentinels.iter().rev() {
        send(sentinel.server(), "SENTINEL SET main down-after-milliseconds 3000");
        assert_eq!(passes(url), NOTHING);
    }
    faulty.restart();
    assert_eq!(passes(url), NOTHING);
    assert_filled(&primary);
}

#[test]
#[ignore = "long: make test-all"]
fn with_tls_a_sentinel_of_valkey_9_1_must_also_end_its_election_early() {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, identity.cert.pem() + &identity.signing_key.serialize_pem()).unwrap();
    let pem = file.path().to_str().unwrap();
    let primary =
        sound().arg("tls-cert-file", pem).arg("tls-key-file", pem).arg("tls-ca-cert-file", pem).start();
    let [one, other] = [(); 2].map(|()| replica_of(&primary, sound()));
    let kinds = [ServerKind::Redis88, ServerKind::Valkey90, ServerKind::Valkey91];
    let sentinels = kinds.map(|kind| sentinel_of_kind(kind, &primary));
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    turn_on(&primary, &[&one, &other], "15000");
    let url = &format!("redis+sentinel://127.0.0.1:{}/main", sentinels[0].server().port());
    let set = |settings: &str| send(sentinels[2].server(), &format!("SENTINEL SET main {settings}"));
    set("down-after-milliseconds 3000");
    assert_eq!(passes(url), NOTHING);

    primary.config_set("tls-replication", "yes");
    let remedy = "down-after-milliseconds 3000 failover-timeout 7000";
    for too_long in ["failover-timeout 10000", "failover-timeout 7001", "down-after-milliseconds 3001"] {
        set(too_long);
        assert!(!advises(url, "findings", remedy).contains(PROMISE), "{too_long}");
        set(remedy);
        assert_eq!(passes(url), NOTHING);
    }

    // The note about tied votes must not advise a timeout that undoes this remedy.
    set("failover-timeout 180000");
    let report = finds(at(url), &[("sentinel", primary.port())]).to_string();
    assert_eq!(report.matches("failover-timeout 7000").count(), 2, "{report}");
}

#[test]
#[ignore = "long: make test-all"]
fn io_threads_that_damage_replies_are_turned_off() {
    for kind in [ServerKind::Redis88, ServerKind::Valkey90, ServerKind::Valkey91] {
        let threaded = || sound_of(kind).arg("io-threads", "2").arg("repl-diskless-sync", "no");
        let primary = threaded().start();
        if kind.is_valkey() {
            end(lockfence([&primary]).args(["doctor", "--node-timeout", "1m"])).prints("grants no locks");
        }
        let turn_off = |server: &Server| {
            if kind.is_valkey() {
                let remedy = "set io-threads 1 with CONFIG SET and in redis.conf";
                let risk = advises(&primary.url(), "findings", remedy);
                assert!(risk.contains("mistake a rejected request"), "{risk}");
                configure(server, "io-threads 1");
            }
        };
        // The summary names this risk even where a crash can lose locks too.
        configure(&primary, "appendfsync everysec");
        turn_off(&primary);
        fill(&primary);
        configure(&primary, "appendfsync always");
        assert!(passes(&primary.url()).contains(PROMISE));

        let replica = replica_of(&primary, threaded());
        turn_on(&primary, &[&replica], "15000");
        turn_off(&replica);
        assert!(passes(&primary.url()).contains(PROMISE));
        assert_filled(&primary);
    }
}
