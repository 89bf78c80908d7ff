//! Servers with I/O threads. The newer ones must not ask the module for a command's keys, so the module checks those itself.

use crate::common::{LONG_MS, SOON, hold, release, words};
use lockfence_testkit::{
    Cluster, Conn, Reply, Server, ServerBuilder, ServerKind, args, cmd, key_slot, server_tests,
};

const LOCK: &str = "{s}lock";

fn with_threads(builder: ServerBuilder) -> ServerBuilder {
    builder.arg("io-threads", 2).arg("io-threads-do-reads", "yes").arg("appendonly", "yes")
}

/// Takes the lock. A server that can drop replies grants it only while its threads are off.
fn hold_lock(server: &Server) -> u64 {
    let set_threads = |count| {
        if server.kind().drops_replies_with_threads() {
            server.config_set("io-threads", count);
        }
    };
    set_threads("1");
    let token = hold(&mut server.connect(), LOCK, "me");
    set_threads("2");
    token
}

/// On a single server, and on a node of a cluster.
fn on_both(kind: ServerKind, test: impl Fn(&Server)) {
    test(&with_threads(Server::builder(kind)).start());
    test(Cluster::builder(kind).primaries(1).nodes(with_threads).start().node(0));
}

/// `CALL GET x` is `FENCE.CALL lock token GET x`.
fn fenced(token: u64, command: &str) -> Vec<Vec<u8>> {
    let (name, rest) = command.split_once(' ').unwrap();
    words(&format!("FENCE.{name} {LOCK} {token} {rest}"))
}

