//! Command lines that were written for a release. They must keep working, so do not change them.

use std::fs;

use lockfence_testkit::{Conn, Server, cmd, send};
use serde_json::{Value, json};

use crate::common::*;

const BUILD7: &str = "build7/9f3c51d0a79f3c51d0a79f3c51d0a7ff";
const BUILD8: &str = "build8/0123456789abcdef0123456789abcdef";

/// Each row is the exit code, a part of the output, and the line.
fn check(lines: &[(i32, &str, &str)]) {
    let (server, _waiter) = scene();
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(server.dir().join("cert.pem"), identity.cert.pem()).unwrap();
    fs::write(server.dir().join("key.pem"), identity.signing_key.serialize_pem()).unwrap();
    for (code, output, line) in lines {
        let script = format!("exec 2>&1; lockfence() {{ \"$0\" \"$@\"; }}; {line}");
        let mut shell = with_usual_signals("sh");
        shell.current_dir(server.dir()).env("LOCKFENCE_NODES", server.url());
        let ended = end(shell.args(["-c", &script, PROGRAM]));
        assert!(ended.code == *code && ended.out.contains(output), "{line}: {ended:?}");
    }
}

/// build7 holds `lock` and build8 waits for it; `pool` has two of three holders; `old` is free.
fn scene() -> (Server, Conn) {
    let server = server();
    let mut conn = server.connect();
    take(&server, BUILD7);
    cmd!(conn, "LOCK.ACQUIRE", "pool", BUILD7, 600_000, "LIMIT", 3).no_err();
    cmd!(conn, "LOCK.ACQUIRE", "pool", BUILD8, 600_000, "LIMIT", 3).no_err();
    cmd!(conn, "LOCK.ACQUIRE", "old", BUILD7, 600_000).no_err();
    cmd!(conn, "LOCK.RELEASE", "old", BUILD7).no_err();
    send!(conn, "LOCK.ACQUIRE", "lock", BUILD8, 600_000, "WAIT", 0);
    wait_waiters(&server, 1);
    (server, conn)
}

const NUMBER: &str = "any number";

/// Asserts that `value` has all that `shape` has.
fn assert_has(value: &Value, shape: &Value) {
    let part =
        |part: Option<&Value>, shape| assert_has(part.unwrap_or_else(|| panic!("{shape} in {value}")), shape);
    match shape {
        Value::Object(fields) => fields.iter().for_each(|(name, shape)| part(value.get(name), shape)),
        Value::Array(items) => items.iter().enumerate().for_each(|(at, shape)| part(value.get(at), shape)),
        _ if shape == NUMBER => assert!(value.is_u64(), "{value}"),
        _ => assert_eq!(value, shape),
    }
}

#[test]
fn command_lines_of_both_releases() {
    check(&[
        (0, concat!("lockfence ", env!("CARGO_PKG_VERSION")), "lockfence --version && lockfence -V"),
        (0, "--lock", "lockfence -h && lockfence --help && lockfence run -h && lockfence help run"),
        (
            0,
            "deploy\n",
            "lockfence run --lock deploy --wait 5m --ttl 30s -- printenv LOCKFENCE_LOCK LOCKFENCE_TOKEN",
        ),
        (7, "", "lockfence run -l deploy -w '1h 30m' --grace 500ms --shared sh -c 'exit 7'"),
        (0, "ann", "lockfence run -l builds --limit 4 --name ann -- $0 info builds"),
        (117, "build7", "lockfence run -l lock --wait 0s -- true"),
        (9, "", "lockfence run -l lock --wait 0s --quiet --conflict-exit-code 9 -- true"),
        (0, "", "lockfence run -l lock -w 0s -q -E 0 -- false"),
        (118, "lost", "lockfence run -l deploy -- $0 break deploy --yes"),
        (126, "", "lockfence run -l deploy -- ./cert.pem"),
        (127, "", "lockfence run -l deploy -- ./missing"),
        (143, "", "lockfence run -l deploy -- sh -c 'kill $$'"),
        (
            125,
            "appendonly",
            "lockfence run -l deploy --ttl 6s --node-timeout 1500ms --min-replicas 1 --fsync -- true",
        ),
        (0, "build7", "lockfence ls 'l[ao]c?*' --node $LOCKFENCE_NODES --node-timeout 5s"),
        (0, "build7", "lockfence ls --tls-ca cert.pem --tls-cert cert.pem --tls-key key.pem"),
        (0, "build8", "lockfence info lock"),
        (1, "free", "lockfence info old"),
        (1, "", "lockfence break old -y"),
        (125, "--yes", "lockfence break lock"),
        (0, "build7", "lockfence watch 'l*' --interval 10ms | head -2"),
        (0, "build7", "lockfence watch -i 10ms | head -2"),
        (0, "", "for s in bash zsh fish elvish powershell; do lockfence completions $s >out || exit; done"),
    ]);
}

