//! Ordinary slips: the program works or names the cure, and prints no password.

use std::time::{Duration, Instant};

use lockfence_testkit::{Cluster, Proxy, Sentinel, Server, ServerKind, cmd};

use crate::common::*;

#[test]
fn an_address_in_place_of_a_name() {
    const ADDRESS: &str = "redis://:hunter@127.0.0.1:1";
    let server = server();
    let with = |args: &str, name: &str| end(lockfence([&server]).args(args.replace("NAME", name).split(' ')));
    for (args, code) in [
        ("ls NAME", 0),
        ("watch -c 1 NAME", 0),
        ("log NAME", 0),
        ("info NAME", 1),
        ("info --json NAME", 1),
        ("break -y --json NAME", 1),
        ("doctor NAME", 125),
        ("NAME ls", 125),
        ("run -v -l NAME true", 0),
    ] {
        let ended = with(args, ADDRESS);
        assert!(!format!("{:?}", ended.code(code).says("--node")).contains("hunter"), "{ended:?}");
    }
    with("ls NAME", "10.0.0.1:7000").code(0).says("--node");
    for name in
        ["job:42", "https://example.org/feed", "mail:ann@example.org", "backup@10.0.0.5:22", "/run/a@1.sock"]
    {
        assert_eq!(with("info NAME", name).code(1).prints(name).err, "");
        assert_eq!(with("info --json NAME", name).json()["name"], name);
    }
    for name in [
        "redis://:hunter@db",
        ":hunter@10.0.0.5:22",
        "ann:hunter@10.0.0.5:22",
        "hunter@db:6379",
        "10.0.0.5:22?pass=hunter",
    ] {
        assert!(!format!("{:?}", with("info --json NAME", name).code(1)).contains("hunter"), "{name}");
        assert_eq!(with("run -l NAME true", name).code(0).err, "", "cron would mail it");
    }
    cmd!(server.connect(), "LOCK.ACQUIRE", ADDRESS, "build7/secret", 600_000).token();
    for args in ["ls NAME", "info NAME", "break -y --json NAME", "log NAME"] {
        assert_eq!(with(args, ADDRESS).code(0).prints(ADDRESS).err, "");
    }
}

#[test]
fn a_password_after_an_address() {
    let (server, other) = (server(), server());
    let [a, b] = [&server, &other].map(|server| format!("127.0.0.1:{}", server.port()));
    let mut conn = server.connect();
    cmd!(conn, "CONFIG", "RESETSTAT").ok();
    // A password that is also a known host's name must not count as that host.
    for password in ["Hunter..2", "Hunter..2!", "Hunter..2/x", "Hunter..2#x", "localhost"] {
        for list in [
            format!("{a} {password}"),
            format!("{a} ann..1 {password}"),
            format!("{a},{b} {password}"),
            format!("{a},redis://{b},{password}"),
            format!("{a}?password=x,{password}"),
            format!("redis://{a},{password}"),
            format!("redis+cluster://{a} {password}"),
        ] {
            for args in ["ls --json", "doctor", "run -n -l lock true"] {
                let all = format!("{:?}", end(at(&list).args(args.split(' '))).code(125).says("redis://"));
                assert!(!all.to_lowercase().contains("hunter") && !all.contains(password), "{list}: {all}");
            }
        }
    }
    assert!(cmd!(conn, "INFO", "stats").text().contains("total_connections_received:0"));
    end(at(&format!("{a} Hunter..2")).arg("ls")).code(125).says("redis://:password@host");
    assert!(!end(at("").args(["--node", &a, "hunter", "ls"])).code(125).err.contains("hunter"));
}

