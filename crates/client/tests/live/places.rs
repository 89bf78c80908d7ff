//! Waiting when hosts vanish, links fail, or leases stay behind.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use lockfence_client::{Error, Held, Lockfence, Options, Released};
use lockfence_quorum::KEEP_MS;
use lockfence_testkit::{Proxy, Server, ServerKind, cmd, server_tests, wait_until};
use tokio::task::JoinHandle;

use crate::{LONG, client, client_of, get, ms, run, three};

/// A lease that outlasts every test.
const FOREVER_MS: u64 = 3_600_000;

/// The owners that wait at `server`, in order, and for how many ms each has waited.
pub(crate) fn queue(server: &Server) -> Vec<(String, u64)> {
    let info = cmd!(server.connect(), "LOCK.INFO", "lock", "FULL");
    let waiters = if info.is_nil() { &[] } else { info.field("waiter-list").items() };
    waiters
        .iter()
        .map(|waiter| (waiter.field("owner").text(), waiter.field("waited-ms").int() as u64))
        .collect()
}

/// Starts a waiter, and returns when it is in the queue of one of `servers`.
fn queued(locks: Lockfence, servers: &[Server]) -> JoinHandle<Held> {
    let waiters = || servers.iter().map(|server| queue(server).len()).sum::<usize>();
    let before = waiters();
    let waiting = tokio::spawn(async move { get(&locks, Options::wait_forever()).await });
    wait_until("one more waiter", LONG, waiters, |now| *now > before);
    waiting
}

fn hold(servers: &[Server]) {
    for server in servers {
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", FOREVER_MS).token();
    }
}

fn release(servers: &[Server]) {
    for server in servers {
        assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", "lock", "other").int(), 1);
    }
}

/// A number from the line of `command` in `INFO commandstats`.
pub(crate) fn count(server: &Server, command: &str, field: &str) -> u64 {
    let stats = server.info("commandstats");
    let line = stats.get(&format!("cmdstat_{command}")).map_or("", String::as_str);
    let value = line.split(',').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('='));
    value.map_or(0, |value| value.parse().unwrap())
}

