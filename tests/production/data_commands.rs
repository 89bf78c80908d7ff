//! Every data command of the server goes through `FENCE.CALL`, and does what it does without the fence.

use std::collections::{BTreeMap, BTreeSet};

use lockfence_testkit::{
    Cluster, Conn, Reply, Server, ServerBuilder, ServerKind, ToArg, args, cmd, key_slot, on_servers_with,
    server_tests,
};

use crate::LONG_MS;

const LOCK: &str = "lock";
const KEYS: [&str; 15] = [
    "SET string 10",
    "HSET hash a 1 b 2",
    "RPUSH list a b c",
    "SADD set 1",
    "ZADD zset 1 a 2 b",
    "GEOADD geo 13 38 a 14 38 b",
    "PFADD hll a b",
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 b 2",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group reader COUNT 1 STREAMS stream >",
    "ARSET array 0 1 2",
    "PHSET paths a FIELDS 1 x 1",
    "HIMPORT PREPARE fields a b",
    "VADD vectors VALUES 2 1 2 a",
];
const LIBRARY: &str = "#!lua name=library
    redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";
/// Their replies depend on chance or on the time.
const VARYING: [&str; 6] = ["lolwut", "memory|usage", "randomkey", "vinfo", "vlinks", "xinfo|consumers"];

type Words = Vec<Vec<u8>>;

/// A line of the table.
struct Example {
    call: &'static str,
    /// As `COMMAND LIST` has it.
    name: String,
    mark: Option<Mark>,
}

#[derive(Clone, Copy, PartialEq)]
enum Mark {
    Refused,
    Cluster,
}

/// The server's commands, each with its reply to `COMMAND INFO`.
struct Catalogue(BTreeMap<String, Reply>);

impl Catalogue {
    const FLAGS: usize = 2;
    const KEY_SPECS: usize = 8;

    fn of(server: &Server) -> Self {
        let mut conn = server.connect();
        let (all, ours) =
            (cmd!(conn, "COMMAND", "LIST"), cmd!(conn, "COMMAND", "LIST", "FILTERBY", "MODULE", "lockfence"));
        let names = all.items().iter().filter(|name| !ours.items().contains(name)).map(Reply::text);
        Self(
            names
                .map(|name| (name.to_lowercase(), cmd!(conn, "COMMAND", "INFO", name).items()[0].clone()))
                .collect(),
        )
    }

    fn has_flag(&self, name: &str, flag: &str) -> bool {
        self.0[name].items()[Self::FLAGS].items().iter().any(|found| found.text() == flag)
    }

    fn is_data_command(&self, name: &str) -> bool {
        let has_keys = !self.0[name].items()[Self::KEY_SPECS].items().is_empty();
        has_keys || self.has_flag(name, "write") || self.has_flag(name, "readonly")
    }

    /// The command or subcommand of a call, if the server has it.
    fn name_of(&self, call: &str) -> Option<String> {
        let words: Vec<_> = call.split(' ').take(2).map(str::to_lowercase).collect();
        let has_subcommands = self.0.keys().any(|name| name.starts_with(&format!("{}|", words[0])));
        let name = if has_subcommands { words.join("|") } else { words[0].clone() };
        self.0.contains_key(&name).then_some(name)
    }

    fn examples(&self) -> impl Iterator<Item = Example> {
        include_str!("data_commands.txt").lines().filter_map(|line| {
            let (mark, call) = match line.split_once(' ') {
                Some(("refused", call)) => (Some(Mark::Refused), call),
                Some(("cluster", call)) => (Some(Mark::Cluster), call),
                _ => (None, line),
            };
            Some(Example { call, name: self.name_of(call)?, mark })
        })
    }
}

/// Splits a call into words, and fills in those that begin with `$`.
fn words(call: &str, values: &[(&str, Vec<u8>)]) -> Words {
    let value = |word: &str| values.iter().find(|(name, _)| *name == word).map(|(_, value)| value.clone());
    call.split(' ').map(|word| value(word).unwrap_or_else(|| word.into())).collect()
}

