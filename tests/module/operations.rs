//! Runs the checklists of administration.md, operations.md, recovery.md and server-cases.md as an operator would,
//! on servers in the state that each one is for. Only addresses and paths are put in. It also runs the tasks of docs/maintenance.md
//! that need no host of their own. tests/network runs the others.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use lockfence_testkit::{
    Cluster, Conn, Proxy, Reply, Sentinel, Server, ServerKind, WallClock, cmd, key_slot, module,
    on_servers_with, redis_cli, send, server_tests, wait_until,
};

use crate::common::replicas::{FOREVER_MS, Group, SETTING, wait_state};
use crate::common::{
    LONG_MS, SOON, aof_tail, hold, owner, pair, pair_of, put_tokens_ahead, queue, release, request, stat,
    waiter, with_aof, words,
};
use crate::incomplete::with_unknown_change;
use crate::readme::{blocks, output_of, run_shell};

const PAGE: &str = concat!(
    include_str!("../../docs/administration.md"),
    include_str!("../../docs/operations.md"),
    include_str!("../../docs/recovery.md"),
    include_str!("../../docs/internals/server-cases.md")
);
/// Only its steps for a live server run here. `packaging/tests` follows the rest.
const INSTALL: &str = include_str!("../../docs/install.md");
const MAINTENANCE: &str = include_str!("../../docs/maintenance.md");
const LOCK: &str = "lock:{report}";