#[test]
fn command_lines_of_7f1f49c() {
    check(&[
        (0, "\nold ", "lockfence ls --all"),
        (0, "\nold ", "lockfence ls -a"),
        (0, "\nold ", "lockfence watch --all --count 1"),
        (0, "2\n", "lockfence watch -a -c 2 -i 10ms --json | wc -l"),
        (0, "ran", "lockfence run --lock report --shared --wait forever -- echo ran"),
        (0, "token", "lockfence run --lock deploy --verbose --max-hold 1h -- true"),
        (118, "--max-hold", "lockfence run --lock deploy -v --max-hold 100ms -- sleep 600"),
        (1, "", "lockfence info pool --count 1 >out || exit 9; grep '^build8 ' out"),
        (0, "\nbuild8 ", "lockfence info pool --count 0"),
        (0, ".TH lockfence 1", "lockfence man"),
        (0, ".TH lockfence-run 1", "lockfence man run"),
        (0, "lockfence-ls.1", "lockfence man --dir man/man1 && ls man/man1"),
    ]);
}

#[test]
fn command_lines_of_2c75dc3() {
    check(&[
        (0, "", "lockfence run --lock lock --no-wait --quiet -E 0 -- false"),
        (117, "build7", "lockfence run -l lock -n true"),
        (117, "build7", "lockfence run -l lock --wait 0 true"),
        (0, "ran", "lockfence run --lock nightly --ttl 30 --grace 5 -- timeout 1h echo ran"),
        (0, "build7", "lockfence --node $LOCKFENCE_NODES, --node-timeout 5 ls"),
        (0, "lockfence-ls.1", "mkdir pages && lockfence man pages && ls pages"),
    ]);
}

#[test]
fn command_lines_of_47dda2c() {
    check(&[
        (
            117,
            "",
            "lockfence run -l nightly -n --hold-at-least 1h -- true && lockfence run -l nightly -n -- true",
        ),
        (0, "build7", "REDIS_URL=$LOCKFENCE_NODES LOCKFENCE_NODES= REDISCLI_AUTH=unused lockfence ls"),
        (0, "build7", "lockfence ls --node ${LOCKFENCE_NODES#redis://}"),
        (0, "build7", "lockfence ls --node \"$LOCKFENCE_NODES/0?socket_timeout=5\""),
        (0, "build7", "lockfence ls --cacert cert.pem --cert cert.pem --key key.pem --sni localhost"),
        (0, "build7", "lockfence ls --tls-ca cert.pem --tls-name localhost"),
        (0, "pool", "lockfence break pool -y >out && lockfence log --count 5"),
        (0, "pool", "lockfence log -n 0 --json"),
        (0, "", "lockfence log --reset"),
        (0, "no findings", "lockfence doctor"),
        (0, "findings", "lockfence doctor --json"),
    ]);
}

