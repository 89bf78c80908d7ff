//! ACLs: the module's commands, their keys, and the commands that FENCE.CALL runs.

use crate::common::{LONG_MS, SOON, hold, lock_state, release, wait_queue, words};
use crate::hot_locks::ranked;
use crate::listing::listed;
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, module, on_servers_with, server_tests};

/// The public commands, each with arguments.
const COMMANDS: [&str; 12] = [
    "lock.acquire lock me 1000",
    "lock.release lock me",
    "lock.extend lock me 1000",
    "lock.info lock",
    "lock.break lock",
    "lock.log",
    "lock.list 0",
    "lock.top",
    "fence.write lock 1 data x",
    "fence.call lock 1 get data",
    "fence.check lock 1",
    "fence.advance lock 1",
];

/// A connection as a new user with these rules, in one string.
fn user(server: &Server, rules: &str) -> Conn {
    let words = [args!["ACL", "SETUSER", "u", "reset", "on", ">pw"], words(rules)].concat();
    server.connect().cmd(words).ok();
    server.connect_as("u", "pw")
}

#[track_caller]
fn assert_noperm(conn: &mut Conn, commands: &[&str]) {
    for command in commands {
        let reply = conn.cmd(words(command));
        assert!(reply.is_err() && reply.err().starts_with("NOPERM "), "{command}: {reply:?}");
    }
}