server_tests! {
    fn a_stuck_lock_goes_to_the_next_client(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let stuck = cmd!(conn, "LOCK.ACQUIRE", LOCK, "dead/9f3c51d0", LONG_MS).token();
        let mut next = waiter(&server, LOCK, "next/2", 1);
        let [find, free, look_and_free] = scripts("A lock is stuck");
        assert!(run(&find, &server, &server).contains("dead "));
        run(&free, &server, &server);
        assert!(next.recv(SOON).token() > stuck);
        cmd!(conn, "FENCE.WRITE", LOCK, stuck, "{report}:text", "late").assert_err_prefix("FENCED ");
        assert!(run(&look_and_free, &server, &server).contains("next/2"));
        assert_eq!(cmd!(conn, "LOCK.RELEASE", LOCK, "next/2").int(), 0);
    }

    fn a_reservation_is_ended(kind: ServerKind) {
        let [look, end_one, end_all] = scripts("A lock is reserved");
        for (script, owners) in [(end_one, &["9f3c51d0"][..]), (end_all, &["1", "it's \"odd\"", "3"])] {
            let server = Server::start(kind);
            let mut conn = server.connect();
            hold(&mut conn, LOCK, "me/1");
            for owner in owners {
                conn.cmd(request(LOCK, &format!("web-17:4711/{owner}"), "KEEP 60000")).nil();
            }
            let mut next = waiter(&server, LOCK, "next/2", owners.len() as u64 + 1);
            release(&mut conn, LOCK, "me/1");
            assert!(run(&look, &server, &server).contains("web-17:4711/"));
            run(&script, &server, &server);
            next.recv(SOON).token();
        }
    }

    fn a_user_without_rights_waits_until_its_connections_are_closed(kind: ServerKind) {
        let [take_rights_and_close] = scripts("Revoke a user's permissions");
        let take_rights = take_rights_and_close.lines().next().unwrap();
        for (script, is_closed) in [(take_rights, false), (&take_rights_and_close, true), ("redis-cli ACL DELUSER worker", true)] {
            let server = Server::start(kind);
            let mut conn = server.connect();
            conn.cmd(words("ACL SETUSER worker on >secret ~* +@all")).ok();
            hold(&mut conn, LOCK, "me/1");
            let mut worker = server.connect_as("worker", "secret");
            worker.cmd(request(LOCK, "absent/2", "KEEP 60000")).nil();
            worker.send(request(LOCK, "blocked/3", "WAIT 0 KEEP 60000"));
            server.wait_blocked_clients(1);
            run(script, &server, &server);
            if is_closed {
                assert_eq!(queue(&mut conn, LOCK), ["absent/2"]);
            } else {
                cmd!(conn, "LOCK.RELEASE", LOCK, "absent/2").int();
                release(&mut conn, LOCK, "me/1");
                worker.recv(SOON).token();
                cmd!(worker, "LOCK.RELEASE", LOCK, "blocked/3").assert_err_prefix("NOPERM ");
            }
        }
    }

    fn a_user_has_no_rights_after_a_restart_either(kind: ServerKind) {
        let server = Server::builder(kind).config_line("user worker on >secret ~* +@all").start();
        let [take_rights] = scripts("Revoke a user's permissions");
        run(&take_rights, &server, &server);
        server.restart();
        cmd!(server.connect(), "AUTH", "worker", "secret").assert_err_prefix("WRONGPASS ");
    }

    fn a_user_with_commands_of_a_missing_module_has_a_remedy(kind: ServerKind) {
        let server = Server::builder(kind).config_line("user worker +lock.acquire").may_die().start();
        configure(&server, "");
        assert!(server.try_restart().is_err());
        let remedies = remedies_for(&server.log());
        assert!(matches!(remedies[..], [remedy] if remedy.contains("`user` line")), "{}", server.log());
        load(&module(), &server);
    }

    fn a_full_queue_takes_more_clients(kind: ServerKind) {
        let server = Server::builder(kind).arg("lockfence.max-waiters", 1).start();
        let mut conn = server.connect();
        cmd!(conn, "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        let _first = waiter(&server, LOCK, "first/2", 1);
        cmd!(conn, "LOCK.ACQUIRE", LOCK, "second/3", LONG_MS, "WAIT", 0).assert_err_prefix("QUEUEFULL ");
        let [look, allow_more] = scripts("A queue grows");
        assert!(run(&look, &server, &server).contains("first"));
        run(&allow_more, &server, &server);
        let _second = waiter(&server, LOCK, "second/3", 2);
    }

    fn rejected_writes_are_counted(kind: ServerKind) {
        let server = Server::start(kind);
        cmd!(server.connect(), "FENCE.CHECK", LOCK, 1).assert_err_prefix("FENCED ");
        let [count] = scripts("Writes are FENCED");
        assert!(run(&count, &server, &server).contains("fenced_total:1"));
    }

    fn after_a_failover_the_new_primary_has_the_locks(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let old = cmd!(primary.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        replica.wait_in_sync(&primary);
        replica.promote();
        let [role, list] = scripts("A failover happened");
        run(&role, &primary, &replica);
        assert!(run(&list, &replica, &replica).contains(LOCK));

        // The old primary still runs, and becomes the primary again: its tokens are lower than the other one's, by 45 s
        // at most.
        let mut others = replica.connect();
        cmd!(others, "LOCK.BREAK", LOCK).int();
        let theirs = cmd!(others, "LOCK.ACQUIRE", LOCK, "other/2", LONG_MS).token();
        assert!(theirs > old);
        replica.replicate_from(&primary);
        let mut ours = primary.connect();
        cmd!(ours, "LOCK.BREAK", LOCK).int();
        let next = cmd!(ours, "LOCK.ACQUIRE", LOCK, "next/3", LONG_MS).token();
        assert!(next < theirs && theirs - next < 45_000_000, "{next} {theirs}");
        replica.wait_in_sync(&primary);
    }

    fn a_replica_without_the_module_stops_until_it_has_it(kind: ServerKind) {
        let primary = Server::start(kind);
        cmd!(primary.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        let replica = Server::builder(kind).without_module().may_die().start();
        replica.replicate_from(&primary);
        // As patient as `wait_in_sync`.
        wait_until("the replica to stop", SOON * 3, || replica.is_alive(), |alive| !alive);
        assert!(replica.log().contains("no matching module"), "{}", replica.log());
        load(&module(), &replica);
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
    }

    fn a_replica_that_gets_the_module_later_needs_a_new_copy(kind: ServerKind) {
        let (primary, replica) = (Server::start(kind), Server::builder(kind).without_module().start());
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        cmd!(primary.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        let command = if kind.valkey_at_least(9, 2) { "the command '<unknown>'" } else { "unknown command 'LF.LOG'" };
        wait_until("the log", SOON, || replica.log(), |log| log.contains(command));
        assert!(replica.log().contains("This replica is sending an error"), "{}", replica.log());
        replica.shutdown_clean();
        let _ = fs::remove_file(replica.dir().join("dump.rdb"));
        load(&module(), &replica);
        replica.replicate_from(&primary);
        replica.wait_in_sync(&primary);
        assert_eq!(cmd!(replica.connect(), "EXISTS", LOCK).int(), 1);
    }

    fn a_primary_that_lacks_its_loadmodule_line_is_told_to_add_it(kind: ServerKind) {
        for builder in [Server::builder(kind), with_aof(kind)] {
            let server = builder.may_die().start();
            hold(&mut server.connect(), LOCK, "me/1");
            server.shutdown_saving();
            configure(&server, "");
            assert!(server.try_restart().is_err());
            let remedies = remedies_for(&server.log());
            // Redis 7.0 also logs the message of a damaged file, whose row comes later.
            assert!(matches!(remedies[..], [remedy, ..] if remedy.contains("Add [the `loadmodule` line]")), "{remedies:?}");
            load(&module(), &server);
            release(&mut server.connect(), LOCK, "me/1");
        }
    }

    fn at_the_memory_limit_locks_can_be_released(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let acquire = |conn: &mut Conn| cmd!(conn, "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS);
        acquire(&mut conn).token();
        cmd!(conn, "CONFIG", "SET", "maxmemory", 1).ok();
        acquire(&mut conn).assert_err_prefix("OOM ");
        let extend = "return redis.call('LOCK.EXTEND', KEYS[1], 'me/1', 600000)";
        cmd!(conn, "EVAL", format!("#!lua\n{extend}"), 1, LOCK).assert_err_prefix("OOM ");
        assert_eq!(cmd!(conn, "EVAL", format!("#!lua flags=allow-oom\n{extend}"), 1, LOCK).int(), 1);
        cmd!(conn, "MULTI").ok();
        let in_multi = cmd!(conn, "LOCK.EXTEND", LOCK, "me/1", LONG_MS);
        assert_eq!(in_multi.is_err(), !kind.redis_at_least(7, 4) && !kind.valkey_at_least(8, 0), "{in_multi:?}");
        cmd!(conn, "EXEC");
        assert_eq!(cmd!(conn, "LOCK.RELEASE", LOCK, "me/1").int(), 1);
        let [policy] = scripts("The server is out of memory");
        run(&policy, &server, &server);
    }

    fn a_primary_that_is_cut_off_is_replaced_by_hand(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        let (old, [first, second]) = (&group.primary, &group.replicas[..]) else { panic!("two replicas") };
        group.replicas.iter().for_each(|replica| replica.config_set(SETTING, "15000"));
        let token = hold(&mut old.connect(), LOCK, "me/1");
        cmd!(old.connect(), "FENCE.WRITE", LOCK, token, "{report}:text", "kept").ok();
        group.links.iter().for_each(Proxy::black_hole);
        wait_state(old, "paused");
        let [find, promote] = scripts("Replace a failed primary by hand");
        let offset = |replica| run(&find, old, replica).trim().strip_prefix("slave_repl_offset:").unwrap().parse::<u64>().unwrap();
        let (new, other) = if offset(first) >= offset(second) { (first, second) } else { (second, first) };
        let promote = promote.replace("-h other", &format!("-p {}", other.port()));
        run(&promote.replace("replica 6379", &format!("127.0.0.1 {}", new.port())), old, new);
        cmd!(old.connect(), "FENCE.WRITE", LOCK, token, "{report}:text", "lost").assert_err_prefix("NOREPLICAS ");
        wait_state(new, "ok");
        assert_eq!(cmd!(new.connect(), "FENCE.CALL", LOCK, token, "GET", "{report}:text").text(), "kept");
        assert_eq!(new.info("stats")["sync_full"], "0", "the other replica had nothing that the new primary lacks");
    }

    fn locks_go_on_without_replicas_when_the_operator_says_so(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        group.replicas[0].kill9();
        wait_state(&group.primary, "paused");
        let [look, go_on] = scripts("The server answers NOREPLICAS");
        assert!(run(&look, &group.primary, &group.primary).contains("state=missing"));
        run(&go_on, &group.primary, &group.primary);
        hold(&mut group.primary.connect(), LOCK, "me/1");
    }

    fn an_incomplete_primary_resumes(kind: ServerKind) {
        let (server, _) = with_unknown_change(kind);
        let [resume] = scripts("Clear the INCOMPLETE state");
        run(&resume, &server, &server);
        cmd!(server.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
    }

    fn the_aof_is_saved_before_a_rewrite(kind: ServerKind) {
        let server = with_aof(kind).start();
        cmd!(server.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        server.restart();
        let [save] = scripts("Recover commands that the server has skipped");
        run(&save, &server, &server);
        let tail = aof_tail(&server);
        let copy = server.dir().join("appendonlydir.saved").join(tail.file_name().unwrap());
        assert_eq!(fs::read(copy).unwrap(), fs::read(tail).unwrap());
    }

    fn tokens_far_ahead_are_reported_until_the_server_is_reset(kind: ServerKind) {
        let server = Server::start(kind);
        put_tokens_ahead(&mut server.connect(), LOCK);
        wait_until("the warning", SOON, || server.log(), |log| log.contains("s ahead of the clock"));
        let [show] = scripts("Tokens are far ahead of the clock");
        let shown = run(&show, &server, &server);
        assert!(shown.trim().split_once(':').unwrap().1.parse::<u64>().unwrap() > 60_000, "{shown}");
        server.kill9();
        fs::remove_file(server.dir().join("dump.rdb")).unwrap();
        server.restart();
        assert!(stat(&server, "tokens_ahead_ms") <= 30_000);
    }

    /// On a primary that waits for its replica, where a script needs a receipt.
    fn a_fence_that_is_too_high_is_reset(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let server = &group.primary;
        let mut conn = server.connect();
        let stale = cmd!(conn, "LOCK.ACQUIRE", LOCK, "stale/1", 1).token();
        cmd!(conn, "FENCE.ADVANCE", "fence:lock:{report}", 2 * stale).token();
        let [reset] = scripts("A fence is too high");
        run(&reset, server, server);
        cmd!(conn, "FENCE.ADVANCE", "fence:lock:{report}", stale).assert_err_prefix("FENCED ");
        let next = cmd!(conn, "LOCK.ACQUIRE", LOCK, "next/2", LONG_MS).token();
        cmd!(conn, "FENCE.ADVANCE", "fence:lock:{report}", next).token();
    }

    fn the_module_is_added_to_live_servers(kind: ServerKind) {
        let (primary, replica) = pair_of(Server::builder(kind).without_module());
        cmd!(primary.connect(), "SET", "data", "kept").ok();
        load_everywhere(&module(), &primary, &replica);
        cmd!(replica.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        assert_eq!(cmd!(replica.connect(), "GET", "data").text(), "kept");
    }

    fn an_upgrade_keeps_locks(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let token = cmd!(primary.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        let new = replica.dir().join("liblockfence-0.2.so");
        fs::copy(module(), &new).unwrap();
        load_everywhere(&new, &primary, &replica);
        cmd!(replica.connect(), "FENCE.WRITE", LOCK, token, "{report}:text", "kept").ok();
    }

    fn the_module_is_loaded_without_a_restart_and_at_the_next(kind: ServerKind) {
        let server = Server::builder(kind).without_module().start();
        let [_, _, load] = scripts("Add the module to a live server");
        run(&load.replace("/usr/lib/redis/modules/liblockfence.so", module().to_str().unwrap()), &server, &server);
        hold(&mut server.connect(), LOCK, "me/1");
        server.shutdown_saving();
        server.restart();
        release(&mut server.connect(), LOCK, "me/1");
    }

    fn a_failover_erases_the_loadmodule_line_of_a_server_that_has_not_restarted(kind: ServerKind) {
        let (primary, replica) = pair_of(Server::builder(kind).without_module());
        let sentinel = Sentinel::of(&primary).name("mymaster").down_after_ms(LONG_MS).start();
        sentinel.wait_known(1, 0);
        configure(&replica, &format!("loadmodule {}", module().display()));
        sentinel.failover();
        let config = || fs::read_to_string(replica.dir().join("redis.conf")).unwrap();
        wait_until("the line to be erased", SOON, config, |config| !config.contains("loadmodule"));
    }

    #[ignore = "long: make test-all"]
    fn a_restart_by_hand_keeps_locks_and_data(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let sentinel = Sentinel::of(&primary).name("mymaster").down_after_ms(LONG_MS).start();
        wait_state(&primary, "ok");
        let token = hold(&mut primary.connect(), LOCK, "me/1");
        cmd!(primary.connect(), "FENCE.WRITE", LOCK, token, "{report}:text", "kept").ok();
        cmd!(replica.connect(), "CONFIG", "REWRITE").ok(); // a replica has its role in its redis.conf
        let steps = procedure("Restart the servers by hand");
        let repeat = format!("bash -c 'until {}; do sleep 0.2; done'", steps.lines().next().unwrap());
        let restart = |server: &Server| {
            server.shutdown_clean();
            server.restart();
            assert!(maintain(None, &repeat, server, &[]).lines().any(|line| line == "ready"));
        };
        restart(&replica);
        maintain(Some(&sentinel), &procedure("Fail over with Sentinel"), &primary, &[]);
        restart(&primary);
        wait_state(&replica, "ok");
        assert_eq!(cmd!(replica.connect(), "FENCE.CALL", LOCK, token, "GET", "{report}:text").text(), "kept");
        assert_eq!(owner(&mut primary.connect(), LOCK).as_deref(), Some("me/1"));
    }

    fn sentinel_fails_over(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let old = cmd!(primary.connect(), "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        let sentinel = Sentinel::of(&primary).name("mymaster").down_after_ms(LONG_MS).start();
        let printed = maintain(Some(&sentinel), &procedure("Fail over with Sentinel"), &primary, &[]);
        assert!(printed.ends_with(&format!("done: the primary is {}\n", address(&replica))), "{printed}");
        let mut conn = replica.connect();
        assert_eq!(cmd!(conn, "LOCK.BREAK", LOCK).int(), 1);
        assert!(cmd!(conn, "LOCK.ACQUIRE", LOCK, "next/2", LONG_MS).token() > old);
    }

    #[ignore = "long: make test-all"]
    fn a_pause_makes_a_planned_failover_lose_nothing(kind: ServerKind) {
        for count in [1, 2] {
            let primary = Server::start(kind);
            let replicas: Vec<_> = (0..count).map(|_| replica_of(&primary)).collect();
            let sentinel = Sentinel::of(&primary).name("mymaster").down_after_ms(LONG_MS).start();
            let mut client = primary.connect();
            hold(&mut client, "before", "me");

            // The script asks Sentinel only after a request has come during the pause.
            let gate = primary.dir().join("gate");
            let cli = format!(r#"[[ $* != *"SENTINEL FAILOVER"* ]] || ask gate; exec '{}' "$@""#, redis_cli().unwrap().display());
            let command = procedure("Fail over with Sentinel") + " --pause-ms 600000";
            thread::scope(|scope| {
                scope.spawn(|| maintain(Some(&sentinel), &command, &primary, &[("redis-cli", &cli)]));
                wait_until("the pause", SOON * 3, || gate.exists(), |exists| *exists);
                send!(client, "LOCK.ACQUIRE", "during", "me", LONG_MS);
                assert!(client.try_recv_within(100).is_none());
                fs::remove_file(&gate).unwrap();
            });

            client.recv(SOON).assert_err_prefix("READONLY ");
            let successor = replicas.iter().find(|replica| replica.port() == sentinel.primary_port()).unwrap();
            cmd!(successor.connect(), "LOCK.ACQUIRE", "before", "other", LONG_MS).nil();
        }
    }

    fn a_failover_by_hand_moves_both_replicas(kind: ServerKind) {
        let (old, new) = pair(kind);
        let other = replica_of(&old);
        let token = hold(&mut old.connect(), LOCK, "me/1");
        for server in [&old, &new, &other] {
            server.config_set(SETTING, "15000");
        }
        maintain(None, &procedure("Fail over by hand"), &new, &[]);
        assert_eq!(new.info("replication")["connected_slaves"], "2");
        assert_eq!(cmd!(new.connect(), "FENCE.CHECK", LOCK, token).token(), token);
    }

    fn tokens_keep_rising_after_a_backup_is_restored(kind: ServerKind) {
        let clock = WallClock::shifted_by(0);
        let server = Server::builder(kind).wall_clock(&clock).start();
        let mut conn = server.connect();
        let yesterday = cmd!(conn, "LOCK.ACQUIRE", LOCK, "yesterday/1", LONG_MS).token();
        cmd!(conn, "FENCE.ADVANCE", "fence", yesterday).token();
        let [save] = scripts("Backups");
        run(&format!("cd {}\n{save}", server.dir().display()), &server, &server);
        clock.set_shift(24 * 3600);
        cmd!(conn, "LOCK.BREAK", LOCK).int();
        let today = cmd!(conn, "LOCK.ACQUIRE", LOCK, "today/2", LONG_MS).token();
        cmd!(conn, "FENCE.ADVANCE", "fence", today).token();
        server.kill9();
        fs::rename(server.dir().join("backup.rdb"), server.dir().join("dump.rdb")).unwrap();
        server.restart();
        let mut conn = server.connect();
        assert_eq!(cmd!(conn, "LOCK.EXTEND", LOCK, "today/2", LONG_MS).int(), 0);
        assert_eq!(cmd!(conn, "FENCE.CHECK", "fence", yesterday).token(), yesterday);
        assert!(cmd!(conn, "LOCK.ACQUIRE", LOCK, "next/3", LONG_MS).is_nil(), "today's lease has a stand-in");
        cmd!(conn, "LOCK.RELEASE", LOCK, "today/2").int();
        assert!(cmd!(conn, "LOCK.ACQUIRE", LOCK, "next/3", LONG_MS).token() > today);
    }

    #[ignore = "long: make test-all"]
    fn the_module_is_removed(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        cmd!(conn, "SELECT", 1).ok();
        cmd!(conn, "LOCK.ACQUIRE", LOCK, "me/1", LONG_MS).token();
        cmd!(conn, "SELECT", 0).ok();
        for number in 0..2500 {
            cmd!(conn, "LOCK.ACQUIRE", format!("lock {number}"), "me/1", LONG_MS).token();
        }
        cmd!(conn, "FENCE.ADVANCE", "fence", 1).int();
        cmd!(replica.connect(), "CONFIG", "REWRITE").ok(); // a replica has its role in its redis.conf
        cmd!(conn, "SET", "data", "kept").ok();
        replica.wait_in_sync(&primary);
        let [delete, write_rdb] = scripts("Remove the module");
        let on_replica = run(&format!("set +e\n{delete}\necho $?"), &replica, &replica);
        assert!(on_replica.ends_with("2501 locks and fences are left in database 0\n1\n"), "{on_replica}");
        run(&delete, &primary, &primary);
        assert_eq!(cmd!(conn, "DBSIZE").int(), 1);
        replica.shutdown_saving();
        configure(&primary, "appendonly yes");
        primary.restart();
        assert_eq!(cmd!(primary.connect(), "GET", "data").text(), "kept");
        configure(&replica, "");
        fs::remove_file(replica.dir().join("dump.rdb")).unwrap();
        replica.restart();
        replica.wait_in_sync(&primary);
        primary.config_set("rdb-key-save-delay", "1000000");
        cmd!(primary.connect(), "BGSAVE"); // refused only if the full sync still saves
        primary.config_set("rdb-key-save-delay", "0");
        run(&write_rdb, &primary, &primary);
        cmd!(primary.connect(), "SET", "data", "newer").ok();
        primary.shutdown_clean();
        primary.restart();
        replica.wait_in_sync(&primary);
        assert_eq!(cmd!(replica.connect(), "GET", "data").text(), "newer");
    }

    #[ignore = "long: make test-all"]
    fn the_module_is_removed_from_a_cluster_with_a_password(kind: ServerKind) {
        let cluster = Cluster::builder(kind).nodes(|node| node.password("secret")).start();
        for number in 0..30 {
            let name = format!("it's \"odd\"\n\0é {number}");
            hold(&mut cluster.connect_for(&name), &name, "me/1");
            let fence = format!("fence:{number}");
            cmd!(cluster.connect_for(&fence), "FENCE.ADVANCE", fence, 1).int();
        }
        cmd!(cluster.connect_for("data"), "SET", "data", "kept").ok();
        let [delete, _] = scripts("Remove the module");
        for node in cluster.nodes() {
            assert!(!run(&format!("set +e\n{delete}\ntrue"), node, node).contains("done"));
            assert!(run(&format!("export REDISCLI_AUTH=secret\n{delete}"), node, node).ends_with("done\n"));
        }
        for node in cluster.nodes() {
            configure(node, "appendonly yes");
            node.restart();
        }
        cluster.wait_ok();
        assert_eq!(cmd!(cluster.connect_for("data"), "GET", "data").text(), "kept");
        assert_eq!(cluster.nodes().iter().map(|node| cmd!(node.connect(), "DBSIZE").int()).sum::<i64>(), 1);
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_target_that_passes_the_check_keeps_a_moved_lock() {
    on_servers_with(
        |kind| kind.redis_at_least(8, 4) && !kind.is_valkey(),
        |kind| {
            let check = |target: &Server| {
                let [script, _] = procedures("Move slots");
                let script = script.replace("-h target", &format!("-p {}", target.port()));
                let printed = output_of(Command::new("bash").args(["-c", &script]));
                printed.lines().eq(script.lines().filter_map(|line| line.strip_prefix("# => ")))
            };
            assert!(!check(&Server::builder(kind).without_module().start()));
            let cluster = Cluster::builder(kind).primaries(2).replicas(1).start();
            let (from, token) = (cluster.owner_index(LOCK), hold(&mut cluster.connect_for(LOCK), LOCK, "me"));
            cmd!(cluster.connect_for(LOCK), "FENCE.WRITE", LOCK, token, "{report}:state", "kept").ok();
            let target = cluster.node(1 - from);
            target.config_set("min-replicas-to-write", "1");
            assert!(!check(target));
            target.config_set("min-replicas-to-write", "0");
            assert!(check(target));
            cluster.begin_atomic_move(key_slot(LOCK.as_bytes()), from, 1 - from);
            let read = || cmd!(target.connect(), "FENCE.CALL", LOCK, token, "GET", "{report}:state");
            let moved = |reply: &Reply| !reply.is_err() || !reply.err().starts_with("MOVED");
            assert_eq!(wait_until("the migration", SOON, read, moved).text(), "kept");
            cluster.replicas_of(1 - from)[0].wait_in_sync(target);
            target.config_set("min-replicas-to-write", "1");
            cmd!(target.connect(), "FENCE.WRITE", LOCK, token, "{report}:state", "newer").ok();
            assert_eq!(owner(&mut target.connect(), LOCK).as_deref(), Some("me"));
        },
    );
}

#[test]
#[ignore = "long: make test-all"]
fn the_command_that_moves_slots_keeps_their_locks() {
    on_servers_with(
        |_| true,
        |kind| {
            // The command takes the source's lowest slots.
            let mut names = (0..10_000).map(|number| format!("lock:{number}"));
            let lock = names.find(|name| key_slot(name.as_bytes()) < 100).unwrap();
            let cluster = Cluster::builder(kind).primaries(2).start();
            let from = cluster.owner_index(&lock);
            let (source, target) = (cluster.node(from), cluster.node(1 - from));
            let token = hold(&mut source.connect(), &lock, "me");
            let id = |node: &Server| cmd!(node.connect(), "CLUSTER", "MYID").text();
            let [_, script] = procedures("Move slots");
            let script = script.replace("10.0.0.1:6379", &address(source));
            run_shell(&script.replace("SOURCE-ID", &id(source)).replace("TARGET-ID", &id(target)));
            cmd!(target.connect(), "FENCE.CHECK", &lock, token).int();
            assert_eq!(owner(&mut target.connect(), &lock).as_deref(), Some("me"));
        },
    );
}

/// Each section with commands has a test.
#[test]
fn every_checklist_is_run() {
    let tests = concat!(
        include_str!("operations.rs"),
        include_str!("advised_settings.rs"),
        include_str!("backups.rs"),
        include_str!("../../crates/cli/tests/program/contention.rs"),
        include_str!("../../crates/cli/tests/program/safe_operations.rs")
    );
    let on_hosts = include_str!("../../crates/cli/tests/program/safe_setup.rs");
    let on_machines =
        concat!(include_str!("../machines/test_manual.py"), include_str!("../network/test_slow_servers.py"));
    for section in PAGE.split("\n## ").filter(|section| !blocks(section, "sh").is_empty()) {
        let heading = section.lines().next().unwrap();
        let is_on_machines = on_machines.contains(&format!("blocks(\"recovery.md\", {heading:?})"));
        let is_on_hosts = on_hosts.contains(&format!("{heading:?}, \"sh\")"));
        assert!(
            is_on_machines || is_on_hosts || tests.contains(&format!("scripts({heading:?})")),
            "{heading}"
        );
    }
    let on_machines = on_machines.replace(r#""maintenance.md", "#, "");
    let tests = [tests, include_str!("../network/test_year.py"), &on_machines].concat();
    for section in MAINTENANCE.split("\n## ").skip(1).filter(|section| !blocks(section, "sh").is_empty()) {
        let heading = section.lines().next().unwrap();
        assert!(tests.contains(&format!("({heading:?}")), "{heading}");
    }
}

/// The scripts in a section of the page.
pub(crate) fn scripts<const N: usize>(heading: &str) -> [String; N] {
    let page = if INSTALL.contains(&format!("\n## {heading}\n")) { INSTALL } else { PAGE };
    blocks(section(page, heading), "sh").try_into().expect("the number of scripts in this section")
}

/// The scripts in a section of docs/maintenance.md.
fn procedures<const N: usize>(heading: &str) -> [String; N] {
    blocks(section(MAINTENANCE, heading), "sh").try_into().expect("the number of scripts in this section")
}

/// A command of docs/maintenance.md.
fn procedure(heading: &str) -> String {
    blocks(section(MAINTENANCE, heading), "sh").concat()
}

fn section(page: &'static str, heading: &str) -> &'static str {
    let rest = page.split_once(&format!("\n## {heading}\n")).expect("the heading").1;
    rest.split("\n## ").next().unwrap()
}

/// The rows of "A server does not start" that quote this log, in any letter case.
fn remedies_for(log: &str) -> Vec<&'static str> {
    let log = log.to_lowercase();
    let quotes_log = |row: &&str| {
        let cell = row.split('|').nth(1).unwrap_or_default().to_lowercase();
        cell.split('`').skip(1).step_by(2).any(|quote| log.contains(quote))
    };
    section(PAGE, "A server does not start").lines().filter(quotes_log).collect()
}

/// Runs a command of docs/maintenance.md for a server, in a shell that is prepared as that page says.
///
/// `stand_ins` are the names and scripts of programs to replace. In such a script, `ask NAME` creates that file in the server's
/// folder, and waits until the test has removed it.
fn maintain(
    sentinel: Option<&Sentinel>,
    command: &str,
    server: &Server,
    stand_ins: &[(&str, &str)],
) -> String {
    const ASK: &str =
        r#"ask() { touch "$1"; while [ -e "$1" ] && [ $SECONDS -lt 60 ]; do sleep 0.05; done; }"#;
    let mut lines = vec![
        format!("cd '{}'", server.dir().display()),
        "programs=$(mktemp -d -p \"$PWD\")".to_owned(),
        format!("PATH=$programs:'{}/packaging':$PATH", env!("CARGO_MANIFEST_DIR")),
        procedure("Prepare your shell"),
    ];
    for (name, script) in stand_ins {
        lines.push(format!(
            "install /dev/stdin \"$programs/{name}\" <<'END'\n#!/bin/bash\n{ASK}\n{script}\nEND"
        ));
    }
    let mut command = command.replace("10.0.0.2:6379", &address(server));
    match sentinel {
        Some(sentinel) => lines.push(format!("sentinels={}", address(sentinel.server()))),
        None => command = command.replace(r#" --sentinels "$sentinels""#, ""),
    }
    assert!(!command.contains("10.0.0."), "{command}");
    // A task waits without a limit, and a test must not.
    run_shell(&format!("{}\ntimeout 180 {command}", lines.join("\n")))
}

fn replica_of(primary: &Server) -> Server {
    let replica = Server::start(primary.kind());
    replica.replicate_from(primary);
    replica.wait_in_sync(primary);
    replica
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}

/// Runs a script on the primary's machine.
pub(crate) fn run(script: &str, primary: &Server, replica: &Server) -> String {
    let script = script
        .replace("redis-cli ", &format!("redis-cli -p {} ", primary.port()))
        .replace("-h primary ", "")
        .replace("-h replica ", &format!("-p {} ", replica.port()));
    let [address] = scripts("Before you start");
    run_shell(&format!("{}\n{script}", address.replace("6379", &primary.port().to_string())))
}

/// Takes the steps of "Add the module to a live server". The replica becomes the primary.
fn load_everywhere(module: &Path, primary: &Server, replica: &Server) {
    let [save_role, check, _] = scripts("Add the module to a live server");
    run(&save_role, primary, replica);
    restart_with(module, replica);
    run(&check, primary, replica);
    maintain(None, &procedure("Fail over by hand"), replica, &[]);
    restart_with(module, primary);
    run(&check, replica, primary);
}

/// Runs the command of "Restart the servers". The test stands in for SSH and systemd.
fn restart_with(module: &Path, server: &Server) {
    configure(server, &format!("loadmodule {}", module.display()));
    let ssh = r#"if [[ $* =~ systemctl\ (stop|start) ]]; then ask "${BASH_REMATCH[1]}"; fi"#;
    thread::scope(|scope| {
        scope.spawn(|| maintain(None, &procedure("Restart the servers"), server, &[("ssh", ssh)]));
        for (verb, action) in [("stop", Server::shutdown_clean as fn(&Server)), ("start", Server::restart)] {
            let request = server.dir().join(verb);
            wait_until(verb, SOON * 3, || request.exists(), |exists| *exists);
            action(server);
            fs::remove_file(request).unwrap();
        }
    });
}

/// Names the module in a server's redis.conf, and restarts the server.
fn load(module: &Path, server: &Server) {
    configure(server, &format!("loadmodule {}", module.display()));
    server.restart();
}

/// Puts a line into a server's redis.conf, in place of the one that loads the module.
fn configure(server: &Server, line: &str) {
    let path = server.dir().join("redis.conf");
    let text = fs::read_to_string(&path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("loadmodule ")).chain([line]);
    fs::write(path, lines.collect::<Vec<_>>().join("\n") + "\n").unwrap();
}