#[test]
fn command_lines_of_aafa747() {
    check(&[
        (0, "\n1 server, no findings\n", "lockfence doctor"),
        (0, concat!("program ", env!("CARGO_PKG_VERSION"), ", module "), "lockfence doctor | head -1"),
        (0, "build7", "lockfence ls --node \"$LOCKFENCE_NODES?ssl=false&tls=0&DB=0&family=0&protocol=3\""),
        (0, "build7", "lockfence ls --node \"${LOCKFENCE_NODES#redis://}?database=0&clientName=cron\""),
        (0, "ran", "lockfence run --node \"$LOCKFENCE_NODES?db=1\" -l lock -n -- echo ran"),
        (0, "ran", "lockfence run -l deploy --ttl 30S --grace 0.5 --max-hold 1.5h -- echo ran"),
        (0, "build7", "echo q | lockfence watch -c 2 -i 10ms | tail -1"),
        (0, "pool", "lockfence break pool -y >out && lockfence log 'p*' -c 1"),
        (0, "Exit codes of run:", "lockfence --help"),
    ]);
}

#[test]
fn command_lines_of_931e33a() {
    check(&[
        (0, "crash", "lockfence doctor | tail -1"),
        (0, "\"risk\"", "lockfence doctor --json"),
        (0, "\"notes\"", "lockfence doctor --json"),
        (0, "socket_timeout", "lockfence ls --node \"$LOCKFENCE_NODES?socket_timeout=5\""),
        (125, "rediss://", "lockfence ls --node \"$LOCKFENCE_NODES?ssl=true\""),
        (125, "db=", "lockfence ls --node \"$LOCKFENCE_NODES?DB=2\""),
        (0, "ran", "lockfence run -l deploy --ttl 3s --grace 5s -- echo ran"),
        (0, "EXAMPLES", "lockfence man run"),
    ]);
}

#[test]
fn command_lines_of_a58176a() {
    check(&[
        (0, "build7", "lockfence ls --node \"$LOCKFENCE_NODES?ssl_cert_reqs=none\""),
        (0, "build7", "lockfence ls --node \"$LOCKFENCE_NODES?ssl=false&ssl_cert_reqs=required\""),
        (
            0,
            "",
            "lockfence run --node \"$LOCKFENCE_NODES?socket_timeout=5\" -q -l a --grace 1m true 2>out && test ! -s out",
        ),
        (0, "--node", "lockfence ls redis://:secret@db"),
        (1, "\"…\"", "lockfence info --json redis://:secret@db"),
        (0, "ran", "lockfence run -l redis://:secret@db -- echo ran"),
        (0, "ran", "lockfence run --node \"$LOCKFENCE_NODES/1, $LOCKFENCE_NODES/2, not..yet\" -l a echo ran"),
        (125, "--wait", "lockfence run -l a --timeout 5 true"),
        (0, "ran", "lockfence run -l many --limit 1000000 echo ran"),
    ]);
}

#[test]
fn command_lines_of_339a251() {
    check(&[
        (0, "", "lockfence run -l a --ttl 30s --grace 1m true 2>out && test ! -s out"),
        (0, "--grace", "lockfence run --verbose -l a --ttl 30s --grace 1m true"),
        (0, "", "lockfence run -l redis://:secret@db true 2>out && test ! -s out"),
        (1, "\"backup@10.0.0.5:22\"", "lockfence info --json backup@10.0.0.5:22"),
        (125, "write ls", "lockfence list"),
        (125, "write break", "lockfence unlock lock"),
    ]);
}

#[test]
fn json_of_aafa747() {
    let server = server();
    let doctor = |code| end(lockfence([&server]).args(["doctor", "--json"])).code(code).json();
    let (address, version) = (format!("127.0.0.1:{}", server.port()), env!("CARGO_PKG_VERSION"));
    let report = doctor(0);
    assert_has(&report, &json!({ "version": version, "module_versions": [version], "servers": [address] }));
    assert_eq!([&report["findings"], &report["not_checked"]], [&json!([]); 2]);
    cmd!(server.connect(), "CONFIG", "SET", "maxmemory-policy", "allkeys-lru").ok();
    let finding = &doctor(1)["findings"][0];
    assert_has(finding, &json!({ "server": address, "check": "eviction" }));
    assert!(finding["message"].is_string() && finding["remedy"].is_string());
    take(&server, BUILD7);
    cmd!(server.connect(), "LOCK.BREAK", "lock").int();
    let entry = json!({
        "event": "broken", "count": 1, "first_ms": NUMBER, "last_ms": NUMBER, "db": 0, "lock": "lock", "token": NUMBER,
        "holder": "build7", "user": "default", "node": format!("{address}/0"),
    });
    assert_has(
        &end(lockfence([&server]).args(["log", "--json"])).code(0).json(),
        &json!({ "entries": [entry] }),
    );
}

