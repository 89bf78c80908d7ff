//! `write_fixtures <module> <folder>`: lets a released module store one history in every form. `scripts/fixtures` runs
//! this, and `tests/released` reads the files.
#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "a tool for tests")]

mod own_files;

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use lockfence_testkit::{Conn, Server, ServerKind, args, cmd, encode, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;
const DATABASES: [u32; 2] = [0, 3];
/// One more than the lowest limit that a release had.
const CROWD: u32 = 4097;

fn main() -> io::Result<()> {
    let [_, module, folder] = &env::args().collect::<Vec<_>>()[..] else {
        return Err(io::Error::other("usage: write_fixtures <module> <folder>"));
    };
    let folder = Path::new(folder);
    assert!(!ServerKind::System.redis_at_least(7, 2), "only the files of Redis 7.0 open on every server");
    let builder = Server::builder(ServerKind::System).module(module).arg("lockfence.idle-ttl-ms", DAY_MS);
    let server = builder.arg("appendonly", "yes").arg("aof-use-rdb-preamble", "no").start();
    let mut replica = TcpStream::connect(("127.0.0.1", server.port()))?;
    replica.write_all(&encode(&["SYNC"]))?;
    wait_until("the replica", PATIENCE, || server.log(), |log| log.contains("Synchronization with replica"));

    let mut conn = server.connect();
    for db in DATABASES {
        cmd!(conn, "SELECT", db).ok();
        hold_locks(&mut conn);
        end_leases(&mut conn);
    }
    fill_a_large_lock(&mut conn);
    let highest = take(&mut conn, "deleted", "alice", &[]);
    cmd!(conn, "DEL", "deleted").int();

    let (state, dumps) = describe(&mut conn);
    fs::write(folder.join("state.resp"), state)?;
    fs::write(folder.join("restore.resp"), dumps)?;
    fs::write(folder.join("time"), format!("{}\n", cmd!(conn, "TIME").items()[0].text()))?;
    fs::write(folder.join("highest-token"), format!("{highest}\n"))?;

    let keep = |from: &str, to: &str| fs::copy(server.dir().join(from), folder.join(to));
    keep("appendonlydir/appendonly.aof.1.incr.aof", "appended.aof")?;
    cmd!(conn, "BGREWRITEAOF").no_err();
    wait_until(
        "the rewrite",
        PATIENCE,
        || server.info("persistence"),
        |info| info["aof_rewrite_in_progress"] == "0",
    );
    keep("appendonlydir/appendonly.aof.2.base.aof", "rewritten.aof")?;
    cmd!(conn, "SAVE").ok();
    keep("dump.rdb", "dump.rdb")?;

    // The replica knows by this key that it has read everything.
    cmd!(conn, "SELECT", 15).ok();
    cmd!(conn, "SET", "end", "").ok();
    server.config_set("shutdown-timeout", "0");
    server.shutdown_clean();
    let mut stream = Vec::new();
    replica.read_to_end(&mut stream)?;
    fs::write(folder.join("replication.resp"), stream)?;
    write_aux_data(module, folder)?;
    own_files::write_lease_file(module, folder)?;
    own_files::write_sentinels_file(module, folder)
}

/// An RDB file without keys: only its AUX data has the highest token. On Redis 7.0 the module writes no such data.
fn write_aux_data(module: &str, folder: &Path) -> io::Result<()> {
    let server = Server::builder(ServerKind::Redis72).module(module).start();
    let mut conn = server.connect();
    take(&mut conn, "deleted", "alice", &[]);
    cmd!(conn, "DEL", "deleted").int();
    server.shutdown_saving();
    fs::copy(server.dir().join("dump.rdb"), folder.join("no-keys.rdb")).map(drop)
}

fn take(conn: &mut Conn, lock: &str, owner: &str, mode: &[Vec<u8>]) -> u64 {
    conn.cmd([&args!["LOCK.ACQUIRE", lock, owner, DAY_MS], mode].concat()).token()
}

/// Every mode with every form of an owner's name, renewals, a change of owner, fences, and fenced data.
fn hold_locks(conn: &mut Conn) {
    let longest = "w".repeat(512);
    let owners = [
        "alice",
        "0123456789abcdef01",
        "0123456789abcdef0123456789abcdef",
        "123e4567-e89b-12d3-a456-426614174000",
        "é\0\r\n",
        &longest,
    ];
    for (index, owner) in owners.into_iter().enumerate() {
        take(conn, &format!("exclusive:{index}"), owner, &[]);
        take(conn, "shared", owner, &args!["SHARED"]);
        take(conn, "limit", owner, &args!["LIMIT", 200 + index]);
    }
    let token = take(conn, "extended", "alice", &[]) + 1000;
    cmd!(conn, "LOCK.EXTEND", "extended", "alice", 2 * DAY_MS, "MINTOKEN", token).no_err();
    cmd!(conn, "LOCK.EXTEND", "shared", "alice", DAY_MS / 2).no_err();
    cmd!(conn, "FENCE.WRITE", "extended", token, "balance", 250).ok();
    cmd!(conn, "FENCE.ADVANCE", "fence", 41).no_err();
    cmd!(conn, "FENCE.CALL", "fence", 42, "INCR", "balance").no_err();
    cmd!(conn, "FENCE.ADVANCE", "expiring-fence", 42, "PX", DAY_MS).no_err();

    take(conn, "resumed", "alice", &[]);
    assert_eq!(cmd!(conn, "LOCK.EXTEND", "resumed", "alice", DAY_MS, "OWNER", "bob").int(), 1);

    take(conn, "restored", "alice", &[]);
    let dump = cmd!(conn, "DUMP", "restored");
    cmd!(conn, "RESTORE", "restored", 0, dump.bytes(), "REPLACE").ok();
}

/// Every way in which a lease ends.
fn end_leases(conn: &mut Conn) {
    take(conn, "released", "alice", &[]);
    cmd!(conn, "LOCK.RELEASE", "released", "alice").no_err();
    take(conn, "broken", "alice", &[]);
    cmd!(conn, "LOCK.BREAK", "broken").no_err();
    let first = take(conn, "half-broken", "alice", &args!["SHARED"]);
    take(conn, "half-broken", "bob", &args!["SHARED"]);
    cmd!(conn, "LOCK.BREAK", "half-broken", "MAXTOKEN", first).no_err();
    cmd!(conn, "LOCK.ACQUIRE", "expired", "alice", 100).token();
    cmd!(conn, "LOCK.ACQUIRE", "handed-over", "alice", 100).token();
    take(conn, "handed-over", "bob", &args!["WAIT", 0]);
}

fn fill_a_large_lock(conn: &mut Conn) {
    let mode = args!["LIMIT", 10_000];
    let first = conn.cmd([args!["LOCK.ACQUIRE", "crowd", 0, DAY_MS], mode.clone()].concat());
    if first.is_err() {
        return println!("this release writes no large lock: {first:?}");
    }
    for owner in 1..CROWD {
        take(conn, "crowd", &owner.to_string(), &mode);
    }
}

/// Queries about every key, each followed by the release's own reply; and commands that restore every key.
fn describe(conn: &mut Conn) -> (Vec<u8>, Vec<u8>) {
    let (mut queries, mut dumps) = (Vec::new(), Vec::new());
    for db in DATABASES {
        cmd!(conn, "SELECT", db).ok();
        queries.extend([args!["SELECT", db], args!["DBSIZE"]]);
        dumps.extend(encode(&args!["SELECT", db]));
        for key in cmd!(conn, "KEYS", "*").items().iter().map(|key| key.text()) {
            queries.push(args!["PEXPIRETIME", key]);
            match cmd!(conn, "TYPE", key).text().as_str() {
                "lockfence" => queries.push(args!["LOCK.INFO", key, "FULL", "COUNT", 0]),
                "fencemark" => queries.extend([41, 42].map(|token| args!["FENCE.CHECK", key, token])),
                _ => queries.push(args!["GET", key]),
            }
            let (expiry, dump) = (cmd!(conn, "PEXPIRETIME", key).int().max(0), cmd!(conn, "DUMP", key));
            dumps.extend(encode(&args!["RESTORE", key, expiry, dump.bytes(), "ABSTTL"]));
        }
    }
    cmd!(conn, "HELLO", 3).no_err();
    let mut state = Vec::new();
    for query in queries {
        state.extend(encode(&query));
        conn.cmd(query);
        state.extend(conn.last_raw());
    }
    (state, dumps)
}
