//! What the observer is told, and that it cannot harm a lock.

use std::panic::{self, AssertUnwindSafe, RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::{mem, thread};

use lockfence_client::{
    Builder, Error, Group, Held, LockEvent, LockOutcome, LockPhase, Lockfence, Options, Released, blocking,
};
use lockfence_testkit::{Server, ServerKind, cmd, wait_until};

use crate::{LONG, client_of, get, is_free, ms, run};

const WAIT: Options = Options::wait_up_to(LONG);

#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<LockEvent>>>);

impl Events {
    fn of(url: &str) -> (Lockfence, Self) {
        let events = Self::default();
        let seen = events.clone();
        let observer = move |event: &LockEvent| seen.0.lock().unwrap().push(event.clone());
        (client_of([url]).name("secretive").observer(observer).build().unwrap(), events)
    }

    fn take(&self) -> Vec<LockEvent> {
        mem::take(&mut self.0.lock().unwrap())
    }

    /// Asserts the events since the last call, and returns them.
    #[track_caller]
    fn are(&self, expected: &[&str]) -> Vec<LockEvent> {
        let events = self.take();
        assert_eq!(events.iter().map(summary).collect::<Vec<_>>(), expected);
        for event in &events {
            assert_eq!(
                event.error.is_some(),
                matches!(event.outcome, LockOutcome::Failed | LockOutcome::Lost)
            );
        }
        events
    }
}

fn summary(event: &LockEvent) -> String {
    format!("{} {} {}", event.phase, event.names.join(&b',').escape_ascii(), event.outcome)
}

#[test]
fn each_way_to_end_a_wait_or_a_hold_is_reported_once() {
    let server = Server::start(ServerKind::System);
    let (locks, events) = Events::of(&server.url());
    run(async {
        let held = get(&locks, WAIT).await;
        events.are(&["wait lock granted"]);
        locks.try_acquire("lock").await.unwrap_err();
        locks.acquire("lock", Options::wait_up_to(ms(20))).await.unwrap_err();
        tokio::time::timeout(ms(1), locks.acquire("lock", WAIT)).await.unwrap_err();
        let waits = events.are(&["wait lock held", "wait lock held", "wait lock cancelled"]);
        assert!(waits[1].duration >= ms(20));

        let detached = held.detach().await.unwrap();
        assert!(events.are(&["hold lock detached"])[0].duration >= ms(20));
        locks.resume(&detached).await.unwrap().release_now().await;
        locks.resume(&detached).await.unwrap_err();
        events.are(&["wait lock granted", "hold lock released", "wait lock failed"]);

        drop(get(&locks, WAIT).await);
        locks.with_lock("lock", WAIT, async |_| ()).await.unwrap();
        events.are(&["wait lock granted", "hold lock released"].repeat(2));

        locks.try_acquire("").await.unwrap_err();
        locks.acquire_all(["a", "b"], WAIT.limit(0)).await.unwrap_err();
        locks.resume("damaged").await.unwrap_err();
        events.are(&[]);
    });
}

#[test]
fn a_loss_is_reported_when_the_lock_is_given_up() {
    let server = Server::start(ServerKind::System);
    let (locks, events) = Events::of(&server.url());
    let break_lock = || cmd!(server.connect(), "LOCK.BREAK", "lock").int();
    run(async {
        let error = locks.with_lock("lock", WAIT, async |_| break_lock()).await.unwrap_err();
        let lost = events.are(&["wait lock granted", "hold lock lost"]).remove(1);
        assert_eq!(lost.error.unwrap().to_string(), error.to_string());

        let held = get(&locks, WAIT).await;
        break_lock();
        held.detach().await.unwrap_err();
        events.are(&["wait lock granted", "hold lock lost"]);

        let held = get(&locks, WAIT.max_hold(ms(1))).await;
        held.lost().await;
        events.are(&["wait lock granted"]);
        drop(held);
        events.are(&["hold lock lost"]);
    });
}

#[test]
fn a_group_is_reported_as_a_whole() {
    let server = Server::start(ServerKind::System);
    let (locks, events) = Events::of(&server.url());
    let group = async || locks.acquire_all(["lock", "a", "lock"], WAIT).await.unwrap();
    run(async {
        group().await.release().await;
        drop(group().await);
        events.are(&["wait a,lock granted", "hold a,lock released"].repeat(2));

        let broken = group().await;
        cmd!(server.connect(), "LOCK.BREAK", "lock").int();
        broken.extend().await.unwrap_err();
        drop(broken);
        events.are(&["wait a,lock granted", "hold a,lock lost"]);

        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "rival/1", 600_000).token();
        locks.acquire_all(["a", "lock"], Options::try_once()).await.unwrap_err();
        events.are(&["wait a,lock held"]);
    });
}