#[test]
fn json_of_7f1f49c() {
    let (server, _waiter) = scene();
    let printed = |args: &str, code| end(lockfence([&server]).args(args.split(' '))).code(code).json();
    let token = info(&server, "lock").field("token").token();
    let lock = json!({
        "name": "lock", "state": "held", "mode": "exclusive", "limit": null, "owner": BUILD7,
        "holder": "build7", "token": token, "waiters": 1, "held_ms": NUMBER, "ttl_ms": NUMBER, "held_at": 1,
    });
    let node = format!("127.0.0.1:{}/0", server.port());
    let list = json!({ "at_ms": NUMBER, "locks": [lock, { "limit": 3 }], "nodes": [{ "node": node, "error": null }] });
    assert_has(&printed("ls --json", 0), &list);
    assert_has(&printed("watch --json -c 1", 0), &list);
    assert_has(
        &printed("watch pool --json -c 1", 0),
        &json!({ "locks": [{ "mode": "limit", "holders": 2 }] }),
    );
    let record = json!({
        "state": "held", "mode": "exclusive", "limit": null, "counter": token, "grants": 1, "holders": 1, "waiters": 1,
        "holder_list": [{ "owner": BUILD7, "token": token, "ttl_ms": NUMBER, "held_ms": NUMBER }],
        "waiter_list": [
            { "owner": BUILD8, "mode": "exclusive", "waited_ms": NUMBER, "left_ms": null, "client_id": NUMBER },
        ],
    });
    assert_has(&printed("info lock --json", 0), &lock);
    assert_has(
        &printed("info lock --json", 0),
        &json!({ "nodes": [{ "node": node, "error": null, "lock": record }] }),
    );
    let free =
        json!({ "state": "free", "mode": null, "owner": null, "token": null, "nodes": [{ "lock": null }] });
    assert_has(&printed("info other --json", 1), &free);
    for (code, ended) in [(0, 2), (1, 0)] {
        let nodes = json!([{ "node": node, "error": null, "ended": ended }]);
        assert_has(
            &printed("break pool -y --json", code),
            &json!({ "name": "pool", "ended": ended, "nodes": nodes }),
        );
    }
    cmd!(server.connect(), "LOCK.ACQUIRE", b"x\\\xff", BUILD7, 600_000).no_err();
    assert_has(&printed("watch x* --json -c 1", 0), &json!({ "locks": [{ "name": r"x\\\xff" }] }));
}

#[test]
fn json_of_7f1f49c_during_an_outage() {
    let servers = three();
    take(&servers[0], BUILD7);
    servers[1..].iter().for_each(Server::kill9);
    for (args, shape) in [
        ("ls --json", json!({ "locks": [{ "state": "unknown", "holder": "build7" }] })),
        ("watch --json --count 1", json!({ "locks": [{ "state": "unknown" }] })),
        ("info lock --json", json!({ "state": "unknown" })),
        ("break lock -y --json", json!({ "nodes": [{}, { "ended": null }] })),
    ] {
        let printed = end(lockfence(&servers).args(args.split(' '))).code(119).json();
        assert_has(&printed, &shape);
        assert!(printed["nodes"][1]["error"].is_string());
    }
}

#[test]
fn json_of_2c75dc3() {
    let (server, _waiter) = scene();
    let printed = |args: &str| end(lockfence([&server]).args(args.split(' '))).code(0).json();
    let lease = json!({
        "holder": "build7", "owner": BUILD7, "token": NUMBER, "held_ms": NUMBER, "ttl_ms": NUMBER, "servers": 1,
    });
    let lock =
        json!({ "name": "lock", "state": "held", "mode": "exclusive", "holders": [lease], "waiters": 1 });
    assert_has(&printed("info lock --json"), &lock);
    assert_has(
        &printed("ls --json"),
        &json!({ "locks": [lock, { "mode": "limit 3", "holders": [{}, {}] }] }),
    );
}