fn placeholders(conn: &mut Conn, target: &Server) -> [(&'static str, Vec<u8>); 5] {
    cmd!(conn, "SET", "string", "x").ok();
    cmd!(conn, "FUNCTION", "LOAD", LIBRARY).no_err();
    [
        ("$dump", cmd!(conn, "DUMP", "string").bytes().to_vec()),
        ("$functions", cmd!(conn, "FUNCTION", "DUMP").bytes().to_vec()),
        ("$library", LIBRARY.into()),
        ("$sha", cmd!(conn, "SCRIPT", "LOAD", "return(1)").bytes().to_vec()),
        ("$target", target.port().to_arg()),
    ]
}

/// Takes the lock, and returns the call with `FENCE.CALL` before it.
fn fenced(conn: &mut Conn, call: &Words) -> Words {
    let token = cmd!(conn, "LOCK.ACQUIRE", LOCK, "me", LONG_MS).token();
    [args!["FENCE.CALL", LOCK, token], call.clone()].concat()
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Plain,
    Fenced,
    FencedInMulti,
}

/// Runs a call on fresh keys. Returns its reply, and a digest of the data that it leaves.
fn outcome(conn: &mut Conn, keys: &[Words], call: &Words, way: Way) -> (Reply, Reply) {
    cmd!(conn, "FLUSHALL").ok();
    assert!(!conn.pipeline(keys).iter().any(Reply::is_err));
    let fenced = fenced(conn, call);
    let reply = match way {
        Way::Plain => conn.cmd(call),
        Way::Fenced => conn.cmd(fenced),
        Way::FencedInMulti => conn.pipeline(&[args!["MULTI"], fenced, args!["EXEC"]])[2].items()[0].clone(),
    };
    // The lock's token differs from run to run. SWAPDB moves it to database 1.
    let remove_lock = [1, 0].map(|db| [args!["SELECT", db], args!["DEL", LOCK]]).concat();
    conn.pipeline(&remove_lock);
    (reply, cmd!(conn, "DEBUG", "DIGEST"))
}

server_tests! {
    fn the_table_has_every_data_command(kind: ServerKind) {
        let catalogue = Catalogue::of(&Server::start(kind));
        let known: BTreeSet<_> = catalogue.examples().map(|example| example.name).collect();
        let data: Vec<_> = catalogue.0.keys().filter(|name| catalogue.is_data_command(name)).collect();
        assert!(data.len() > 150, "{data:?}");
        let unknown: Vec<_> = data.iter().filter(|name| !known.contains(**name)).collect();
        assert!(unknown.is_empty(), "add a valid call to data_commands.txt for each of {unknown:?}");
    }

    fn each_command_replies_and_writes_as_without_the_fence(kind: ServerKind) {
        let (server, target) = (Server::start(kind), Server::start(kind));
        let catalogue = Catalogue::of(&server);
        let values = placeholders(&mut server.connect(), &target);
        let keys: Vec<_> =
            KEYS.iter().filter(|call| catalogue.name_of(call).is_some()).map(|call| words(call, &[])).collect();
        for (mut conn, way) in [(server.connect(), Way::Fenced), (server.connect_resp3(), Way::FencedInMulti)] {
            let (_, untouched) = outcome(&mut conn, &keys, &args!["PING"], Way::Plain);
            for example in catalogue.examples().filter(|example| example.mark != Some(Mark::Cluster)) {
                let (call, about) = (words(example.call, &values), format!("{} ({way:?})", example.call));
                let (reply, data) = outcome(&mut conn, &keys, &call, way);
                if catalogue.has_flag(&example.name, "noscript") || (example.mark == Some(Mark::Refused) && reply.is_err()) {
                    assert!(reply.is_err() && !reply.err().contains("internal error"), "{about}: {reply:?}");
                    assert_eq!(data, untouched, "{about} was refused, but wrote");
                    continue;
                }
                let (plain_reply, plain_data) = outcome(&mut conn, &keys, &call, Way::Plain);
                assert!(!reply.is_err(), "{about}: {reply:?}; without the fence: {plain_reply:?}");
                assert_eq!(data, plain_data, "{about}");
                if !VARYING.contains(&example.name.as_str()) {
                    assert_eq!(reply, plain_reply, "{about}");
                }
            }
        }
    }
}

#[test]
#[ignore = "long: make test-all"]
fn commands_for_slots_reply_as_without_the_fence() {
    on_servers_with(
        |kind| kind.redis_at_least(8, 4) || kind.valkey_at_least(9, 0),
        |kind| {
            let node = |node: ServerBuilder| node.arg("cluster-require-full-coverage", "no");
            let cluster = Cluster::builder(kind).primaries(1).nodes(node).start();
            let mut conn = cluster.connect_for(LOCK);
            cmd!(conn, "CLUSTER", "DELSLOTS", 0).ok(); // TRIMSLOTS takes only a slot that the node does not serve
            let catalogue = Catalogue::of(cluster.node(0));
            let examples: Vec<_> =
                catalogue.examples().filter(|example| example.mark == Some(Mark::Cluster)).collect();
            assert!(!examples.is_empty());
            for example in examples {
                let call = words(example.call, &[("$slot", key_slot(LOCK.as_bytes()).to_arg())]);
                let fenced = fenced(&mut conn, &call);
                assert_eq!(conn.cmd(fenced), conn.cmd(call).no_err(), "{}", example.call);
            }
        },
    );
}