server_tests! {
    /// The documents recommend such a user.
    fn a_user_without_set_can_only_write_through_the_fence(kind: ServerKind) {
        let server = Server::start(kind);
        let mut worker = user(&server, "~lock:* ~data:* -@all +lock.acquire +lock.release +fence.write +get");
        let token = hold(&mut worker, "lock:a", "me");
        cmd!(worker, "FENCE.WRITE", "lock:a", token, "data:a", "by the fence").ok();
        assert_noperm(&mut worker, &[
            "SET data:a x", "FENCE.CALL lock:a 1 SET data:a x", "LOCK.BREAK lock:a", "FENCE.WRITE lock:a 1 other x",
            "LOCK.ACQUIRE other me 1000",
        ]);
        release(&mut worker, "lock:a", "me");
    }

    fn fence_call_runs_with_the_rights_of_its_user(kind: ServerKind) {
        let server = Server::start(kind);
        cmd!(server.connect(), "SET", "secret", "x").ok();
        let mut limited = user(&server, "~lock ~data* +@all -set -object|freq");
        let token = hold(&mut limited, "lock", "me");
        for (inner, allowed) in [
            ("INCR data", true),
            ("OBJECT ENCODING data", true),
            ("SET data x", false),
            ("OBJECT FREQ data", false),
            ("GET secret", false),
            ("MSET data x secret x", false),
            ("COPY secret data2", false),
            ("SUNIONSTORE data3 secret", false),
        ] {
            let call = [args!["FENCE.CALL", "lock", token], words(inner)].concat();
            for command in [call.clone(), [args!["EVAL", "return redis.pcall(unpack(ARGV))", 0], call].concat()] {
                let reply = limited.cmd(&command);
                assert_eq!(!reply.is_err(), allowed, "{inner}: {reply:?}");
            }
        }
        assert!(!cmd!(server.connect(), "ACL", "LOG").items().is_empty());
    }

    fn read_and_write_rights_are_checked(kind: ServerKind) {
        let server = Server::start(kind);
        let mut admin = server.connect();
        let token = hold(&mut admin, "lock", "me");
        cmd!(admin, "SET", "data", "hidden").ok();
        let before = lock_state(&mut admin, "lock");
        let mut reader = user(&server, "%R~* +@all");
        assert_eq!(cmd!(reader, "FENCE.CHECK", "lock", token).token(), token);
        cmd!(reader, "LOCK.INFO", "lock").no_err();
        assert_noperm(&mut reader, &[
            "LOCK.ACQUIRE lock x 1000", "LOCK.RELEASE lock me", "LOCK.EXTEND lock me 1000", "LOCK.BREAK lock",
            "FENCE.WRITE lock 1 data x", "FENCE.CALL lock 1 GET data", "FENCE.ADVANCE fence 1",
        ]);
        assert_noperm(&mut user(&server, "%W~* +@all"), &["LOCK.ACQUIRE lock x 1000", "LOCK.INFO lock", "FENCE.CHECK lock 1"]);
        // With some options SET returns or compares the old value, and needs the right to read it.
        let mut writer = user(&server, "~lock %W~data +@all");
        for options in ["", "NX", "GET", "XX get", "EX 100", "IFEQ hidden", "KEEPTTL GET", "BOGUS"] {
            let options: Vec<_> = options.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
            let plain = writer.cmd([&args!["SET", "data", "x"], &options[..]].concat());
            let fenced = writer.cmd([&args!["FENCE.WRITE", "lock", token, "data", "x"], &options[..]].concat());
            let noperm = |reply: &Reply| reply.is_err() && reply.err().starts_with("NOPERM ");
            assert_eq!(noperm(&fenced), noperm(&plain), "{options:?}: {fenced:?}, but {plain:?}");
        }
        cmd!(writer, "FENCE.WRITE", "lock", token, "data", "GET").ok();
        assert_eq!(lock_state(&mut admin, "lock"), before);
    }

    /// Redis 7.0 leaves modules out of all categories, so there the module enforces them itself.
    fn the_categories_have_the_commands_of_the_module(kind: ServerKind) {
        let server = Server::builder(kind).without_module().start();
        let mut earlier = user(&server, "~* +@all -@write -@admin");
        server.connect().cmd(args!["MODULE", "LOAD", module().to_str().unwrap()]).ok();
        let token = hold(&mut server.connect(), "lock", "me");
        let (write, call) = (format!("FENCE.WRITE lock {token} data x"), format!("FENCE.CALL lock {token} GET data"));
        let writes = [&write, &call, "LOCK.ACQUIRE other me 1000", "LOCK.RELEASE lock me", "LOCK.EXTEND lock me 1000", "FENCE.ADVANCE fence 1"];
        let reads = ["LOCK.INFO lock", "LOCK.LIST 0", &format!("FENCE.CHECK lock {token}")];
        let of_admins = ["LOCK.BREAK other", "LOCK.LOG", "LOCK.TOP", "LF.RESUME", "LF.HANDOVER other"];
        assert_noperm(&mut earlier, &[&writes[..], &of_admins].concat());
        for (category, denied, allowed) in [
            ("write", &writes[..], &reads[..]),
            ("read", &reads, &writes[..1]),
            ("admin", &of_admins, &writes[..2]),
            ("dangerous", &of_admins, &reads),
        ] {
            let mut conn = user(&server, &format!("~* +@all -@{category}"));
            assert_noperm(&mut conn, denied);
            allowed.iter().for_each(|command| drop(conn.cmd(words(command)).no_err()));
        }
        let mut reader = user(&server, "~* +@all -@write");
        assert!(reader.cmd([args!["EVAL", "return redis.call(unpack(ARGV))", 0], words(&write)].concat()).is_err());
        assert_eq!(cmd!(server.connect(), "ACL", "LOG", 1).items()[0].field("object").text(), "fence.write");
    }

    fn a_user_without_a_category_can_be_given_one_of_its_commands(kind: ServerKind) {
        let server = Server::start(kind);
        let token = hold(&mut server.connect(), "lock", "me");
        for (rules, allowed, denied) in [
            ("-@write -@admin +fence.write", &*format!("FENCE.WRITE lock {token} data x"), &["LOCK.RELEASE lock me", "LOCK.LOG"][..]),
            ("-@read +lock.info", "LOCK.INFO lock", &["FENCE.CHECK lock 1"]),
            ("-@admin +lock.log", "LOCK.LOG", &["LOCK.BREAK lock"]),
        ] {
            let mut conn = user(&server, &format!("~* +@all {rules}"));
            if !kind.is_valkey() && !kind.redis_at_least(7, 2) {
                let refusal = conn.cmd(words(allowed)).err().to_owned();
                let more = refusal.split_once("add these rules to the user: ").expect("a remedy").1;
                server.connect().cmd(words(&format!("ACL SETUSER u {more}"))).ok();
            }
            conn.cmd(words(allowed)).no_err();
            assert_noperm(&mut conn, denied);
        }
    }

    fn allowing_other_commands_again_does_not_restore_a_category(kind: ServerKind) {
        let server = Server::start(kind);
        for (rules, denied) in [
            ("-@admin +slowlog +latency", "LOCK.BREAK lock"),
            ("-@admin +slowlog +latency +lastsave +bgsave +bgrewriteaof +role +config|get +client", "LOCK.LOG"),
            ("-@dangerous +info +slowlog +lastsave", "LOCK.BREAK lock"),
            ("-@write +@list +@set", "FENCE.WRITE lock 1 data x"),
            ("-@write +@list +@set +@sortedset +@hash +@stream", "LOCK.ACQUIRE lock me 1000"),
            ("-@write +@keyspace +@fast", "FENCE.WRITE lock 1 data x"),
            ("-@write (~lock +@write)", "FENCE.WRITE lock 1 data x"),
            ("-@read +@string +@list +@set +@sortedset +@hash", "LOCK.INFO lock"),
        ] {
            assert_noperm(&mut user(&server, &format!("~* +@all {rules}")), &[denied]);
        }
    }

    fn denying_other_commands_does_not_remove_a_category(kind: ServerKind) {
        let server = Server::start(kind);
        for rules in [
            "-set -mset -msetnx -del -rename -renamenx -dump -restore",
            "-@string -@keyspace -@bitmap -@hyperloglog -@list -@hash",
            "-@string -@keyspace -@set",
            "-bgrewriteaof -bgsave -save -config -debug -failover -replicaof -shutdown -monitor -module -acl",
            "-slowlog",
        ] {
            let mut conn = user(&server, &format!("~* +@all {rules}"));
            let token = hold(&mut conn, "lock", "me");
            cmd!(conn, "FENCE.WRITE", "lock", token, "data", "x").ok();
            cmd!(conn, "LOCK.INFO", "lock").no_err();
            assert_eq!(cmd!(conn, "LOCK.BREAK", "lock").int(), 1, "{rules}");
        }
    }

    /// Modules can add categories since Redis 7.4 and Valkey 8.0.
    fn the_category_lockfence_contains_the_public_commands(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        if !kind.redis_at_least(7, 4) && !kind.valkey_at_least(8, 0) {
            assert!(cmd!(conn, "ACL", "CAT", "lockfence").is_err());
            return;
        }
        let mut named: Vec<_> = cmd!(conn, "ACL", "CAT", "lockfence").items().iter().map(Reply::text).collect();
        named.sort();
        let mut wanted = COMMANDS.map(|command| command.split(' ').next().unwrap());
        wanted.sort_unstable();
        // ACL CAT of Redis 7.4 leaves out the commands of modules.
        if kind.redis_at_least(8, 0) || kind.is_valkey() {
            assert_eq!(named, wanted);
        }
        assert_noperm(&mut user(&server, "~* +@all -@lockfence"), &COMMANDS);
        for rules in ["~* +@all -@admin", "~* +@all -@dangerous"] {
            let mut worker = user(&server, rules);
            hold(&mut worker, "lock", "me");
            assert_noperm(&mut worker, &["LOCK.BREAK lock", "LOCK.LOG", "LF.RESUME"]);
        }
    }

    fn a_user_sees_only_the_locks_that_it_may_read(kind: ServerKind) {
        let server = Server::start(kind);
        let mut admin = server.connect();
        for (lock, waited_ms) in [("ours:a", 1000), ("theirs:b", 2000)] {
            hold(&mut admin, lock, "me/1");
            cmd!(admin, "LOCK.ACQUIRE", lock, "other", LONG_MS, "WAITED", waited_ms).nil();
        }
        for (rules, visible) in [
            ("~ours:* +@all", &["ours:a"][..]),
            ("%R~ours:* %W~theirs:* +@all", &["ours:a"]),
            ("~* +lock.list +lock.top +eval (~ours:* +lock.info)", &["ours:a"]),
            ("%R~ours:* +eval +info +lock.list +lock.top +lock.info", &["ours:a"]),
            ("+@all", &[]),
            ("~* +@all -lock.info", &[]),
        ] {
            let mut conn = user(&server, rules);
            assert_eq!(listed(&mut conn, ""), visible, "{rules}");
            assert_eq!(ranked(&mut conn), visible, "{rules}");
            assert_eq!(cmd!(conn, "LOCK.TOP", 1).items().len(), visible.len(), "a hidden lock takes no place");
            let script = "#!lua flags=no-writes\nreturn {#redis.call('LOCK.LIST', 0)[2], #redis.call('LOCK.TOP')}";
            let counts = cmd!(conn, "EVAL", script, 0);
            assert!(counts.items().iter().map(Reply::int).eq([i64::try_from(visible.len()).unwrap(); 2]), "{rules}: {counts:?}");
        }
        assert!(cmd!(admin, "ACL", "LOG").items().is_empty(), "a hidden lock is no denial");
        // Redis 7.0 leaves the category to the module.
        let mut writer = user(&server, "~ours:* +@all -@read +lock.list");
        assert_noperm(&mut writer, &["LOCK.INFO ours:a"]);
        assert!(listed(&mut writer, "").is_empty() && ranked(&mut writer).is_empty());
    }

    fn a_truncated_name_is_shown_only_to_a_user_who_may_read_all_names_that_begin_like_it(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut admin, lock) = (server.connect(), format!("theirs:{}", "x".repeat(200)));
        hold(&mut admin, &lock, "me/1");
        cmd!(admin, "LOCK.ACQUIRE", lock, "other", LONG_MS).nil();
        for (pattern, visible) in [("theirs:*", 1), ("*.*", 0), ("*.", 0), ("ours:*", 0)] {
            assert_eq!(ranked(&mut user(&server, &format!("~{pattern} +@all"))).len(), visible, "{pattern}");
        }
    }

    fn a_user_who_loses_rights_while_waiting_still_gets_the_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let mut admin = server.connect();
        hold(&mut admin, "lock", "me");
        let mut worker = user(&server, "~* +@all");
        worker.send(args!["LOCK.ACQUIRE", "lock", "w", LONG_MS, "WAIT", 0]);
        wait_queue(&mut admin, "lock", 1);
        cmd!(admin, "ACL", "SETUSER", "u", "-lock.extend").ok();
        release(&mut admin, "lock", "me");
        worker.recv(SOON).token();
        assert_noperm(&mut worker, &["LOCK.EXTEND lock w 1000"]);
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_user_of_some_databases_cannot_use_the_commands_for_the_whole_server() {
    on_servers_with(
        |kind| kind.valkey_at_least(9, 1),
        |kind| {
            let server = Server::start(kind);
            let mut tenant = user(&server, "~* +@all db=1");
            cmd!(tenant, "SELECT", 1).ok();
            hold(&mut tenant, "lock", "me");
            assert_noperm(&mut tenant, &["LOCK.LOG", "LOCK.LOG RESET", "LOCK.TOP", "LF.RESUME"]);
            cmd!(tenant, "LOCK.ACQUIRE", "lock", "other", LONG_MS).nil();
            assert_eq!(listed(&mut tenant, ""), ["lock"]);
            // The commands are allowed everywhere, but the lock can be read only in another database.
            let mut elsewhere = user(&server, "+lock.list +lock.top +select (~* +lock.info db=2)");
            cmd!(elsewhere, "SELECT", 1).ok();
            assert!(listed(&mut elsewhere, "").is_empty() && ranked(&mut elsewhere).is_empty());
            cmd!(user(&server, "~* +@all"), "LOCK.LOG").no_err();
        },
    );
}
