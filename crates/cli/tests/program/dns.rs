//! The program reaches a server by its name while DNS is in trouble.

use std::path::PathBuf;
use std::process::Command;

use lockfence_testkit::{Conn, Server, cmd, wait_until};

use crate::common::*;

/// Compiles the C file with this name, for `LD_PRELOAD`.
fn resolver(server: &Server, name: &str) -> PathBuf {
    let library = server.dir().join(format!("{name}.so"));
    let source = format!("{}/tests/program/{name}.c", env!("CARGO_MANIFEST_DIR"));
    end(Command::new("cc").args(["-shared", "-fPIC", &source, "-ldl", "-o"]).arg(&library)).code(0);
    library
}

/// `lockfence` with the server's name. Its lookups take that long, and fail after [`break_dns`].
fn by_name(server: &Server, delay_ms: u32) -> Command {
    let mut command = at(&format!("redis://localhost:{}", server.port()));
    command.env("LD_PRELOAD", resolver(server, "failing_dns"));
    command.env("DNS_TROUBLE", server.dir().join("trouble")).env("DNS_DELAY_MS", delay_ms.to_string());
    command
}

fn break_dns(server: &Server) {
    std::fs::write(server.dir().join("trouble"), "").unwrap();
}

fn is_looking_up(program: &Running) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", program.pid())).unwrap().flatten();
    let mut names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.any(|name| name.trim() == "lockfence-dns")
}

fn connections_received(admin: &mut Conn) -> u32 {
    let info = cmd!(admin, "INFO", "stats").text();
    let count = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().parse().unwrap()
}

/// With port 0, the server takes no new connection.
#[track_caller]
fn listen_on(admin: &mut Conn, port: u16) {
    assert_eq!(cmd!(admin, "CONFIG", "SET", "port", port).text(), "OK");
}

#[track_caller]
fn disconnect_others(admin: &mut Conn) {
    assert!(cmd!(admin, "CLIENT", "KILL", "TYPE", "normal").int() > 0);
}

#[test]
fn a_job_runs_although_dns_is_slower_than_the_node_timeout() {
    let server = server();
    let library = resolver(&server, "slow_dns");
    let address = format!("redis://localhost:{}", server.port());
    let lines = ["run --no-wait -l lock echo ran", "--node-timeout 30s ls", "--node-timeout 30s doctor"];
    let running = lines.map(|line| start(at(&address).env("LD_PRELOAD", &library).args(line.split(' '))));
    let [job, list, doctor] = running.map(Running::end);
    assert_eq!(job.code(0).prints("ran").err, "");
    list.code(0);
    doctor.prints(env!("CARGO_PKG_VERSION"));
    assert!(!doctor.out.contains("DNS"), "{}", doctor.out);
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

/// DNS stays broken to the end, so the waiter also needs the last address to get back to its own server.
fn a_waiter_passes_over_another_server(delay_ms: u32, its_password: &str) {
    let (own, other) = (server(), server());
    let (mut at_own, mut at_other) = (own.connect(), other.connect());
    take(&own, "holder");
    let waiter = start(by_name(&own, delay_ms).args("run -l lock echo ran".split(' ')));
    wait_waiters(&own, 1);

    break_dns(&own);
    wait_until("the last good lookup has ended", LONG, || is_looking_up(&waiter), |is| !is);
    assert_eq!(cmd!(at_other, "CONFIG", "SET", "requirepass", its_password).text(), "OK");
    listen_on(&mut at_own, 0);
    listen_on(&mut at_other, own.port());
    let before = connections_received(&mut at_other);
    disconnect_others(&mut at_own);
    wait_until("three tries", LONG, || connections_received(&mut at_other) - before, |tries| *tries >= 3);

    listen_on(&mut at_other, other.port());
    listen_on(&mut at_own, own.port());
    assert_eq!(cmd!(at_own, "LOCK.RELEASE", "lock", "holder").int(), 1);
    waiter.end().code(0).prints("ran");
    assert_eq!(cmd!(at_other, "DBSIZE").int(), 0);
}

#[test]
fn another_server_at_the_last_address_grants_no_lock_while_dns_fails() {
    a_waiter_passes_over_another_server(0, "");
}

#[test]
fn another_server_at_the_last_address_grants_no_lock_soon_after_a_late_answer() {
    a_waiter_passes_over_another_server(1_200, "");
}

#[test]
fn another_server_at_the_last_address_ends_no_wait_by_its_refusal() {
    a_waiter_passes_over_another_server(0, "secret");
}

#[test]
fn a_holder_reconnects_to_its_server_while_dns_fails() {
    let server = server();
    let mut admin = server.connect();
    let holder = start(by_name(&server, 0).args(["run", "-l", "lock", "sh", "-c", "echo working; cat"]));
    assert_eq!(holder.line(), "working");
    break_dns(&server);
    disconnect_others(&mut admin);
    assert_eq!(holder.end().code(0).err, "");
    assert!(is_free(&server));
}

#[test]
fn a_user_who_may_only_lock_is_refused_no_question_about_the_server() {
    let server = server();
    let rules =
        "ACL SETUSER app on >secret ~* +lock.acquire +lock.extend +lock.release +lock.info +fence.check";
    assert_eq!(server.connect().cmd(Vec::from_iter(rules.split(' '))).text(), "OK");
    let address = format!("redis://app:secret@localhost:{}", server.port());
    end(at(&address).args("run -l lock echo ran".split(' '))).code(0).prints("ran");
    let refused = server.cli(&["ACL", "LOG"]);
    assert!(refused.lines().all(|line| line != "info"), "{refused}");
}
