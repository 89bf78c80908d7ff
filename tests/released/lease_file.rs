//! Starts a server beside the lease file that a release left when it was killed. `scripts/fixtures` took the locks.

use std::fs;

use lockfence_testkit::{
    Conn, Server, ServerBuilder, ServerKind, cmd, previous_release, server_tests, wait_until,
};

use crate::fixtures::{TOLERANCE_MS, YEAR_SECONDS, clock_after, unpack};
use crate::{LONG_MS, PATIENCE};

const DATABASES: [u32; 2] = [0, 3];
const DAY_MS: i64 = 86_400_000;
/// The lease file was written a few seconds after the other fixtures.
const AFTER_CRASH_S: i64 = 60;
/// A file from another boot stops grants until the host has been up for this long.
const YOUNG_HOST_S: u64 = 90;

struct Held {
    lock: String,
    mode: &'static str,
    limit: Option<i64>,
    owners: &'static [&'static str],
    ttl_ms: i64,
}

/// The locks that were held in this database.
fn held_in(db: u32) -> Vec<Held> {
    let exclusive = |lock: &str| Held {
        lock: lock.to_owned(),
        mode: "exclusive",
        limit: Some(1),
        owners: &["alice"],
        ttl_ms: DAY_MS,
    };
    let mut held = vec![
        exclusive(&format!("only-in:{db}")),
        exclusive("é\0\r\n"),
        exclusive("stand-in"),
        Held { ttl_ms: 2 * DAY_MS, ..exclusive("extended") },
        Held { owners: &["bob"], ..exclusive("resumed") },
        Held { mode: "shared", limit: None, owners: &["alice", "bob"], ..exclusive("shared") },
        Held { mode: "limit", limit: Some(3), owners: &["alice", "bob"], ..exclusive("limit") },
    ];
    held.extend([16, 17, 976, 977, 5000].map(|length| exclusive(&"n".repeat(length))));
    held.extend((0..600).map(|number| exclusive(&format!("numbered:{number}"))));
    held
}

/// One release for each version of the file.
fn releases() -> [&'static str; 1] {
    [previous_release()]
}

server_tests! {
    fn it_opens_whole_without_data(kind: ServerKind) {
        for release in releases() {
            let clock = clock_after(release, AFTER_CRASH_S);
            assert_has_every_lease(&start(release, Server::builder(kind).wall_clock(&clock)));
        }
    }

    /// The snapshot still has the holder of `broken`, and a shorter lease on `extended`.
    fn it_opens_whole_beside_an_older_snapshot(kind: ServerKind) {
        for release in releases() {
            let clock = clock_after(release, AFTER_CRASH_S);
            let builder = Server::builder(kind).wall_clock(&clock);
            let server = start(release, builder.file("dump.rdb", unpack(release, "before-crash.rdb")));
            assert_eq!(cmd!(server.connect(), "LOCK.INFO", "extended").field("owner").text(), "alice");
            assert_has_every_lease(&server);
        }
    }

    fn its_leases_survive_another_crash(kind: ServerKind) {
        for release in releases() {
            let clock = clock_after(release, AFTER_CRASH_S);
            let server = start(release, Server::builder(kind).wall_clock(&clock));
            server.kill9();
            server.restart();
            assert_has_every_lease(&server);
        }
    }

    fn its_leases_have_ended_a_year_later(kind: ServerKind) {
        for release in releases() {
            let clock = clock_after(release, YEAR_SECONDS);
            let server = start(release, Server::builder(kind).wall_clock(&clock));
            let mut conn = server.connect();
            for held in held_in(0) {
                cmd!(conn, "LOCK.ACQUIRE", held.lock, "next", LONG_MS).token();
            }
        }
    }
}

/// Returns a server that grants locks. Only a young host may delay that, and not a file that seems damaged or too new.
fn start(release: &str, builder: ServerBuilder) -> Server {
    let uptime = fs::read_to_string("/proc/uptime").unwrap();
    let uptime_s: u64 = uptime.split('.').next().unwrap().parse().unwrap();
    let server =
        builder.file("port-{port}.lockfence-leases", unpack(release, "crashed.lockfence-leases")).start();
    let quarantine_ms = || server.info("lockfence")["lockfence_quarantine_left_ms"].parse::<u64>().unwrap();
    assert!(quarantine_ms() <= YOUNG_HOST_S.saturating_sub(uptime_s) * 1000, "{}", server.log());
    wait_until("the end of the quarantine", PATIENCE, quarantine_ms, |ms| *ms == 0);
    server
}

fn assert_has_every_lease(server: &Server) {
    let mut conn = server.connect();
    for db in DATABASES {
        cmd!(conn, "SELECT", db).ok();
        for held in held_in(db) {
            assert_held_until_its_owners_release(&mut conn, &held);
        }
        let of_other_database = DATABASES.iter().find(|other| **other != db).unwrap();
        for free in ["broken", "released", &format!("only-in:{of_other_database}")] {
            cmd!(conn, "LOCK.ACQUIRE", free, "next", LONG_MS).token();
        }
    }
}

fn assert_held_until_its_owners_release(conn: &mut Conn, held: &Held) {
    let lock = &held.lock;
    assert!(cmd!(conn, "LOCK.ACQUIRE", lock, "next", LONG_MS).is_nil(), "{lock} has a second holder");
    let info = cmd!(conn, "LOCK.INFO", lock);
    let limit = Some(info.field("limit")).filter(|limit| !limit.is_nil()).map(|limit| limit.int());
    assert_eq!((info.field("mode").text().as_str(), limit), (held.mode, held.limit), "{lock}");
    assert!(info.field("ttl-ms").int().abs_diff(held.ttl_ms) < TOLERANCE_MS, "{lock}: {info:?}");
    for owner in held.owners {
        assert!(cmd!(conn, "LOCK.ACQUIRE", lock, "next", LONG_MS).is_nil(), "{owner} has lost {lock}");
        cmd!(conn, "LOCK.RELEASE", lock, owner).no_err();
    }
    cmd!(conn, "LOCK.ACQUIRE", lock, "next", LONG_MS).token();
}
