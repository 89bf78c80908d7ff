//! What an error tells a program, and typed reads.

use lockfence_client::admin::Health;
use lockfence_client::{CauseKind, DataServer, Error, Lockfence, Options, blocking};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests};

use crate::{LONG, client_of, get, ms, patient_client, run};

fn kind_of(error: &Error) -> CauseKind {
    match error {
        Error::Refused(cause) | Error::Indeterminate(cause) => cause.kind(),
        Error::NoQuorum(nodes) | Error::RefusedByNodes(nodes) => nodes[0].kind(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_cause_works_like_its_message() {
    let error = Error::Refused("no way".into());
    assert!(!error.is_retryable());
    assert_eq!(format!("{error:?}"), r#"Refused("no way")"#);
    let Error::Refused(cause) = error else { unreachable!() };
    assert_eq!((&*cause, cause.to_string().as_str(), cause.kind()), ("no way", "no way", CauseKind::Other));
    assert_eq!(String::from(cause), "no way");
}

server_tests! {
    fn a_busy_error_names_its_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = patient_client(&server.url());
        run(async {
            for (lock, shown) in [("café\n".as_bytes(), r#"the lock "café\n" "#), (b"\xff", r#"the lock "\xff" "#)] {
                let _held = locks.try_acquire(lock).await.unwrap();
                for options in [Options::try_once(), Options::wait_up_to(ms(20))] {
                    let error = locks.acquire_all([b"free", lock], options).await.unwrap_err();
                    assert!(error.is_busy() && error.is_retryable(), "{error:?}");
                    assert!(error.to_string().starts_with(shown), "{error}");
                    assert!(matches!(error, Error::Held { name, .. } | Error::TimedOut { name, .. } if name == lock));
                }
            }
        });
    }

    fn a_refusal_is_retryable_only_if_the_server_is_at_fault(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = patient_client(&server.url());
        cmd!(server.connect(), "XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM").ok();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_here().unwrap();
            let wrong_name = locks.try_acquire("stream").await.unwrap_err();
            let wrong_type = fenced.read::<String>("stream").await.unwrap_err();
            let wrong_command = fenced.call(redis::cmd("XGROUP").arg(("CREATE", "stream", "group", "$"))).await.unwrap_err();
            cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", 1).ok();
            let paused = fenced.write("key", 1).await.unwrap_err();
            let gone = Server::start(kind);
            let url = gone.url().to_string();
            drop(gone);
            let data_down = held.fence(DataServer::from(&redis::Client::open(url.as_str()).unwrap())).await.unwrap_err();
            let locks_down = patient_client(&url).try_acquire("lock").await.unwrap_err();
            for (error, kind, is_retryable) in [
                (wrong_name, CauseKind::WrongType, false),
                (wrong_type, CauseKind::WrongType, false),
                (wrong_command, CauseKind::Rejected, false),
                (paused, CauseKind::Paused, true),
                (data_down, CauseKind::ConnectionRefused, true),
                (locks_down, CauseKind::ConnectionRefused, true),
            ] {
                assert_eq!((kind_of(&error), error.is_retryable(), error.is_busy()), (kind, is_retryable, false), "{error}");
            }
        });
    }

    fn without_a_reply_an_acquire_is_retryable_but_a_write_is_not(kind: ServerKind) {
        let server = Server::start(kind);
        let proxy = Proxy::to(&server);
        let locks = client_of([&*proxy.url()]).ttl(LONG).fence_timeout(ms(2_000)).build().unwrap();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_here().unwrap();
            fenced.write("key", 1).await.unwrap();
            proxy.hold(Direction::ToClient);
            let (write, acquire) = tokio::join!(fenced.write("key", 2), locks.try_acquire("other"));
            for (error, is_retryable) in [(write.unwrap_err(), false), (acquire.unwrap_err(), true)] {
                assert!(matches!(error, Error::Indeterminate(_)), "{error:?}");
                assert_eq!(error.is_retryable(), is_retryable, "{error}");
            }
        });
    }

    fn a_typed_read_converts_the_reply_and_is_fenced(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = patient_client(&server.url());
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_here().unwrap();
            assert_eq!(fenced.read::<Option<i64>>("key").await.unwrap(), None);
            assert_eq!(fenced.query::<i64>(redis::cmd("INCRBY").arg(("key", 299))).await.unwrap(), 299);
            let error = fenced.query::<(u8, u8)>(redis::cmd("INCR").arg("key")).await.unwrap_err();
            assert!(matches!(error, Error::UnexpectedReply(_)) && !error.is_retryable(), "{error:?}");
            assert_eq!(fenced.read::<i64>("key").await.unwrap(), 300);
            assert!(matches!(fenced.read::<i64>(("key", "other")).await, Err(Error::Refused(_))));
            locks.admin().break_lock("lock").await;
            let error = fenced.read::<i64>("key").await.unwrap_err();
            assert!(matches!(error, Error::Fenced(_)) && !error.is_retryable(), "{error:?}");
        });
    }

    fn the_blocking_client_has_typed_reads(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = blocking::Lockfence::new(Lockfence::builder().node(&*server.url()).ttl(LONG).node_timeout(ms(2_000))).unwrap();
        let held = locks.try_acquire("lock").unwrap();
        let fenced = held.fence_here().unwrap();
        assert_eq!(fenced.query::<u64>(redis::cmd("APPEND").arg(("key", "text"))).unwrap(), 4);
        assert_eq!(fenced.read::<String>("key").unwrap(), "text");
        assert!(matches!(fenced.read::<u64>("key"), Err(Error::UnexpectedReply(_))));
    }

    fn health_follows_an_outage(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = patient_client(&server.url());
        let mut health = locks.admin().health().remove(0);
        run(async {
            assert_eq!(*health.borrow(), Health::Unknown);
            get(&locks, Options::try_once()).await.release().await;
            assert_eq!(*health.borrow(), Health::Serving);
            cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", 1).ok();
            while *health.borrow() == Health::Serving {
                assert!(locks.try_acquire("lock").await.is_err());
                tokio::time::sleep(ms(100)).await;
            }
            assert!(matches!(&*health.borrow_and_update(), Health::Failing(error) if error.kind() == CauseKind::Paused));
            cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", 0).ok();
            let _held = get(&locks, Options::wait_up_to(LONG)).await;
            assert!(health.has_changed().unwrap() && *health.borrow() == Health::Serving);
        });
    }
}
