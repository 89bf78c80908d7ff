//! The command lines, exit statuses and JSON that the docs of 2.0.0 show. They must keep working, so do not change them.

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
const TEXT: &str = "any text";

/// Asserts that `value` has all that `shape` has.
fn assert_has(value: &Value, shape: &Value) {
    let part =
        |part: Option<&Value>, shape| assert_has(part.unwrap_or_else(|| panic!("{shape} in {value}")), shape);
    match shape {
        Value::Object(fields) => fields.iter().for_each(|(name, shape)| part(value.get(name), shape)),
        Value::Array(items) if value.is_array() => {
            items.iter().enumerate().for_each(|(at, shape)| part(value.get(at), shape))
        }
        _ if shape == NUMBER => assert!(value.is_u64(), "{value}"),
        _ if shape == TEXT => assert!(value.is_string(), "{value}"),
        _ => assert_eq!(value, shape),
    }
}

#[test]
fn run() {
    check(&[
        (0, "deploy\n", "lockfence run --lock deploy --wait 5m -- printenv LOCKFENCE_LOCK LOCKFENCE_TOKEN"),
        (
            7,
            "",
            "lockfence run --lock a --ttl 30 --grace 500ms --max-hold 1.5h --wait 1h30m -- sh -c 'exit 7'",
        ),
        (0, "shared", "lockfence run --lock report --shared --verbose -- $0 info report"),
        (0, "limit 4", "lockfence run --lock builds --limit 4 -- $0 info builds"),
        (
            0,
            "ran",
            "lockfence run --lock nightly --wait 1m --ttl 6m --hold-at-least 5m --max-hold 1h --quiet -E 0 -- echo ran",
        ),
        (0, "finished:", "lockfence ls nightly"),
        (
            0,
            "second\nfirst\n",
            "lockfence run --lock second --lock first -- printenv LOCKFENCE_LOCK_1 LOCKFENCE_LOCK_2 LOCKFENCE_TOKEN_1 LOCKFENCE_TOKEN_2",
        ),
        (117, "", "lockfence run --lock first --lock lock --no-wait -- true"),
        (125, "--grace", "lockfence run --lock deploy --ttl 30s --grace 11s -- true"),
        (117, "", "lockfence run --lock nightly --no-wait -- true"),
        (0, "", "lockfence run --lock lock --wait 500ms --quiet -E 0 -- false 2>out && test ! -s out"),
        (118, "lost", "lockfence run --lock deploy -- $0 break deploy --yes"),
        (118, "--max-hold", "lockfence run --lock hung --max-hold 100ms -- sleep 600"),
        (119, "", "lockfence --node $PWD/missing.sock run --lock deploy --no-wait -- true"),
        (
            125,
            "appendonly",
            "lockfence run --lock a --ttl 6s --node-timeout 1500ms --min-replicas 1 --fsync -- true",
        ),
        (126, "", "lockfence run --lock deploy -- ./cert.pem"),
        (127, "", "lockfence run --lock deploy -- ./missing"),
        (143, "", "lockfence run --lock deploy -- sh -c 'kill $$'"),
    ]);
}

#[test]
fn other_subcommands() {
    check(&[
        (0, "build7", "lockfence ls 'l[ao]c?*'"),
        (0, "\nold ", "lockfence ls --all"),
        // upgrading.md lists the further columns of `watch`.
        (
            0,
            "LOCK STATE MODE HOLDER HELD LEFT WAITERS\nlock held exclusive build7",
            "lockfence watch --count 1 | tr -s ' ' | cut -d ' ' -f 1-7",
        ),
        (0, "build8", "lockfence info lock"),
        (1, "free", "lockfence info old"),
        (1, "", "lockfence break old --yes"),
        (125, "", "lockfence break 'p*' --yes"),
        (0, "broken", "lockfence break pool --yes >out && lockfence log 'p*'"),
        (0, "\n1 server, no findings\n", "lockfence doctor"),
        (0, "--lock", "lockfence help run"),
        (0, ".TH lockfence-run 1", "lockfence man run"),
        (0, "lockfence-ls.1", "lockfence man --dir man && ls man"),
        (0, "", "for s in bash zsh fish elvish powershell; do lockfence completions $s >out || exit; done"),
    ]);
}

#[test]
fn addresses() {
    check(&[
        (0, "build7", "REDIS_URL=$LOCKFENCE_NODES LOCKFENCE_NODES= REDISCLI_AUTH=unused lockfence ls"),
        (0, "build7", "lockfence --node ${LOCKFENCE_NODES#redis://} --node-timeout 5s ls"),
        (
            0,
            "build7",
            "lockfence --node \"valkey${LOCKFENCE_NODES#redis}?database=0&protocol=3&ssl=false\" ls",
        ),
        (0, "ran", "lockfence --node \"$LOCKFENCE_NODES?db=1\" run --lock lock --no-wait -- echo ran"),
        (0, "SERVERS", "n=$LOCKFENCE_NODES; lockfence --node $n --node $n/1 --node $n/2 ls"),
        (0, "SERVERS", "n=$LOCKFENCE_NODES; LOCKFENCE_NODES=\"$n,$n/1 ${n#redis://}/2\" lockfence ls"),
        (0, "socket_timeout", "lockfence --node \"$LOCKFENCE_NODES?socket_timeout=5\" ls"),
        (125, "", "lockfence --node 'redis+cluster://a, b, c' ls"),
        (125, "rediss://", "lockfence --node \"$LOCKFENCE_NODES?ssl=true\" ls"),
        (
            125,
            "rediss://",
            "lockfence ls --tls-ca cert.pem --tls-cert cert.pem --tls-key key.pem --tls-name localhost",
        ),
    ]);
}