server_tests! {
    #[ignore = "long: make test-all"]
    fn all_fenced_writes_of_many_clients_reach_the_aof(kind: ServerKind) {
        on_both(kind, |server| {
            if kind.valkey_at_least(9, 1) {
                server.config_set("io-threads-always-active", "yes");
            }
            let mut conn = server.connect();
            let token = hold_lock(server);
            let batch = format!("FENCE.WRITE {LOCK} {token} {{s}}k v\r\nFENCE.CALL {LOCK} {token} INCR {{s}}n\r\n").repeat(500);
            let mut clients: Vec<Conn> = (0..24).map(|_| server.connect()).collect();
            clients.iter_mut().for_each(|client| client.send_raw(batch.as_bytes()));
            for client in &mut clients {
                (0..1000).for_each(|_| drop(client.recv(SOON).no_err()));
            }
            cmd!(conn, "DEBUG", "LOADAOF").ok();
            assert_eq!(cmd!(conn, "GET", "{s}n").text(), "12000");
        });
    }

    /// The module decides once, when it is loaded, whether the server may ask it for keys.
    fn only_valkey_can_start_threads_later(kind: ServerKind) {
        let server = Server::start(kind);
        assert!(cmd!(server.connect(), "CONFIG", "SET", "io-threads", 2).is_err() || kind.is_valkey());
    }

    fn no_lock_is_granted_while_the_threads_can_drop_replies(kind: ServerKind) {
        const WARNING: &str = "can drop replies";
        let server = with_threads(Server::builder(kind)).start();
        let mut conn = server.connect();
        assert_eq!(server.log().contains(WARNING), kind.drops_replies_with_threads());
        assert!(!Server::start(kind).log().contains(WARNING));
        if kind.drops_replies_with_threads() {
            let refusal = cmd!(conn, "LOCK.ACQUIRE", LOCK, "me", LONG_MS);
            assert!(refusal.assert_err_prefix("MISCONF ").contains("Set io-threads 1"));
        }
        let token = hold_lock(&server);
        assert_eq!(cmd!(conn, "LOCK.ACQUIRE", "other", "me", LONG_MS).is_err(), kind.drops_replies_with_threads());
        assert_eq!(cmd!(conn, "LOCK.EXTEND", LOCK, "me", LONG_MS).int(), 1);
        conn.cmd(fenced(token, "WRITE {s}k v")).ok();
        release(&mut conn, LOCK, "me");
    }

    fn every_key_needs_its_permission(kind: ServerKind) {
        on_both(kind, |server| {
            let mut admin = server.connect();
            let token = hold_lock(server);
            for (keys, command, allowed) in [
                ("~{s}lock %W~{s}k", "WRITE {s}k GET", true),
                ("~{s}lock %W~{s}k", "WRITE {s}k v EX 100", true),
                ("~{s}lock %W~{s}k", "WRITE {s}k v XX get", false),
                ("~{s}lock ~{s}k", "WRITE {s}k v GET", true),
                ("~{s}lock %R~{s}k", "WRITE {s}k v", false),
                ("%W~{s}lock ~{s}k", "WRITE {s}k v", false),
                ("%R~{s}lock ~{s}k", "WRITE {s}k v", false),
                ("~{s}lock %R~{s}k", "CALL GET {s}k", true),
                ("~{s}lock %W~{s}k", "CALL GET {s}k", false),
                ("~{s}lock ~{s}k", "CALL MSET {s}k 1 {s}other 1", false),
                ("~{s}k", "CALL GET {s}k", false),
            ] {
                admin.cmd(words(&format!("ACL SETUSER u reset on >pw +@all {keys}"))).ok();
                let direct = fenced(token, command);
                for request in [direct.clone(), [args!["EVAL", "return redis.pcall(unpack(ARGV))", 0], direct].concat()] {
                    cmd!(admin, "ACL", "LOG", "RESET").ok();
                    let reply = server.connect_as("u", "pw").cmd(request);
                    assert_eq!(!reply.is_err(), allowed, "{keys}: {command}: {reply:?}");
                    assert_eq!(cmd!(admin, "ACL", "LOG").items().is_empty(), allowed, "{keys}: {command}");
                }
            }
        });
    }

    fn keys_must_be_in_one_slot_and_on_one_node(kind: ServerKind) {
        let cluster = Cluster::builder(kind).primaries(2).nodes(with_threads).start();
        let (from, slot) = (cluster.owner_index(LOCK), key_slot(LOCK.as_bytes()));
        let (mut source, mut target) = (cluster.node(from).connect(), cluster.node(1 - from).connect());
        let token = hold_lock(cluster.node(from));
        let near = (0..100).map(|n| n.to_string()).find(|key| cluster.owner_index(key) == from).unwrap();
        for command in [format!("WRITE {near} v"), format!("CALL SET {near} v"), format!("CALL DEL {{s}}k {near}")] {
            let request = fenced(token, &command);
            source.cmd(&request).assert_err_prefix("CROSSSLOT ");
            assert_eq!(source.cmd([args!["COMMAND", "GETKEYS"], request].concat()).items()[0].text(), LOCK);
        }
        source.cmd(fenced(token, "CALL MSET {s}a 1 {s}b 1")).ok();
        let transaction = |conn: &mut Conn, commands: [&str; 3]| {
            let commands = commands.map(|command| fenced(token, command)).to_vec();
            conn.pipeline(&[vec![args!["MULTI"]], commands, vec![args!["EXEC"]]].concat());
            cmd!(conn, "MGET", "{s}a", "{s}b").items().iter().map(Reply::text).collect::<Vec<_>>()
        };
        assert_eq!(transaction(&mut source, ["WRITE {s}a 2", "CALL INCR {s}b", "CALL INCR {s}c"]), ["2", "2"]);

        // The two cases of docs/internals/server-cases.md in which a MULTI applies partly.
        let has_fixed_keys = kind.is_valkey() || kind.redis_at_least(8, 0);
        transaction(&mut source, ["CALL INCR {s}c", &format!("CALL INCR {near}"), "CALL INCR {s}c"]);
        assert_eq!(cmd!(source, "GET", "{s}c").text(), if has_fixed_keys { "3" } else { "1" });
        cluster.begin_move(slot, from, 1 - from);
        transaction(&mut source, ["CALL GET {s}c", "CALL DEL {s}c", "CALL INCR {s}c"]);
        assert_eq!(cmd!(source, "KEYS", "{s}c").items().len(), usize::from(has_fixed_keys));

        assert_eq!(transaction(&mut source, ["WRITE {s}a 3", "CALL INCR {s}b", "CALL INCR {s}new"]), ["2", "2"]);
        assert_eq!(source.cmd(fenced(token, "CALL INCR {s}a")).int(), 3);
        for command in ["WRITE {s}new v", "CALL INCR {s}new"] {
            source.cmd(fenced(token, command)).assert_err_prefix("TRYAGAIN ");
        }
        cmd!(source, "MIGRATE", "127.0.0.1", cluster.node(1 - from).port(), "", 0, 30_000, "KEYS", LOCK, "{s}b").ok();
        let mut asking = |command| target.pipeline(&[args!["ASKING"], fenced(token, command)]).remove(1);
        asking("WRITE {s}a v").assert_err_prefix("TRYAGAIN ");
        asking("CALL INCR {s}a").assert_err_prefix("TRYAGAIN ");
        assert_eq!(asking("CALL INCR {s}b").int(), 3);
    }
}
