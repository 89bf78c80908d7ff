//! The blocking client.

use std::time::Instant;

use lockfence_client::{ConfigError, Error, Lost, Options, Released, blocking};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use crate::places::count;
use crate::{LONG, client_of, info, is_free, ms};

fn client(server: &Server) -> blocking::Lockfence {
    blocking::Lockfence::new(client_of([server.url().as_str()])).unwrap()
}

server_tests! {
    fn the_blocking_client_offers_what_the_async_one_does(kind: ServerKind) {
        let (server, data) = (Server::start(kind), Server::start(kind));
        let locks = client(&server);
        let held = locks.acquire("lock", Options::wait_up_to(LONG)).unwrap();
        assert!(held.is_held() && held.remaining() > ms(1) && held.loss().is_none());
        assert_eq!(held.wait_lost(ms(1)), None);
        assert_eq!(held.name(), b"lock");
        assert!(matches!(locks.try_acquire("lock"), Err(Error::Held { .. })));
        let token = held.token();
        let to_data = redis::Client::open(data.url()).unwrap();
        let (there, here) = (held.fence(&to_data).unwrap(), held.fence_here().unwrap());
        there.write("data", "there").unwrap();
        here.write("data", "here").unwrap();
        there.check().unwrap();
        assert_eq!(cmd!(data.connect(), "GET", "data").text(), "there");
        assert_eq!(held.release(), Released::Ended);

        let held = locks.try_acquire("lock").unwrap();
        assert!(held.token() > token);
        let second = std::thread::spawn({
            let locks = locks.clone();
            move || locks.acquire("lock", Options::wait_forever()).unwrap()
        });
        wait_until("a waiter", LONG, || info(&server, "waiters"), |seen| seen.contains('1'));
        let newer = held.token();
        drop(held);
        let second = second.join().unwrap();
        assert!(second.token() > newer);
        let newest = second.fence_at(&to_data, "fence:lock").unwrap();
        assert!(matches!(there.check(), Err(Error::Fenced(_))));
        assert!(matches!(here.write("data", "late"), Err(Error::Fenced(_))));
        assert_eq!(newest.call(redis::cmd("GET").arg("data")).unwrap(), redis::Value::BulkString(b"there".to_vec()));
        assert_eq!(cmd!(server.connect(), "LOCK.BREAK", "lock").int(), 1);
        assert!(matches!(second.lost(), Lost::Broken(_)));
        assert!(matches!(second.loss(), Some(Lost::Broken(_))));
        assert_eq!(second.release(), Released::NotHeld);
        assert!(locks.settled(LONG));
        assert!(is_free(&server));
    }

    fn blocking_with_lock_reports_a_loss_and_a_drop_releases(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client(&server);
        let token = locks.with_lock("lock", Options::try_once(), |held| held.token()).unwrap();
        assert!(is_free(&server));
        let held = locks.try_acquire("lock").unwrap();
        assert!(held.token() > token);
        let refused = locks.with_lock("lock", Options::try_once(), |_| panic!("not held"));
        assert!(matches!(refused, Err::<(), _>(Error::Held { .. })), "{refused:?}");
        assert_eq!(held.release(), Released::Ended);
        let unused = locks.acquire("lock", Options::try_once().hold_at_least(LONG)).unwrap();
        assert!(unused.release_now() == Released::Ended && is_free(&server));
        let limited = Options::wait_up_to(LONG).ttl(ms(1_000)).without_renewal();
        let lost = locks.with_lock("lock", limited, |held| {
            let began = Instant::now();
            while held.is_held() {
                assert!(began.elapsed() < LONG);
                std::thread::sleep(ms(1));
            }
        });
        assert!(matches!(lost, Err(Error::Lost(Lost::Expired))), "{lost:?}");
        let held = locks.try_acquire("lock").unwrap();
        drop(locks);
        assert!(held.is_held());
        drop(held);
        assert!(is_free(&server), "the last drop waits for the release");
    }
}

#[test]
fn a_configuration_without_nodes_is_refused() {
    let refused = blocking::Lockfence::new(client_of([]));
    assert!(matches!(refused, Err(Error::Config(ConfigError::NoNodes))));
}

#[test]
fn a_dropped_group_sends_all_its_releases_without_waiting_for_a_reply() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let patient = client_of([proxy.url().as_str()]).ttl(10 * LONG).node_timeout(2 * LONG);
    let locks = blocking::Lockfence::new(patient).unwrap();
    let group = locks.acquire_all((0..20).map(|n| format!("lock:{n}")), Options::try_once()).unwrap();
    proxy.hold(Direction::ToClient);
    drop(group);
    wait_until("all releases", LONG, || count(&server, "lock.release", "calls"), |calls| *calls >= 20);
    proxy.pass();
}