#[test]
fn json_of_locks() {
    let (server, _waiter) = scene();
    let printed = |args: &str, code| end(lockfence([&server]).args(args.split(' '))).code(code).json();
    let token = info(&server, "lock").field("token").token();
    let node = format!("127.0.0.1:{}/0", server.port());
    let mut lock = json!({
        "name": "lock", "state": "held", "mode": "exclusive", "limit": null, "owner": BUILD7,
        "holder": "build7", "token": token, "waiters": 1, "held_ms": NUMBER, "ttl_ms": NUMBER, "held_at": 1,
    });
    let list = |locks| json!({ "at_ms": NUMBER, "locks": locks, "nodes": [{ "node": node, "error": null }] });
    let watched = list(json!([lock, { "mode": "limit", "limit": 3, "holders": 2 }]));
    assert_has(&printed("watch --json --count 1", 0), &watched);

    lock["holder_count"] = json!(1);
    lock["holders"] = json!([
        { "holder": "build7", "owner": BUILD7, "token": token, "held_ms": NUMBER, "ttl_ms": NUMBER, "servers": 1 },
    ]);
    assert_has(&printed("ls --json", 0), &list(json!([lock, { "mode": "limit 3", "limit": 3 }])));

    lock["waiter_list"] = json!([{
        "waiter": "build8", "owner": BUILD8, "mode": "exclusive", "waited_ms": NUMBER, "left_ms": null, "client_id": NUMBER,
    }]);
    let record = json!({
        "state": "held", "mode": "exclusive", "limit": null, "counter": token, "grants": 1, "holders": 1, "waiters": 1,
        "holder_list": [{ "owner": BUILD7, "token": token, "ttl_ms": NUMBER, "held_ms": NUMBER }],
        "waiter_list": [{ "owner": BUILD8, "mode": "exclusive", "waited_ms": NUMBER, "client_id": NUMBER }],
    });
    lock["nodes"] = json!([{ "node": node, "error": null, "lock": record }]);
    assert_has(&printed("info lock --json", 0), &lock);
    assert_has(&printed("info other --json", 1), &json!({ "state": "free", "holder": null, "token": null }));

    let broken =
        json!({ "name": "pool", "ended": 2, "nodes": [{ "node": node, "error": null, "ended": 2 }] });
    assert_has(&printed("break pool --yes --json", 0), &broken);
    let entry = json!({
        "node": node, "event": "broken", "count": 1, "first_ms": NUMBER, "last_ms": NUMBER, "db": 0, "lock": "pool",
        "token": NUMBER, "holder": TEXT, "client": TEXT, "user": "default",
    });
    assert_has(&printed("log --json", 0), &json!({ "nodes": [{ "node": node }], "entries": [entry] }));

    cmd!(server.connect(), "LOCK.ACQUIRE", b"x\\\xff", BUILD7, 600_000).no_err();
    assert_has(&printed("watch x* --json --count 1", 0), &json!({ "locks": [{ "name": r"x\\\xff" }] }));
}

#[test]
fn json_of_doctor() {
    let server = server();
    cmd!(server.connect(), "CONFIG", "SET", "maxmemory-policy", "allkeys-lru").ok();
    let (address, version) = (format!("127.0.0.1:{}", server.port()), env!("CARGO_PKG_VERSION"));
    let report = json!({
        "version": version, "module_versions": [version], "servers": [address], "risk": TEXT, "notes": [], "not_checked": [],
        "findings": [{ "server": address, "check": "eviction", "message": TEXT, "remedy": TEXT }],
    });
    assert_has(&end(lockfence([&server]).args(["doctor", "--json"])).code(1).json(), &report);
}

#[test]
fn json_during_an_outage() {
    let servers = three();
    take(&servers[0], BUILD7);
    let printed = |args: &str, code| end(lockfence(&servers).args(args.split(' '))).code(code).json();
    assert_has(&printed("ls --json", 0), &json!({ "locks": [{ "state": "partly" }] }));
    servers[1..].iter().for_each(Server::kill9);
    for (args, shape) in [
        ("ls --json", json!({ "locks": [{ "state": "unknown", "holder": "build7" }] })),
        ("watch --json --count 1", json!({ "locks": [{ "state": "unknown" }] })),
        ("info lock --json", json!({ "state": "unknown" })),
        ("break lock --yes --json", json!({ "nodes": [{}, { "ended": null }] })),
    ] {
        let printed = printed(args, 119);
        assert_has(&printed, &shape);
        assert_has(&printed, &json!({ "nodes": [{ "error": null }, { "error": TEXT }] }));
    }
}
