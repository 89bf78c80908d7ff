//! When a server has a lease file, and what happens if the file or its disk fails.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;

use crate::common::{LONG_MS, SOON, acquire, crash, hold, release, stat, with_aof};
use crate::recovery::{assert_stand_in, stock, wait_for_cron, wait_recorded};
use lockfence_testkit::{Server, ServerKind, args, cmd, on_servers_with, server_tests, wait_until};

const WARNING: &str = "cannot write the lease file";

pub(crate) fn path(server: &Server) -> PathBuf {
    server.dir().join(format!("port-{}.lockfence-leases", server.port()))
}

/// Kills the server, changes its file, and starts it again.
fn crash_and_change(server: &Server, change: impl FnOnce(&mut Vec<u8>)) {
    server.kill9();
    let mut bytes = fs::read(path(server)).unwrap();
    change(&mut bytes);
    fs::write(path(server), bytes).unwrap();
    server.restart();
}

fn limit_file_size(server: &Server, bytes: &str) {
    let limit = Command::new("prlimit")
        .args([&format!("--fsize={bytes}:"), "--pid", &server.pid().to_string()])
        .status();
    assert!(limit.expect("prlimit").success());
}

/// The server must grant more locks than the file has room for, and report that it could not record them.
#[track_caller]
fn assert_locks_without_the_file(server: &Server) {
    let requests: Vec<_> = (0..1100).map(|lock| args!["LOCK.ACQUIRE", lock, "ann", LONG_MS]).collect();
    server.connect().pipeline(&requests).into_iter().for_each(|reply| _ = reply.token());
    wait_until("the warning", SOON, || server.log(), |log| log.contains(WARNING));
    assert!(stat(server, "unrecorded_leases_total") > 0);
}

/// Valkey binds a module directly to the C library, so nothing can be preloaded there.
#[test]
#[ignore = "long: make test-all"]
fn a_long_lease_is_synced_and_no_reply_waits_for_that() {
    on_servers_with(
        |kind| !kind.is_valkey(),
        |kind| {
            let build = tempfile::tempdir().unwrap();
            let (source, library) = (
                concat!(env!("CARGO_MANIFEST_DIR"), "/tests/module/stuck_sync.c"),
                build.path().join("stuck.so"),
            );
            assert!(
                Command::new("cc")
                    .args(["-shared", "-fPIC", source, "-o"])
                    .arg(&library)
                    .status()
                    .unwrap()
                    .success()
            );
            let server = Server::builder(kind).env("LD_PRELOAD", library).start();
            let (mut conn, syncing) = (server.connect(), server.dir().join("syncing"));
            for lock in ["in a new file", "in the same file"] {
                hold(&mut conn, lock, "ann");
                wait_until("the sync", SOON, || syncing.exists(), |exists| *exists);
                acquire(&mut conn, format!("beside {lock}"), "ann", 1000);
                fs::remove_file(&syncing).unwrap();
            }
        },
    );
}

