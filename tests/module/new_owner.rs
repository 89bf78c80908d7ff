//! `LOCK.EXTEND … OWNER`: a lease changes its owner, and keeps its token.

use lockfence_testkit::{Server, ServerKind, cmd, server_tests};

use crate::common::{LONG_MS, assert_same_data, crash, hold, holders, owner, pair, release};
use crate::recovery::{assert_stand_in, stock};

server_tests! {
    fn only_the_first_new_owner_gets_the_lease(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        let token = hold(&mut conn, "job", "web");
        for (new, reply) in [("first", 1), ("second", 0), ("first", 1)] {
            assert_eq!(cmd!(conn, "LOCK.EXTEND", "job", "web", LONG_MS, "OWNER", new).int(), reply, "{new}");
        }
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "job", "web", LONG_MS).int(), 0);
        assert_eq!(cmd!(conn, "LOCK.RELEASE", "job", "web").int(), 0);
        cmd!(conn, "FENCE.WRITE", "job", token, "data", 1).ok();
        assert_same_data(&primary, &replica);
        assert_eq!(owner(&mut replica.connect(), "job").as_deref(), Some("first"));
        release(&mut conn, "job", "first");
    }

    fn a_reader_changes_its_owner_beside_the_others(kind: ServerKind) {
        let (primary, replica) = pair(kind);
        let mut conn = primary.connect();
        for reader in ["ann", "bob", "cy"] {
            cmd!(conn, "LOCK.ACQUIRE", "doc", reader, LONG_MS, "SHARED").token();
        }
        let before = holders(&mut conn, "doc");
        cmd!(conn, "LOCK.EXTEND", "doc", "ann", LONG_MS, "OWNER", "bob")
            .assert_err_prefix("ERR the new owner is another holder");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "doc", "bob", LONG_MS, "OWNER", "bob").int(), 1);
        assert_eq!(holders(&mut conn, "doc"), before);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "doc", "bob", LONG_MS, "owner", "dee", "MINTOKEN", 1).int(), 1);
        assert_eq!(format!("{:?}", holders(&mut conn, "doc")), format!("{before:?}").replace("bob", "dee"));
        assert_same_data(&primary, &replica);
    }

    fn a_bad_new_owner_changes_nothing(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "job", "web");
        cmd!(conn, "LOCK.EXTEND", "job", "web", 1, "OWNER").assert_err_prefix("ERR option OWNER needs a value");
        cmd!(conn, "LOCK.EXTEND", "job", "web", 1, "OWNER", "").assert_err_prefix("ERR owner must be");
        cmd!(conn, "LOCK.EXTEND", "job", "web", 1, "OWNER", "a", "OWNER", "b").assert_err_prefix("ERR unexpected");
        cmd!(conn, "LOCK.EXTEND", "job", "web", 1, "OWNER", "a", "MINTOKEN", (1_u64 << 53) - 1)
            .assert_err_prefix("ERR MINTOKEN");
        assert_eq!(owner(&mut conn, "job").as_deref(), Some("web"));
    }

    fn a_snapshot_does_not_bring_the_old_owner_back(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        hold(&mut conn, "job", "web");
        cmd!(conn, "SAVE").ok();
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "job", "web", LONG_MS, "OWNER", "first").int(), 1);
        let mut conn = crash(&server);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "job", "web", LONG_MS, "OWNER", "second").int(), 0);
        assert_stand_in(&mut conn, "job");
    }

    fn a_snapshot_does_not_bring_the_old_owner_of_a_slot_back(kind: ServerKind) {
        let server = stock(kind);
        let mut conn = server.connect();
        cmd!(conn, "LOCK.ACQUIRE", "kept", "web", LONG_MS, "LIMIT", 2).token();
        let token = cmd!(conn, "LOCK.ACQUIRE", "raised", "web", LONG_MS, "LIMIT", 2).token();
        cmd!(conn, "SAVE").ok();
        for (lock, min) in [("kept", 1), ("raised", token + 1)] {
            assert_eq!(cmd!(conn, "LOCK.EXTEND", lock, "web", LONG_MS, "OWNER", "first", "MINTOKEN", min).int(), 1);
        }
        for crashes in 1..=2 {
            let mut conn = crash(&server);
            for lock in ["kept", "raised"] {
                let reply = cmd!(conn, "LOCK.EXTEND", lock, "web", LONG_MS, "OWNER", "second");
                assert_eq!(reply.int(), 0, "{lock} after {crashes} crash(es)");
                assert_eq!(cmd!(conn, "LOCK.ACQUIRE", lock, "other", LONG_MS, "LIMIT", 1, "WITHINFO").field("granted").int(), 0);
            }
        }
    }
}