server_tests! {
    fn a_wait_that_times_out_leaves_no_place(kind: ServerKind) {
        let servers = [Server::start(kind)];
        hold(&servers);
        let locks = client(&servers);
        run(async {
            let result = locks.acquire("lock", Options::wait_up_to(ms(2_500))).await;
            assert!(matches!(result, Err(Error::TimedOut { by: Some(_), .. })), "{result:?}");
            assert!(locks.settled(LONG).await);
            assert_eq!(queue(&servers[0]), []);
        });
    }

    /// With one server down, each round awaits the queue server. Otherwise a newcomer that it answers late may overtake.
    #[ignore = "long: make test-all"]
    fn clients_take_strict_turns_on_a_quorum(kind: ServerKind) {
        const CLIENTS: usize = 8;
        const TURNS: usize = 5 * CLIENTS;
        let servers = [Server::start(kind), Server::start(kind)];
        let down = Proxy::to(&servers[0]);
        down.refuse();
        let urls = [servers[0].url(), servers[1].url(), down.url()];
        let order = Mutex::new(Vec::new());
        let goes_on = || order.lock().unwrap().len() < TURNS;
        let others_wait = || servers.iter().any(|server| queue(server).len() == CLIENTS - 1);
        let work = async |me: usize| {
            let locks = client_of(urls.iter().map(String::as_str)).build().unwrap();
            while goes_on() {
                let held = get(&locks, Options::wait_forever()).await;
                order.lock().unwrap().push(me);
                while goes_on() && !others_wait() {
                    tokio::time::sleep(ms(2)).await;
                }
                held.release().await;
            }
        };
        run(join_all((0..CLIENTS).map(work)));
        let order = order.into_inner().unwrap();
        let first_round = &order[..CLIENTS];
        assert!((0..CLIENTS).all(|client| first_round.contains(&client)), "{order:?}");
        assert_eq!(order[..TURNS], first_round.repeat(TURNS / CLIENTS));
    }

    /// Their shares depend on the machine. The simulation checks those.
    fn clients_that_each_miss_another_server_all_get_turns(kind: ServerKind) {
        let servers = three(kind);
        let silent = Proxy::to(&servers[0]);
        silent.black_hole();
        let turns = [0, 0, 0].map(AtomicU64::new);
        let all = || turns.iter().map(|turns| turns.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let work = async |me: usize| {
            let url = |node: usize| if node == me { silent.url() } else { servers[node].url() };
            let locks = client_of([0, 1, 2].map(url).iter().map(String::as_str)).build().unwrap();
            while all().iter().any(|turns| *turns < 5) {
                let held = get(&locks, Options::wait_forever()).await;
                turns[me].fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(ms(20)).await;
                held.release().await;
            }
        };
        run(async {
            let ended = tokio::time::timeout(LONG, join_all((0..3).map(work))).await;
            assert!(ended.is_ok(), "turns: {:?}", all());
        });
    }

    /// Each server has such a lease of another lock, whose queue it keeps.
    fn a_lease_on_the_queue_server_alone_does_not_block_a_waiter(kind: ServerKind) {
        let servers = three(kind);
        let names: Vec<String> = servers.iter().map(|server| format!("127.0.0.1:{}/0", server.port())).collect();
        let locks = client(&servers);
        let wait = async |node: usize| {
            let is_queued_there = |lock: &String| lockfence_quorum::order(lock.as_bytes(), &names)[0].0 == node;
            let lock = (0..1_000).map(|n| format!("lock:{n}")).find(is_queued_there).unwrap();
            cmd!(servers[node].connect(), "LOCK.ACQUIRE", &lock, "crashed", FOREVER_MS).token();
            let held = locks.acquire(lock, Options::wait_up_to(LONG)).await.unwrap();
            assert_eq!(held.release().await, Released::Ended);
        };
        run(join_all((0..3).map(wait)));
    }

    fn a_waiter_that_may_not_run_lock_info_asks_only_once(kind: ServerKind) {
        let servers = three(kind);
        hold(&servers);
        for server in &servers {
            cmd!(server.connect(), "ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@all", "-lock.info").ok();
        }
        let urls: Vec<String> = servers.iter().map(|server| server.url().replace("://", "://worker:secret@")).collect();
        run(async {
            let locks = client_of(urls.iter().map(String::as_str)).build().unwrap();
            let waiting = queued(locks, &servers);
            let longest = || servers.iter().flat_map(queue).map(|(_, waited_ms)| waited_ms).max();
            wait_until("several seconds", LONG, longest, |waited_ms| *waited_ms > Some(2_500));
            let rejected = servers.iter().map(|server| count(server, "lock.info", "rejected_calls"));
            assert_eq!(rejected.collect::<Vec<_>>(), [1, 1, 1]);
            release(&servers);
            waiting.await.unwrap().release().await;
        });
    }

    #[ignore = "long: make test-all"]
    fn a_waiter_that_vanishes_loses_its_place_and_one_that_stays_keeps_it(kind: ServerKind) {
        let servers = [Server::start(kind)];
        let proxy = Proxy::to(&servers[0]);
        hold(&servers);
        run(async {
            // It does not close its connections before its request has timed out.
            let patient = client_of([proxy.url().as_str()]).ttl(ms(FOREVER_MS)).node_timeout(2 * LONG);
            let vanishing = queued(patient.build().unwrap(), &servers);
            let staying = queued(client(&servers), &servers);
            let stays = queue(&servers[0]).pop().unwrap().0;
            proxy.black_hole();
            let is_alone = |queue: &Vec<(String, u64)>| matches!(queue[..], [(_, waited_ms)] if waited_ms > KEEP_MS + 1_000);
            assert_eq!(wait_until("one waiter", LONG, || queue(&servers[0]), is_alone)[0].0, stays);
            release(&servers);
            assert_eq!(staying.await.unwrap().release().await, Released::Ended);
            vanishing.abort();
        });
    }
}