server_tests! {
    fn only_a_server_that_can_lose_saved_data_has_the_file(kind: ServerKind) {
        let saves_nothing = || Server::builder(kind).default_lease_file();
        for (builder, has_file) in [
            (saves_nothing(), false),
            (saves_nothing().arg("appendonly", "yes"), true),
            (saves_nothing().arg("lockfence.lease-file", "yes"), true),
            (saves_nothing().config_line("save 3600 1").arg("lockfence.lease-file", "no"), false),
            (with_aof(kind), false),
        ] {
            let server = builder.clone().start();
            hold(&mut server.connect(), "lock", "ann");
            assert_eq!(path(&server).exists(), has_file, "{builder:?}");
            assert_eq!(stat(&server, "lease_file"), u64::from(has_file));
        }
    }

    fn the_setting_takes_effect_at_once(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "earlier", "ann");
        server.config_set("lockfence.lease-file", "no");
        assert!(!path(&server).exists());
        server.config_set("lockfence.lease-file", "auto");
        wait_recorded(&server, "earlier");
        assert_stand_in(&mut crash(&server), "earlier");
    }

    fn a_clean_restart_leaves_no_file_and_keeps_the_holder(kind: ServerKind) {
        let server = stock(kind);
        let token = hold(&mut server.connect(), "lock", "ann");
        server.shutdown_clean();
        assert!(!path(&server).exists());
        server.restart();
        cmd!(server.connect(), "FENCE.WRITE", "lock", token, "data", 1).ok();
        hold(&mut server.connect(), "free", "bob");
    }

    fn a_shutdown_without_a_snapshot_keeps_the_file(kind: ServerKind) {
        let server = Server::start(kind);
        hold(&mut server.connect(), "lock", "ann");
        server.restart();
        assert_stand_in(&mut server.connect(), "lock");
    }

    /// The host's uptime decides how long the wait is, so the test cannot choose it. The core's tests do.
    fn a_new_boot_keeps_the_leases_and_waits_only_on_a_young_host(kind: ServerKind) {
        let server = stock(kind);
        acquire(&mut server.connect(), "lock", "ann", 60_000);
        let uptime = fs::read_to_string("/proc/uptime").unwrap();
        let uptime_s: u64 = uptime.split('.').next().unwrap().parse().unwrap();
        crash_and_change(&server, |bytes| bytes[24] ^= 1);
        assert!(stat(&server, "quarantine_left_ms") <= 60_u64.saturating_sub(uptime_s) * 1000);
        assert_stand_in(&mut server.connect(), "lock");
    }

    fn a_truncated_file_stops_grants_for_the_longest_lease(kind: ServerKind) {
        let server = stock(kind);
        acquire(&mut server.connect(), "lock", "ann", 80_000);
        crash_and_change(&server, |bytes| bytes.truncate(70));
        assert!(server.log().contains("because it is damaged: quarantine 80000 ms"), "{}", server.log());
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "bob", LONG_MS).assert_err_prefix("QUARANTINE ");
        cmd!(crash(&server), "LOCK.ACQUIRE", "lock", "bob", LONG_MS).assert_err_prefix("QUARANTINE ");
    }

    fn a_newer_file_stops_grants_until_it_is_deleted(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "lock", "ann");
        crash_and_change(&server, |bytes| bytes[7] = b'3');
        assert!(server.log().contains("a newer lockfence wrote it: quarantine 90000 ms"), "{}", server.log());
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "bob", LONG_MS).assert_err_prefix("QUARANTINE ");
        server.shutdown_clean();
        fs::remove_file(path(&server)).unwrap();
        server.restart();
        hold(&mut server.connect(), "lock", "bob");
    }

    /// Root ignores permissions, so a directory in the file's place stands for a read-only disk.
    fn a_file_that_cannot_be_created_does_not_stop_locking(kind: ServerKind) {
        let server = stock(kind);
        fs::create_dir(path(&server)).unwrap();
        assert_locks_without_the_file(&server);
        hold(&mut crash(&server), "free", "bob");
    }

    fn a_file_that_cannot_grow_keeps_its_leases(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "recorded", "ann");
        limit_file_size(&server, "70000");
        assert_locks_without_the_file(&server);
        assert_stand_in(&mut crash(&server), "recorded");
    }

    fn a_file_that_can_grow_again_gets_the_leases_that_it_missed(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "recorded", "ann");
        limit_file_size(&server, "70000");
        assert_locks_without_the_file(&server);
        hold(&mut server.connect(), "missed", "ann");
        assert_eq!(stat(&server, "lease_file_failing"), 1);
        limit_file_size(&server, "unlimited");
        wait_recorded(&server, "missed");
        assert_eq!(stat(&server, "lease_file_failing"), 0);
        assert_stand_in(&mut crash(&server), "missed");
    }

    fn a_file_that_is_deleted_or_truncated_comes_back(kind: ServerKind) {
        for harm in [|path| fs::remove_file(path), |path| fs::write(path, "")] {
            let server = stock(kind);
            hold(&mut server.connect(), "earlier", "ann");
            harm(path(&server)).unwrap();
            wait_recorded(&server, "earlier");
            hold(&mut server.connect(), "later", "ann");
            let mut conn = crash(&server);
            assert_stand_in(&mut conn, "earlier");
            assert_stand_in(&mut conn, "later");
        }
    }

    fn the_file_follows_the_directory_and_the_port(kind: ServerKind) {
        let server = Server::builder(kind).unix().arg("enable-protected-configs", "yes").start();
        let (mut conn, larger) = (server.connect(), server.dir().join("larger"));
        hold(&mut conn, "earlier", "ann");
        fs::create_dir(&larger).unwrap();
        cmd!(conn, "CONFIG", "SET", "dir", larger.to_str().unwrap(), "port", 0).ok();
        let mut names: Vec<_> = fs::read_dir(&larger).unwrap().map(|file| file.unwrap().file_name()).collect();
        names.retain(|name| name != "server.log"); // it moves too, if the server logs anything
        assert!(matches!(&names[..], [name] if name.to_str().unwrap().starts_with("socket-")), "{names:?}");
        assert!(!path(&server).exists());
        cmd!(conn, "CONFIG", "SET", "port", server.port()).ok();
        cmd!(conn, "CONFIG", "REWRITE").ok();
        hold(&mut conn, "later", "ann");
        let mut conn = crash(&server);
        assert_stand_in(&mut conn, "earlier");
        assert_stand_in(&mut conn, "later");
    }

    fn the_file_shrinks_after_a_burst(kind: ServerKind) {
        let server = stock(kind);
        let (mut conn, size) = (server.connect(), || fs::metadata(path(&server)).unwrap().len());
        let name = |n| format!("{n:0900}");
        (0..2000).for_each(|n| _ = hold(&mut conn, name(n), "ann"));
        assert!(size() > 1_900_000);
        (1..1999).for_each(|n| release(&mut conn, name(n), "ann"));
        wait_until("the file to shrink", SOON, size, |size| *size == 1 << 16);
        release(&mut conn, name(0), "ann");
        let mut conn = crash(&server);
        hold(&mut conn, name(0), "bob");
        assert_stand_in(&mut conn, &name(1999));
    }

    /// The server undoes the change, and installs its own handler again, without an event.
    fn a_failed_config_set_leaves_the_handler_of_sigbus_in_place(kind: ServerKind) {
        let (server, busy) = (stock(kind), TcpListener::bind("127.0.0.1:0").unwrap());
        let mut conn = server.connect();
        hold(&mut conn, "lock", "ann");
        let port = busy.local_addr().unwrap().port();
        cmd!(conn, "CONFIG", "SET", "crash-log-enabled", "no", "port", port).assert_err_prefix("ERR ");
        wait_for_cron(&server);
        fs::write(path(&server), "").unwrap();
        release(&mut conn, "lock", "ann");
    }

    fn a_store_into_a_truncated_file_does_not_crash_the_server(kind: ServerKind) {
        for crash_log in ["yes", "no"] {
            let server = stock(kind);
            let mut conn = server.connect();
            hold(&mut conn, "lock", "ann");
            server.config_set("crash-log-enabled", crash_log);
            fs::write(path(&server), "").unwrap();
            release(&mut conn, "lock", "ann");
            wait_until("the warning", SOON, || server.log(), |log| log.contains(WARNING));
            hold(&mut conn, "later", "ann");
            let mut conn = crash(&server);
            assert_stand_in(&mut conn, "later");
            hold(&mut conn, "lock", "bob");
        }
    }

    fn any_other_sigbus_still_reaches_the_server(kind: ServerKind) {
        let server = Server::builder(kind).arg("crash-memcheck-enabled", "no").may_die().start();
        hold(&mut server.connect(), "lock", "ann");
        server.signal(libc::SIGBUS);
        wait_until("the crash report", SOON, || server.log(), |log| log.contains("crashed by signal: 7"));
    }

    /// The debugger runs a script in a forked child.
    fn the_lua_debugger_does_not_change_the_file(kind: ServerKind) {
        let server = stock(kind);
        let debug = |script: &str| {
            let mut conn = server.connect();
            cmd!(conn, "SCRIPT", "DEBUG", "YES").ok();
            cmd!(conn, "EVAL", script, 0).no_err();
            cmd!(conn, "continue").no_err();
        };
        let take = "redis.call('LOCK.ACQUIRE', 'debugged', 'ann', 600000)";
        debug(take);
        assert!(!path(&server).exists());
        hold(&mut server.connect(), "lock", "ann");
        debug(&format!("redis.call('LOCK.RELEASE', 'lock', 'ann') {take} redis.call('FLUSHDB')"));
        let mut conn = crash(&server);
        assert_stand_in(&mut conn, "lock");
        hold(&mut conn, "debugged", "bob");
    }

    fn a_saving_child_that_outlives_its_server_does_not_keep_the_file(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        hold(&mut conn, "saved", "ann");
        server.config_set("rdb-key-save-delay", "5000000");
        cmd!(conn, "BGSAVE").no_err();
        hold(&mut conn, "later", "ann");
        assert_stand_in(&mut crash(&server), "later");
    }
}
