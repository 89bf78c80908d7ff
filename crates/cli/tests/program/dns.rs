//! The program reaches a server by its name while DNS is in trouble.

use std::path::PathBuf;
use std::process::Command;

use lockfence_testkit::Server;

use crate::common::*;

/// Compiles the C file with this name, for `LD_PRELOAD`.
fn resolver(server: &Server, name: &str) -> PathBuf {
    let library = server.dir().join(format!("{name}.so"));
    let source = format!("{}/tests/program/{name}.c", env!("CARGO_MANIFEST_DIR"));
    end(Command::new("cc").args(["-shared", "-fPIC", &source, "-ldl", "-o"]).arg(&library)).code(0);
    library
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
