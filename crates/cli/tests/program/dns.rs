//! The program reaches a server by its name while DNS is in trouble.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use lockfence_client::{Lockfence, Options, blocking};
use lockfence_testkit::{Conn, Server, cmd, wait_until};

use crate::common::*;

/// Compiles the C file with this name, for `LD_PRELOAD`.
fn resolver(server: &Server, name: &str) -> PathBuf {
    let library = server.dir().join(format!("{name}.so"));
    let source = format!("{}/tests/program/{name}.c", env!("CARGO_MANIFEST_DIR"));
    end(Command::new("cc").args(["-shared", "-fPIC", &source, "-ldl", "-o"]).arg(&library)).code(0);
    library
}

/// The variables with which a process reaches the server by its name. Its lookups go as [`set_dns`] says.
fn scripted_dns(server: &Server) -> [(&'static str, OsString); 3] {
    [
        ("LOCKFENCE_NODES", format!("redis://locks.test:{}", server.port()).into()),
        ("LD_PRELOAD", resolver(server, "scripted_dns").into()),
        ("DNS_FOLDER", server.dir().into()),
    ]
}

/// Starts `lockfence` with these variables, and a line of arguments.
fn by_name(server: &Server) -> impl Fn(&str) -> Running {
    let variables = scripted_dns(server);
    move |line| start(lockfence([server]).envs(variables.clone()).args(line.split(' ')))
}

fn set_dns(server: &Server, delay_ms: u32, address: &str) {
    let draft = server.dir().join("draft");
    fs::write(&draft, format!("{delay_ms} {address}")).unwrap();
    fs::rename(draft, server.dir().join("answer")).unwrap();
}

fn lookups(server: &Server) -> u64 {
    fs::metadata(server.dir().join("lookups")).unwrap().len()
}

fn connections_received(admin: &mut Conn) -> u32 {
    let info = cmd!(admin, "INFO", "stats").text();
    let count = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().parse().unwrap()
}

#[test]
fn a_job_runs_although_dns_is_slower_than_the_node_timeout() {
    let server = server();
    set_dns(&server, 1_200, "127.0.0.1");
    let lines = [
        "--node-timeout 30s ls",
        "--node-timeout 30s doctor",
        "run --no-wait -l first echo ran",
        "--node-timeout 1s run --no-wait -l second echo ran",
        "--node-timeout 1s run --quiet -l third echo ran",
    ];
    let [list, doctor, jobs @ ..] = lines.map(by_name(&server)).map(Running::end);
    for job in jobs {
        assert_eq!(job.code(0).prints("ran").err, "");
    }
    list.code(0);
    doctor.prints(env!("CARGO_PKG_VERSION"));
    assert!(!doctor.out.contains("DNS"), "{}", doctor.out);
}

/// The test runs itself again, with the resolver.
#[test]
fn a_try_of_the_library_outlasts_slow_dns() {
    if env::var_os("DNS_FOLDER").is_some() {
        let builder = Lockfence::builder().node(env::var("LOCKFENCE_NODES").unwrap());
        let locks = blocking::Lockfence::new(builder).unwrap();
        return drop(locks.try_acquire("lock").unwrap());
    }
    let (server, mut test) = (server(), Command::new(env::current_exe().unwrap()));
    set_dns(&server, 1_200, "127.0.0.1");
    end(test.arg("a_try_of_the_library_outlasts_slow_dns").envs(scripted_dns(&server)))
        .code(0)
        .prints("1 passed");
}

/// Each lookup ends between two waits. The test runs itself again, with the resolver.
#[test]
#[ignore = "long: make test-all"]
fn waits_that_are_shorter_than_a_lookup_reach_the_queue() {
    if env::var_os("DNS_FOLDER").is_some() {
        let builder = Lockfence::builder().node(env::var("LOCKFENCE_NODES").unwrap());
        let locks = blocking::Lockfence::new(builder).unwrap();
        for _ in 0..10 {
            if locks.acquire("lock", Options::wait_up_to(Duration::from_millis(1_200))).is_ok() {
                return;
            }
            thread::sleep(Duration::from_secs(2));
        }
        panic!("no wait got the lock");
    }
    let (server, mut test) = (server(), Command::new(env::current_exe().unwrap()));
    take(&server, "holder");
    set_dns(&server, 2_800, "127.0.0.1");
    let waiter = start(test.args(["--ignored", "waits_that_are_shorter"]).envs(scripted_dns(&server)));
    server.wait_blocked_clients(1);
    assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", "lock", "holder").int(), 1);
    waiter.end().code(0).prints("1 passed");
}

/// The name may have moved during the lookup. The test runs itself again, with the resolver.
#[test]
#[ignore = "long: make test-all"]
fn an_idle_client_does_not_return_to_a_server_that_has_closed_its_connections() {
    if env::var_os("DNS_FOLDER").is_some() {
        let builder = Lockfence::builder().node(env::var("LOCKFENCE_NODES").unwrap());
        let locks = blocking::Lockfence::new(builder).unwrap();
        drop(locks.try_acquire("connects").unwrap());
        // On a busy machine, one wait can end before it asks for a connection.
        for _ in 0..2 {
            locks.acquire("lock", Options::wait_up_to(Duration::from_millis(1_200))).unwrap_err();
        }
        assert!(locks.settled(LONG));
        eprintln!("idle");
        return thread::sleep(LONG);
    }
    let (server, mut test) = (server(), Command::new(env::current_exe().unwrap()));
    let mut admin = server.connect();
    take(&server, "holder");
    set_dns(&server, 4_000, "127.0.0.1");
    let before = connections_received(&mut admin);
    let client = start(test.args(["--ignored", "--nocapture", "an_idle_client"]).envs(scripted_dns(&server)));
    assert_eq!(client.message(), "idle");

    cmd!(admin, "CLIENT", "KILL", "TYPE", "normal").no_err();
    wait_until("the lookup's end", LONG, || connections_received(&mut admin), |count| *count >= before + 2);
    let clients = || cmd!(admin, "CLIENT", "LIST").text();
    wait_until("only this connection", LONG / 2, clients, |list| list.lines().count() == 1);
}

/// A connection would still wait for this answer.
#[test]
fn a_time_limit_ends_the_wait_for_dns() {
    let server = server();
    set_dns(&server, 6_500, "127.0.0.1");
    for running in ["ls", "run --wait 500ms -l lock echo ran"].map(by_name(&server)) {
        running.end().code(119).says("DNS lookup");
    }
}

#[test]
fn a_job_runs_although_the_first_lookup_never_ends() {
    let server = server();
    let library = resolver(&server, "stalled_dns");
    let address = format!("redis://localhost:{}", server.port());
    let lines =
        ["run --wait 10s -l first echo ran", "run --no-wait -l second echo ran", "--node-timeout 4s ls"];
    let running = lines.map(|line| start(at(&address).env("LD_PRELOAD", &library).args(line.split(' '))));
    let [waiting, trying, list] = running.map(Running::end);
    waiting.code(0).prints("ran");
    trying.code(0).prints("ran");
    list.code(0);
}

/// The name may have moved meanwhile, although the same server still runs at the old address.
#[test]
fn a_waiter_returns_to_its_server_only_when_dns_names_it_again() {
    let server = server();
    let mut admin = server.connect();
    take(&server, "holder");
    set_dns(&server, 0, "127.0.0.1");
    let waiter = by_name(&server)("run -l lock echo ran");
    wait_waiters(&server, 1);

    set_dns(&server, 0, "fail");
    let (connected, asked) = (connections_received(&mut admin), lookups(&server));
    assert!(cmd!(admin, "CLIENT", "KILL", "TYPE", "normal").int() > 0);
    let has_tried = || lookups(&server) >= asked + 3 || connections_received(&mut admin) > connected;
    wait_until("three lookups", LONG, has_tried, |has| *has);
    assert_eq!(connections_received(&mut admin), connected);

    set_dns(&server, 1_200, "127.0.0.1");
    assert_eq!(cmd!(admin, "LOCK.RELEASE", "lock", "holder").int(), 1);
    waiter.end().code(0).prints("ran");
}

#[test]
fn a_name_needs_no_permission_for_info() {
    let server = server();
    cmd!(server.connect(), "ACL", "SETUSER", "default", "-info").no_err();
    let address = format!("redis://localhost:{}", server.port());
    end(at(&address).args("run -l lock echo ran".split(' '))).code(0).prints("ran");
    let refused = server.cli(&["ACL", "LOG"]);
    assert!(refused.lines().all(|line| line != "info"), "{refused}");
}
