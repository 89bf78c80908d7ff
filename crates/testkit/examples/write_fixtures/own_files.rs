//! The two files that the module keeps beside the server's data, as a crash leaves them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use lockfence_testkit::{Conn, Sentinel, Server, ServerKind, args, cmd, wait_until};

use crate::{DATABASES, DAY_MS, PATIENCE, take};

/// The lengths on both sides of the limits for an entry of one cell, and for a name that is stored at all.
const NAME_LENGTHS: [usize; 5] = [16, 17, 976, 977, 5000];
/// With two databases, this many make the file grow.
const NUMBERED_LOCKS: u32 = 600;

fn file_of(server: &Server, suffix: &str) -> PathBuf {
    server.dir().join(format!("port-{}.{suffix}", server.port()))
}

fn in_each_database(server: &Server, work: impl Fn(&mut Conn, u32)) {
    let mut conn = server.connect();
    for db in DATABASES {
        cmd!(conn, "SELECT", db).ok();
        work(&mut conn, db);
    }
}

/// Every kind of entry, and an older snapshot. `tests/released/lease_file.rs` knows these locks.
pub(crate) fn write_lease_file(module: &str, folder: &Path) -> io::Result<()> {
    let server =
        Server::builder(ServerKind::System).module(module).arg("lockfence.lease-file", "yes").start();
    in_each_database(&server, |conn, _| {
        take(conn, "broken", "alice", &[]);
        take(conn, "extended", "alice", &[]);
    });
    cmd!(server.connect(), "SAVE").ok();
    fs::copy(server.dir().join("dump.rdb"), folder.join("before-crash.rdb"))?;

    in_each_database(&server, |conn, _| _ = take(conn, "stand-in", "alice", &[]));
    server.kill9();
    server.restart();
    in_each_database(&server, |conn, db| {
        // A request for the lock stores its stand-in.
        cmd!(conn, "LOCK.ACQUIRE", "stand-in", "bob", DAY_MS).nil();
        change_leases(conn);
        hold_locks(conn, db);
    });
    server.kill9();
    fs::copy(file_of(&server, "lockfence-leases"), folder.join("crashed.lockfence-leases")).map(drop)
}

fn change_leases(conn: &mut Conn) {
    assert_eq!(cmd!(conn, "LOCK.BREAK", "broken").int(), 1);
    assert_eq!(cmd!(conn, "LOCK.EXTEND", "extended", "alice", 2 * DAY_MS).int(), 1);
    take(conn, "resumed", "alice", &[]);
    assert_eq!(cmd!(conn, "LOCK.EXTEND", "resumed", "alice", DAY_MS, "OWNER", "bob").int(), 1);
}

fn hold_locks(conn: &mut Conn, db: u32) {
    take(conn, &format!("only-in:{db}"), "alice", &[]);
    take(conn, "é\0\r\n", "alice", &[]);
    for owner in ["alice", "bob"] {
        take(conn, "shared", owner, &args!["SHARED"]);
        take(conn, "limit", owner, &args!["LIMIT", 3]);
    }
    for length in NAME_LENGTHS {
        take(conn, &"n".repeat(length), "alice", &[]);
    }
    for number in 0..NUMBERED_LOCKS {
        take(conn, &format!("numbered:{number}"), "alice", &[]);
    }
    take(conn, "released", "alice", &[]);
    assert_eq!(cmd!(conn, "LOCK.RELEASE", "released", "alice").int(), 1);
}

/// Two sentinels and one replica, because a file that cannot be read stands for three and two.
pub(crate) fn write_sentinels_file(module: &str, folder: &Path) -> io::Result<()> {
    let [primary, replica] = [(); 2].map(|()| Server::builder(ServerKind::System).module(module).start());
    replica.replicate_from(&primary);
    replica.wait_in_sync(&primary);
    let _sentinels = [(); 2].map(|()| Sentinel::of(&primary).quorum(2).down_after_ms(DAY_MS).start());
    let read = || fs::read_to_string(file_of(&primary, "lockfence-sentinels")).unwrap_or_default();
    let is_complete = |text: &String| text.contains("\nsentinels 2\n") && text.contains("\nreplicas 1\n");
    fs::write(folder.join("primary.lockfence-sentinels"), wait_until("the file", PATIENCE, read, is_complete))
}
