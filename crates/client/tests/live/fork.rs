//! A forked child shares its parent's sockets, and none of its threads.

use std::env;
use std::panic::{self, AssertUnwindSafe};
use std::process::Command;

use lockfence_client::{Error, Lockfence, Lost, Options, Released};
use lockfence_testkit::{Server, ServerKind, cmd};

use crate::{LONG, client_of, ms, renewed, run_in_order};

async fn count(locks: &Lockfence, times: u32) {
    for _ in 0..times {
        let held = locks.acquire("counter", Options::wait_up_to(LONG)).await.unwrap();
        let fenced = held.fence_here().unwrap();
        let count: Option<u32> = fenced.read("count").await.unwrap();
        fenced.write("count", count.unwrap_or(0) + 1).await.unwrap();
        assert_eq!(held.release().await, Released::Ended);
    }
}

#[test]
fn a_forked_child_gets_its_own_thread_and_connections_and_leaves_its_parents_lock_alone() {
    let Ok(url) = env::var("FORK_URL") else {
        // The threads of other tests could hold a mutex during the fork.
        let server = Server::start(ServerKind::System);
        let mut test = Command::new(env::current_exe().unwrap());
        let output = test.arg("a_forked_child_gets").env("FORK_URL", server.url()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
        return assert_eq!(cmd!(server.connect(), "GET", "count").text(), "201");
    };
    let locks = client_of([url.as_str()]).build().unwrap();
    let parents = run_in_order(async {
        count(&locks, 1).await;
        let held = locks.try_acquire("parent").await.unwrap();
        // The library's thread has nothing to do from now until the first check of the lock.
        tokio::time::sleep(ms(200)).await;
        held
    });
    // SAFETY: the child has one thread, and ends with `_exit`.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let work = async {
            assert_eq!(parents.lost().await, Lost::Released);
            drop(parents);
            count(&locks, 100).await;
            assert!(matches!(locks.try_acquire("parent").await, Err(Error::Held { .. })));
            renewed(&locks.try_acquire("child").await.unwrap(), 1).await;
        };
        let result = panic::catch_unwind(AssertUnwindSafe(|| run_in_order(work)));
        drop(locks);
        // SAFETY: this only ends the process.
        unsafe { libc::_exit(result.is_err().into()) };
    }
    run_in_order(count(&locks, 100));
    let mut status = -1;
    // SAFETY: `status` outlives the call.
    assert_eq!((unsafe { libc::waitpid(child, &raw mut status, 0) }, status), (child, 0));
    assert_eq!(run_in_order(parents.release()), Released::Ended);
}
