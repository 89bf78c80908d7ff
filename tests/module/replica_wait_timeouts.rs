//! How `WAIT` ends during a pause and just after it. Null means that the lock is busy, unless the request has `KEEP`.

use crate::common::replicas::{FOREVER_MS, Group, SETTING, wait_state};
use crate::common::{SOON, asking, hold, owner, queue, request, stat, waiter};
use lockfence_testkit::{ServerKind, cmd, server_tests, wait_until};

fn pause(group: &Group) {
    group.links[0].refuse();
    wait_state(&group.primary, "paused");
}

server_tests! {
    fn in_a_pause_a_wait_without_keep_ends_with_noreplicas(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        let mut conn = group.primary.connect();
        hold(&mut conn, "busy", "other");
        conn.cmd(request("busy", "me", "WAIT 1")).nil();
        pause(&group);
        for lock in ["free", "busy"] {
            for options in ["WAIT 20", "WAIT 20 WITHINFO", "WAIT 20 SHARED"] {
                conn.cmd(request(lock, "me", options)).assert_err_prefix("NOREPLICAS replica ");
            }
            conn.cmd(request(lock, "me", "WAIT 20 KEEP 60000")).nil();
            conn.cmd(request(lock, "me", "WAIT 20")).assert_err_prefix("NOREPLICAS replica ");
            assert_eq!(queue(&mut conn, lock), ["me"], "the earlier request's position stays");
        }
        assert_eq!(owner(&mut conn, "free"), None);
    }

    fn a_wait_that_began_before_the_pause_and_is_unblocked_in_it_ends_with_noreplicas(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        let mut conn = group.primary.connect();
        hold(&mut conn, "lock", "other");
        let mut waiting = waiter(&group.primary, "lock", "me", 1);
        pause(&group);
        let id = cmd!(conn, "LOCK.INFO", "lock", "FULL").field("waiter-list").items()[0].field("client-id").int();
        assert_eq!(cmd!(conn, "CLIENT", "UNBLOCK", id).int(), 1);
        waiting.recv(SOON).assert_err_prefix("NOREPLICAS replica ");
    }

    /// The timeouts are 10 ms apart, so some fall between the end of the pause and the queues' next regular check.
    fn a_wait_that_ends_just_after_a_pause_does_not_call_a_free_lock_busy(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        let ends: [&dyn Fn(); 2] = [&|| group.links[0].pass(), &|| group.primary.config_set(SETTING, "0")];
        for (round, end) in ends.into_iter().enumerate() {
            pause(&group);
            let timeouts = stat(&group.primary, "wait_timeouts_total");
            let ask = |n| asking(&group.primary, &format!("{round}:{n}"), "me", &format!("WAIT {}", 200 + 10 * n));
            let mut waiting: Vec<_> = (0..120).map(ask).collect();
            wait_until("a timeout", SOON, || stat(&group.primary, "wait_timeouts_total"), |now| *now > timeouts);
            end();
            assert!(waiting.iter_mut().all(|conn| !conn.recv(SOON).is_nil()));
            wait_state(&group.primary, ["ok", "off"][round]);
        }
    }
}
