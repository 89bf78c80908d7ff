//! A start keeps the last process's leases, even if that process is still there or this one is killed too.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::thread;

use crate::common::{SOON, crash, hold};
use crate::lease_file::path;
use crate::recovery::{assert_stand_in, stock, wait_recorded};
use lockfence_testkit::{Conn, Server, ServerKind, server_tests, wait_until};

/// Locks the file as a server does. Closing any descriptor of it in this process ends the lock.
#[allow(unsafe_code, reason = "std has only flock")]
fn lock_file(server: &Server) -> File {
    let file = File::options().write(true).open(path(server)).unwrap();
    // SAFETY: the descriptor is open.
    assert_eq!(unsafe { libc::lockf(file.as_raw_fd(), libc::F_TLOCK, 0) }, 0);
    file
}

server_tests! {
    /// The old process has closed its port, but has the file until the new one has bound that port.
    fn a_start_beside_a_dying_server_keeps_its_leases(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "lock", "ann");
        server.kill9();
        let dying = lock_file(&server);
        thread::scope(|scope| {
            scope.spawn(|| server.restart());
            wait_until("the port", SOON, || Conn::open(server.port()).is_ok(), |is_open| *is_open);
            drop(dying);
        });
        assert_stand_in(&mut server.connect(), "lock");
    }

    fn the_file_of_a_running_server_is_left_alone_until_that_server_ends(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "theirs", "ann");
        server.kill9();
        let other = lock_file(&server);
        server.restart();
        hold(&mut server.connect(), "theirs", "bob");
        hold(&mut server.connect(), "ours", "bob");
        let warning = "cannot write the lease file in the server's \"dir\" (another server is using it)";
        wait_until("the warning", SOON, || server.log(), |log| log.contains(warning));
        assert!(server.log().contains("so its leases are ignored"));
        assert_eq!(other.metadata().unwrap().nlink(), 1);
        drop(other);
        wait_recorded(&server, "ours");
        assert_stand_in(&mut crash(&server), "ours");
    }

    /// Whenever a start is killed, the next one therefore finds a whole file.
    fn a_start_replaces_the_file_and_never_changes_it(kind: ServerKind) {
        let server = stock(kind);
        hold(&mut server.connect(), "lock", "ann");
        server.kill9();
        let (kept, draft) = (server.dir().join("kept"), path(&server).with_extension("lockfence-leases.new"));
        fs::hard_link(path(&server), &kept).unwrap();
        let before = fs::read(&kept).unwrap();
        fs::write(&draft, &before[..100]).unwrap();
        server.restart();
        assert_stand_in(&mut server.connect(), "lock");
        assert!(fs::read(&kept).unwrap() == before && !draft.exists());
        assert_stand_in(&mut crash(&server), "lock");
    }
}
