//! What the client tells the server for its statistics: the time in the local queue, and that a job has finished.

use futures_util::future::join_all;
use lockfence_client::{Lockfence, Options, Released};
use lockfence_testkit::{Server, ServerKind, cmd, server_tests};

use crate::relay::{Fault, relayed};
use crate::{LONG, client, client_of, get, ms, places, run, run_in_order, three, until};

const CALLERS: u64 = 5;
const HELD_MS: u64 = 300;

/// Lets several callers wait behind another client, of whom the servers see only the first.
async fn wait_in_line(locks: &Lockfence, servers: &[Server]) {
    let for_all = |words: &dyn Fn(&Server)| servers.iter().for_each(words);
    for_all(&|server| _ = cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", 600_000).token());
    let callers = (0..CALLERS).map(|_| async { get(locks, Options::wait_forever()).await.release().await });
    let other = async {
        until(|| servers.iter().any(|server| !places::queue(server).is_empty())).await;
        tokio::time::sleep(ms(HELD_MS)).await;
        for_all(&|server| assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", "lock", "other").int(), 1));
    };
    let (released, ()) = tokio::join!(join_all(callers), other);
    assert!(released.iter().all(|released| *released == Released::Ended), "{released:?}");
}

server_tests! {
    fn the_histogram_has_the_time_in_the_local_queue(kind: ServerKind) {
        for nodes in [1, 3] {
            let servers = &three(kind)[..nodes];
            let began = std::time::Instant::now();
            run_in_order(wait_in_line(&client(servers), servers));
            let waited_ms = |server: &Server| server.info("lockfence")["lockfence_wait_ms_sum"].parse::<u64>().unwrap();
            let most = servers.iter().map(waited_ms).max().unwrap();
            assert!(most >= CALLERS * (HELD_MS - 1), "{most} ms on {nodes}");
            assert!(u128::from(most) <= u128::from(CALLERS) * began.elapsed().as_millis(), "{most} ms on {nodes}");
        }
    }

    fn a_minimum_hold_is_marked_as_finished(kind: ServerKind) {
        let (servers, longest) = (three(kind), "n".repeat(479));
        for (nodes, name) in [(1, "job"), (3, "job"), (1, longest.as_str())] {
            let urls = Vec::from_iter(servers[..nodes].iter().map(Server::url));
            let locks = client_of(urls.iter().map(String::as_str)).name(name).build().unwrap();
            let lock = format!("{nodes} {name}");
            run(async {
                let held = locks.acquire(&lock, Options::try_once().hold_at_least(10 * LONG)).await.unwrap();
                assert_eq!(held.release().await, Released::Ended);
                let holder = locks.info(&lock).await.unwrap().unwrap().holder;
                assert!(holder.bytes().starts_with(format!("finished:{}", &name[..3]).as_bytes()), "{holder:?}");
            });
        }
    }
}

#[test]
fn a_module_that_refuses_waited_is_asked_without_it() {
    let (servers, relays, locks) = relayed(1);
    relays[0].fail("WAITED", usize::MAX, Fault::Rejects("ERR WAITED needs SHARED"));
    run_in_order(wait_in_line(&locks, &servers));
    assert_eq!(relays[0].requests("WAITED").len(), 1);
}
