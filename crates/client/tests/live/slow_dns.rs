//! Fenced writes while the first name server is down, so that each lookup takes 5 s.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use futures_util::future::join_all;
use lockfence_client::{Builder, DataServer, Error, Lockfence, Options};
use lockfence_testkit::{Cluster, Sentinel, Server, ServerKind, cmd};

use crate::{LONG, client_of, ms, run};

const RESOLVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/tests/program/scripted_dns.c");

/// Builds the library for `LD_PRELOAD` in the server's directory.
pub(crate) fn scripted_resolver(server: &Server) -> PathBuf {
    let library = server.dir().join("resolver.so");
    let built = Command::new("cc").args(["-shared", "-fPIC", RESOLVER, "-ldl", "-o"]).arg(&library).status();
    assert!(built.unwrap().success());
    library
}

/// Runs the test `name` again, in a process whose lookups are slow. Its locks are on `server`.
fn run_with_slow_dns(name: &str, server: &Server, data_urls: &[String]) {
    let library = scripted_resolver(server);
    fs::write(server.dir().join("answer"), "5050 127.0.0.1").unwrap();
    let mut test = Command::new(env::current_exe().unwrap());
    test.args(["--ignored", name]).env("LD_PRELOAD", library).env("DNS_FOLDER", server.dir());
    let output = test.env("LOCKS_URL", server.url()).env("DATA_URLS", data_urls.join(" ")).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("1 passed"), "{printed}");
}

fn locks() -> Builder {
    client_of([env::var("LOCKS_URL").unwrap().as_str()]).ttl(10 * LONG)
}

async fn increment(locks: Builder, data_url: &str) -> Result<(), Error> {
    let data = DataServer::from(&Lockfence::builder().node(data_url).build()?);
    let held = locks.build()?.acquire(format!("{{a}}{data_url}"), Options::wait_forever()).await?;
    held.fence(data).await?.call(redis::cmd("INCR").arg("{a}count")).await.map(drop)
}

#[test]
#[ignore = "long: make test-all"]
fn the_first_write_outlasts_slow_dns() {
    if let Ok(urls) = env::var("DATA_URLS") {
        let results = run(join_all(urls.split(' ').map(|url| increment(locks(), url))));
        return assert!(results.iter().all(Result::is_ok), "{results:#?}");
    }
    let server = Server::start(ServerKind::System);
    let (sentinel, cluster) = (Sentinel::watch(&server), Cluster::start(ServerKind::System));
    for setting in ["resolve-hostnames", "announce-hostnames"] {
        cmd!(sentinel.connect(), "SENTINEL", "CONFIG", "SET", setting, "yes").ok();
    }
    cmd!(sentinel.connect(), "SENTINEL", "MONITOR", "by-name", "localhost", server.port(), 1).ok();
    let [a, b, c] = [0, 1, 2].map(|index| cluster.node(index).port());
    let urls = [
        format!("redis://data.test:{}", server.port()),
        format!("redis+sentinel://sentinel.test:{}/by-name", sentinel.server().port()),
        format!("redis+cluster://seed.test:{a}"),
        format!("redis+cluster://a.test:{a},b.test:{b},c.test:{c}"),
    ];
    run_with_slow_dns("the_first_write_outlasts_slow_dns", &server, &urls);
    for data in [&server, cluster.owner("{a}count")] {
        assert_eq!(cmd!(data.connect(), "GET", "{a}count").text(), "2");
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_fence_timeout_ends_the_wait_for_dns() {
    if let Ok(url) = env::var("DATA_URLS") {
        let result = run(increment(locks().fence_timeout(ms(1_000)), &url));
        return assert!(matches!(&result, Err(Error::Refused(why)) if why.contains("DNS")), "{result:?}");
    }
    let server = Server::start(ServerKind::System);
    let url = format!("redis://data.test:{}", server.port());
    run_with_slow_dns("a_fence_timeout_ends_the_wait_for_dns", &server, &[url]);
}