#[test]
fn unknown_hosts_are_shown() {
    // Each name has two dots in a row, so that no name server is asked about it.
    for list in [
        "c..3",
        "a..1,b..2,c..3",
        "a..1:7000,b..2,c..3",
        "a..1,b..2:7000,c..3:7000",
        "a..1 redis://b..2 redis://c..3",
        "redis+cluster://a..1,c..3",
        "redis+sentinel://a..1,b..2,c..3/main",
    ] {
        end(at(list).args(["ls", "--json"])).code(119).prints("c..3:");
    }
    end(at("").args("ls --json --node a..1:7000 --node b..2:7000 --node c..3".split(' '))).prints("c..3:");
}

#[test]
fn spaces_between_the_hosts_of_sentinels() {
    let server = server();
    let sentinel = Sentinel::of(&server).down_after_ms(600_000).start();
    take(&server, "build7/secret");
    let (port, name) = (sentinel.server().port(), sentinel.name());
    let address = format!("redis+sentinel://127.0.0.1:{port}, localhost:{port}/{name}");
    end(at(&address).arg("ls")).code(125).says("remove the spaces");
    end(at(&address.replace(' ', "")).arg("ls")).code(0).prints("build7");
}

#[test]
#[ignore = "long: make test-all"]
fn spaces_between_the_hosts_of_a_cluster() {
    let (cluster, others) = (Cluster::start(ServerKind::System), [server(), server()]);
    let [a, b, c] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", cluster.node(index).port()));
    let run = |list: &str| end(at(list).args(["run", "-l", "lock", PROGRAM, "ls", "--json"]));
    let votes = |list: &str| run(list).code(0).json()["nodes"].as_array().unwrap().len();
    let ended = run(&format!("redis+cluster://:hunter@{a}, {b}, {c}"));
    assert!(!ended.code(125).says("remove the spaces").err.contains("hunter"));
    assert_eq!(votes(&format!("redis+cluster://{a},{b},{c}")), 1);
    let [d, e] = others.each_ref().map(Server::url);
    assert_eq!(votes(&format!("redis+cluster://{a}, {d}, {e}")), 3, "these are a quorum");
}

#[test]
fn a_hint_of_the_library_is_not_repeated() {
    let (server, bare) = (server(), Server::builder(ServerKind::System).without_module().start());
    cmd!(server.connect(), "SET", "lock", "data").ok();
    for (server, hint) in [(&server, "choose another name"), (&bare, "load the lockfence module")] {
        for args in ["run -l lock true", "info lock"] {
            let ended = end(lockfence([server]).args(args.split(' ')));
            assert_eq!(ended.code(125).err.matches(hint).count(), 1, "{ended:?}");
        }
    }
}

#[test]
fn a_relative_path_of_a_socket() {
    for path in [
        "./r.sock",
        "../r",
        "~/r.sock",
        "run/r.sock?pass=hunter",
        "unix://./r.sock",
        "redis+unix://run/r.sock",
    ] {
        assert!(!end(at(path).arg("ls")).code(125).says("absolute path").err.contains("hunter"), "{path}");
    }
}

#[test]
fn a_slash_in_a_password() {
    for login in [":hunter/hunter", "ann..1:123/hunter", "ann..1:/hunter", ":x@hunter..1/hunter/"] {
        for (scheme, path) in
            [("redis", ""), ("rediss", "/2"), ("redis+cluster", ""), ("redis+sentinel", "/main")]
        {
            let ended = end(at(&format!("{scheme}://{login}@a..1:7000{path}")).arg("ls"));
            assert!(!ended.code(125).says("write / as %2F").err.contains("hunter"), "{ended:?}");
        }
    }
}

#[test]
fn the_plain_address_of_a_sentinel() {
    let server = server();
    let sentinel = Sentinel::of(&server).down_after_ms(600_000).start();
    for (args, code) in [
        ("run -l lock true", 125),
        ("ls", 125),
        ("watch -c 1", 125),
        ("info a", 125),
        ("log", 125),
        ("doctor", 1),
    ] {
        let ended = end(lockfence([sentinel.server()]).args(args.split(' ')));
        let all = format!("{:?}", ended.code(code));
        assert!(
            all.contains("is a sentinel") && all.contains("redis+sentinel://") && !all.contains("load"),
            "{all}"
        );
    }
}