/// Such a server quotes the command's arguments in its error.
#[test]
fn a_server_without_the_module_reveals_no_owner() {
    let server = Server::builder(ServerKind::System).without_module().start();
    let (locks, events) = Events::of(&server.url());
    assert!(matches!(run(locks.acquire("lock", WAIT)), Err(Error::RefusedByNodes(_))));
    let shown = format!("{:?}", events.are(&["wait lock failed"]));
    assert!(shown.contains("unknown command") && !shown.contains("secretive"), "{shown}");
}

#[test]
fn a_blocked_observer_does_not_delay_the_release_of_a_dropped_lock() {
    let server = Arc::new(Server::start(ServerKind::System));
    let (seen, (tell, freed)) = (server.clone(), mpsc::channel());
    let observer = move |event: &LockEvent| {
        if event.phase == LockPhase::Hold {
            wait_until("the release", LONG, || is_free(&seen), |is_free| *is_free);
            tell.send(()).unwrap();
        }
    };
    let locks = client_of([server.url().as_str()]).ttl(10 * LONG).observer(observer).build().unwrap();
    run(async {
        let job = async move {
            let held = get(&locks, WAIT).await;
            drop(held);
        };
        tokio::spawn(job).await.unwrap();
    });
    freed.try_recv().unwrap();
}

#[test]
fn the_blocking_client_reports_on_the_calling_thread_where_the_observer_can_lock() {
    let server = Server::start(ServerKind::System);
    let (client, (tell, seen)) = (Arc::new(OnceLock::<blocking::Lockfence>::new()), mpsc::channel());
    let own_client = Arc::downgrade(&client);
    let observer = move |event: &LockEvent| {
        if event.names == [b"lock"] {
            let released = own_client.upgrade().unwrap().get().unwrap().try_acquire("log").unwrap().release();
            tell.send((summary(event), thread::current().id(), released)).unwrap();
        }
    };
    let builder = client_of([server.url().as_str()]).observer(observer);
    let locks = client.get_or_init(|| blocking::Lockfence::new(builder).unwrap());
    assert_eq!(locks.acquire("lock", WAIT).unwrap().release(), Released::Ended);
    drop(locks.acquire_all(["lock"], WAIT).unwrap());
    let work = AssertUnwindSafe(|| locks.with_lock("lock", WAIT, |_| panic::resume_unwind(Box::new(()))));
    panic::catch_unwind(work).unwrap_err();
    let expected = ["wait lock granted", "hold lock released"].repeat(3).into_iter();
    let expected = expected.map(|summary| (summary.to_owned(), thread::current().id(), Released::Ended));
    assert_eq!(Vec::from_iter(seen.try_iter()), Vec::from_iter(expected));
}

/// Applications rely on these traits, and a boxed callback would silently remove them.
const _: fn(&Lockfence, Held, Held, Group) = |locks, held, other, group| {
    fn is_shareable(_: impl Send + Sync) {}
    fn is_plain<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    is_plain::<(Builder, LockEvent)>();
    is_shareable((locks, &held, &group));
    is_shareable((locks.acquire("", WAIT), locks.acquire_all([""], WAIT), locks.resume("")));
    is_shareable((held.release(), other.detach(), group.release()));
};
