//! Where replies wait for the replicas, a script, a function or `MULTI` needs a receipt for its grants and fenced writes.

use std::process::Command;

use crate::common::replicas::{FOREVER_MS, Group, SETTING, wait_state};
use crate::common::{SOON, assert_same_data, hold, owner, request, stat, with_aof, words};
use crate::readme::output_of;
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, server_tests};

/// `T` is the token of `lock`, which `me` holds, and `D` is the place of `DEFER`.
const CHANGES: [&str; 8] = [
    "LOCK.ACQUIRE new me 600000 D",
    "LOCK.ACQUIRE lock me 900000 D",
    "LOCK.ACQUIRE readers me 600000 SHARED KEEP 60000 D",
    "LOCK.EXTEND lock me 900000 D",
    "FENCE.ADVANCE fence T:D",
    "FENCE.WRITE lock T:D data x",
    "FENCE.CALL lock T:D INCR count",
    "FENCE.CALL lock T:D DEL count",
];
const RECEIPT: &str = "FENCE.CHECK lock T RECEIPT";
const WRITE: &str = "FENCE.CALL lock T INCR count";
/// Runs each argument as a command, and returns all replies, as `EXEC` does.
const EACH: &str = "
    local replies = {}
    for index, line in ipairs(ARGV) do
        local words = {}
        for word in string.gmatch(line, '%S+') do words[#words + 1] = word end
        replies[index] = redis.pcall(unpack(words))
    end
    return replies";

#[derive(Clone, Copy, Debug)]
enum Form {
    Multi,
    Script,
    Function,
}

const FORMS: [Form; 3] = [Form::Multi, Form::Script, Form::Function];

/// The holder of `lock`.
struct Holder {
    conn: Conn,
    token: u64,
}

impl Holder {
    fn on(server: &Server) -> Self {
        let mut conn = server.connect();
        let library =
            format!("#!lua name=tests\nredis.register_function('each', function(_, ARGV) {EACH} end)");
        cmd!(conn, "FUNCTION", "LOAD", "REPLACE", library).no_err();
        let token = hold(&mut conn, "lock", "me");
        Self { conn, token }
    }

    fn requests(&self, form: Form, commands: &[&str]) -> Vec<Vec<Vec<u8>>> {
        let lines = commands.iter().map(|line| line.replace(" T", &format!(" {}", self.token)));
        match form {
            Form::Multi => {
                [vec![args!["MULTI"]], lines.map(|line| words(&line)).collect(), vec![args!["EXEC"]]].concat()
            }
            Form::Script => vec![[args!["EVAL", EACH, 0], lines.map(String::into_bytes).collect()].concat()],
            Form::Function => {
                vec![[args!["FCALL", "each", 0], lines.map(String::into_bytes).collect()].concat()]
            }
        }
    }

    /// The error code or `ok` of each command in one transaction.
    fn run(&mut self, form: Form, commands: &[&str]) -> Vec<String> {
        let requests = self.requests(form, commands);
        outcomes(self.conn.pipeline(&requests).last().unwrap())
    }
}

fn outcomes(reply: &Reply) -> Vec<String> {
    let code = |reply: &Reply| {
        if reply.is_err() { reply.err().split(' ').next().unwrap().to_owned() } else { "ok".to_owned() }
    };
    reply.items().iter().map(code).collect()
}

fn plain(command: &str) -> String {
    command.trim_end_matches(" D").replace("T:D", "T")
}

fn deferred(command: &str) -> String {
    command
        .strip_suffix(" D")
        .map_or_else(|| command.replace("T:D", "T:DEFER"), |start| format!("{start} DEFER"))
}

server_tests! {
    fn without_a_receipt_a_change_is_refused_and_the_log_says_so_once(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        let before = group.primary.digest();
        for (form, command) in FORMS.into_iter().flat_map(|form| CHANGES.map(|command| (form, plain(command)))) {
            assert_eq!(me.run(form, &["FENCE.CHECK lock T", &command]), ["ok", "NORECEIPT"], "{form:?}: {command}");
        }
        assert_eq!(group.primary.digest(), before);
        let error = cmd!(me.conn, "EVAL", "return redis.call('LOCK.ACQUIRE', 'new', 'me', 1000, 'WAIT', 0)", 0);
        error.assert_err_prefix("NORECEIPT ");
        assert!(["DEFER", "RECEIPT,", "confirm"].iter().all(|cure| error.err().contains(cure)), "{error:?}");
        assert_eq!(group.primary.log().matches("of user \"default\" had no receipt").count(), 1);
    }

    fn any_receipt_covers_the_rest_of_its_transaction(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        for (form, command) in FORMS.into_iter().flat_map(|form| CHANGES.map(|command| (form, command))) {
            assert_eq!(me.run(form, &[RECEIPT, &plain(command)]), ["ok"; 2], "{form:?}: {command}");
            assert_eq!(me.run(form, &[&deferred(command), WRITE]), ["ok"; 2], "{form:?}: {command}");
        }
        assert_same_data(&group.primary, &group.replicas[0]);
    }

    fn checks_reads_releases_and_breaks_need_no_receipt(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        for form in FORMS {
            let mut me = Holder::on(&group.primary);
            hold(&mut me.conn, "other", "you");
            let commands = ["FENCE.CHECK lock T", "FENCE.CALL lock T STRLEN data", "LOCK.BREAK other", "LOCK.RELEASE lock me"];
            assert_eq!(me.run(form, &commands), ["ok"; 4], "{form:?}");
            assert_eq!((owner(&mut me.conn, "lock"), owner(&mut me.conn, "other")), (None, None));
        }
    }

    fn a_receipt_that_comes_too_late_does_not_let_half_of_the_changes_run(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        for form in FORMS {
            let commands = [WRITE, RECEIPT, WRITE, "FENCE.CALL lock T:DEFER INCR count"];
            assert_eq!(me.run(form, &commands), ["NORECEIPT", "ok", "NORECEIPT", "NORECEIPT"], "{form:?}");
        }
        cmd!(me.conn, "GET", "count").nil();
    }

    fn a_request_that_got_no_receipt_covers_nothing_and_a_stale_write_is_still_fenced(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        for form in FORMS {
            let stale = ["FENCE.CHECK lock 1 RECEIPT", "FENCE.WRITE lock 1 data x", "FENCE.CALL lock 1 INCR count", WRITE];
            assert_eq!(me.run(form, &stale), ["FENCED", "FENCED", "FENCED", "NORECEIPT"], "{form:?}");
            assert_eq!(me.run(form, &["LOCK.ACQUIRE lock you 1000 DEFER", WRITE]), ["ok", "NORECEIPT"], "{form:?}");
        }
    }

    /// A script that resets a fence deletes it after `FENCED`.
    fn a_fence_is_not_compared_without_a_receipt(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        cmd!(me.conn, "FENCE.ADVANCE", "fence", 2).token();
        assert_eq!(me.run(Form::Script, &["FENCE.ADVANCE fence 1"]), ["NORECEIPT"]);
    }

    /// In one packet, so that the server runs them back to back.
    fn neither_a_receipt_nor_a_refusal_reaches_the_next_transaction(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        let aborted = args!["EVAL", "redis.call('FENCE.CHECK', 'lock', ARGV[1], 'RECEIPT') error('ends')", 0, me.token];
        let outside = args!["FENCE.CHECK", "lock", format!("{}:DEFER", me.token)];
        for (first, second) in FORMS.into_iter().flat_map(|first| FORMS.map(|second| (first, second))) {
            for before in [me.requests(first, &[RECEIPT]), vec![aborted.clone()], vec![outside.clone()]] {
                let replies = me.conn.pipeline(&[before, me.requests(second, &[WRITE])].concat());
                assert_eq!(outcomes(replies.last().unwrap()), ["NORECEIPT"], "{first:?}, {second:?}");
            }
            let replies = me.conn.pipeline(&[me.requests(first, &[WRITE]), me.requests(second, &[RECEIPT, WRITE])].concat());
            assert_eq!(outcomes(replies.last().unwrap()), ["ok"; 2], "{first:?}, {second:?}");
        }
    }

    /// The server runs postponed commands one after another, without reading them again.
    fn a_receipt_does_not_reach_a_script_that_was_postponed_with_it(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let me = Holder::on(&group.primary);
        let mut admin = group.primary.connect();
        cmd!(admin, "CLIENT", "PAUSE", FOREVER_MS, "WRITE").ok();
        let mut clients = [(1, RECEIPT), (2, WRITE)].map(|(postponed, command)| {
            let mut conn = group.primary.connect();
            conn.send(&me.requests(Form::Script, &[command])[0]);
            group.primary.wait_blocked_clients(postponed);
            conn
        });
        cmd!(admin, "CLIENT", "UNPAUSE").ok();
        let [first, second] = clients.each_mut().map(|conn| outcomes(&conn.recv(SOON)).concat());
        // On a busy machine, the replica can be missing by now.
        assert!([["ok", "NORECEIPT"], ["NOREPLICAS"; 2]].contains(&[&first, &second]), "{first}, {second}");
    }

    /// The server answers other clients during such a script, and renews its time.
    fn a_slow_script_keeps_its_receipt(kind: ServerKind) {
        const SLOW: &str = "
            local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
            redis.call('FENCE.CHECK', 'lock', ARGV[1], 'RECEIPT')
            local ends = now() + 200000
            while now() < ends do end
            return redis.call('FENCE.CALL', 'lock', ARGV[1], 'INCR', 'count')";
        let group = Group::start(kind, 1, FOREVER_MS);
        let (mut me, mut other) = (Holder::on(&group.primary), group.primary.connect());
        group.primary.config_set("busy-reply-threshold", "1");
        me.conn.send(args!["EVAL", SLOW, 0, me.token]);
        for _ in 0..100 {
            cmd!(other, "DISCARD").assert_err_prefix("ERR ");
        }
        assert_eq!(me.conn.recv(SOON).int(), 1);
    }

    fn another_module_needs_defer_on_each_change(kind: ServerKind) {
        let group = Group::start(kind, 1, FOREVER_MS);
        let other = group.primary.dir().join("other.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/module/other_module.c");
        output_of(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&other));
        let mut conn = group.primary.connect();
        cmd!(conn, "MODULE", "LOAD", other.to_str().unwrap()).ok();
        let granted = conn.cmd(words("OTHER.CALL LOCK.ACQUIRE lock me 600000 DEFER"));
        conn.cmd(words("OTHER.CALL LOCK.EXTEND lock me 600000")).assert_err_prefix("NORECEIPT ");
        cmd!(conn, "FENCE.CHECK", "lock", 1, "CONFIRM", granted.items()[0].text()).ok();
        assert_eq!(owner(&mut group.replicas[0].connect(), "lock").as_deref(), Some("me"));
    }

    fn in_a_pause_a_script_without_a_receipt_gets_no_queue_position(kind: ServerKind) {
        let group = Group::start(kind, 2, FOREVER_MS);
        let mut me = Holder::on(&group.primary);
        group.links[0].refuse();
        wait_state(&group.primary, "paused");
        assert_eq!(me.run(Form::Script, &["LOCK.ACQUIRE new me 1000 KEEP 60000"]), ["NORECEIPT"]);
        assert_eq!(stat(&group.primary, "waiters"), 0);
        assert_eq!(me.run(Form::Multi, &[RECEIPT, WRITE]), ["NOREPLICAS"; 2]);
    }

    fn a_server_that_does_not_wait_needs_no_receipt_and_its_aof_loads_on_one_that_does(kind: ServerKind) {
        let server = with_aof(kind).start();
        let mut me = Holder::on(&server);
        for (form, command) in FORMS.into_iter().flat_map(|form| CHANGES.map(|command| (form, plain(command)))) {
            assert_eq!(me.run(form, &[&command, WRITE]), ["ok"; 2], "{form:?}: {command}");
        }
        let count = cmd!(me.conn, "GET", "count");
        server.config_set(SETTING, &FOREVER_MS.to_string());
        cmd!(me.conn, "DEBUG", "LOADAOF").ok();
        assert_eq!(cmd!(me.conn, "GET", "count"), count);
        assert_eq!(owner(&mut me.conn, "new").as_deref(), Some("me"));
        me.conn.cmd(request("lock", "me", "")).assert_err_prefix("NOREPLICAS ");
    }
}