/// A server says that it lacks a command before it asks for a login.
#[test]
fn the_plain_address_of_a_sentinel_that_wants_a_password() {
    let server = server();
    let sentinel = Sentinel::of(&server).down_after_ms(600_000).start();
    cmd!(sentinel.server().connect(), "ACL", "SETUSER", "default", ">hunter").ok();
    let place = format!("127.0.0.1:{}", sentinel.server().port());
    for args in ["run -l lock true", "ls", "info a"] {
        let with = |address: &str| end(at(address).args(args.split(' ')));
        let ended = with(&place);
        assert!(!ended.code(125).says("password").err.contains("load"), "{ended:?}");
        with(&format!("redis://:hunter@{place}")).code(125).says("is a sentinel");
    }
}

#[test]
fn the_address_of_a_sentinel_as_a_cluster() {
    let server = server();
    let sentinel = Sentinel::of(&server).down_after_ms(600_000).start();
    let url = format!("redis+cluster://127.0.0.1:{}", sentinel.server().port());
    for args in ["run -l lock true", "ls", "info a"] {
        let ended = end(at(&url).args(args.split(' ')));
        assert!(!ended.code(125).says("use redis://").err.contains("load"), "{ended:?}");
    }
}

#[test]
fn quiet_silences_options_without_effect() {
    let server = server();
    let run = |options: &str, args: &str| {
        let url = format!("{}?{options}", server.url());
        end(at(&url).args(args.split(' ')).args(["-l", "lock", "true"]))
    };
    for options in ["ssl_cert_reqs=none", "ssl=false&ssl_cert_reqs=required"] {
        assert_eq!(run(options, "run").code(0).err, "");
    }
    for (options, args) in [("socket_timeout=5", "run"), ("username=ann", "run")] {
        run(options, args).code(0).says("no effect");
        assert_eq!(run(options, &format!("{args} -q")).code(0).err, "");
    }
    run("ssl_cert_reqs=required", "run -q").code(125).says("rediss://");
}

/// The clock starts when the wait has begun, so that a slow start of the program does not count.
#[test]
#[ignore = "long: make test-all"]
fn a_wait_ends_although_the_server_hangs() {
    let server = server();
    let proxy = Proxy::to(&server);
    take(&server, "build7/secret");
    let run = start(at(&proxy.url()).args("run -l lock --wait 5s true".split(' ')));
    assert!(run.message().contains("waiting"));
    let second_has_passed = Instant::now();
    proxy.black_hole();
    run.end().code(119);
    let over = second_has_passed.elapsed().saturating_sub(Duration::from_secs(4));
    assert!(over < Duration::from_millis(1800), "{over:?}");
}

#[test]
fn names_of_other_tools_and_numbers_out_of_range() {
    for (args, hint) in [
        ("run -l a --timeout 5 true", "write --wait"),
        ("run -l a --timeout=5 true", "write --wait"),
        ("run -l a --nonblock true", "write --no-wait"),
        ("run -l a -x true", "exclusive unless"),
        ("run -l a -s true", "--shared"),
        ("run -l a --expire 5 true", "write --ttl"),
        ("break a --force", "write --yes"),
        ("list", "write ls"),
        ("--node a..1 list", "write ls"),
        ("unlock a", "write break"),
        ("ls --timeout 5", "--node-timeout"),
        ("run -l a -E 300 true", "0..=255"),
        ("run -l a -E -1 true", "0..=255"),
        ("run -l a --limit 5000000000 true", "1..=1000000"),
        ("log --count 70000", "0..=65535"),
        ("watch --count 0", "not in 1.."),
    ] {
        end(at("127.0.0.1:1").args(args.split(' '))).code(125).says(hint);
    }
    end(&mut run_sh([&server()], "--limit 1000000", "true")).code(0);
}
