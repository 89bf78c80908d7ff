//! Hot locks, hung holders and deadlocks, as the troubleshooting page finds them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use lockfence_testkit::{
    Cluster, Conn, Sentinel, Server, ServerKind, cmd, module, released_module, send, wait_until,
};
use serde_json::{Value, json};

use crate::common::*;
use crate::manual::outline;
use crate::pages::{blocks, in_repository, scripts};

const DEADLOCK: &str = "possible deadlock";

fn hold(conn: &mut Conn, lock: &str, holder: &str) {
    cmd!(conn, "LOCK.ACQUIRE", lock, format!("{holder}/secret"), 600_000).token();
}

/// Joins the queue of a held lock.
fn queue(conn: &mut Conn, lock: &str, waiter: &str) {
    cmd!(conn, "LOCK.ACQUIRE", lock, format!("{waiter}/waits"), 600_000, "KEEP", 60_000).nil();
}

fn refused(conn: &mut Conn, lock: &str) {
    cmd!(conn, "LOCK.ACQUIRE", lock, "other/secret", 600_000).nil();
}

/// Gets a free lock after so many seconds in a library's queue.
fn hold_after(conn: &mut Conn, lock: &str, holder: &str, seconds: u64) {
    cmd!(conn, "LOCK.ACQUIRE", lock, format!("{holder}/secret"), 600_000, "WAITED", seconds * 1_000).token();
}

fn ran(mut program: Command, args: &str) -> Ended {
    end(program.args(["--node-timeout", "1m"]).args(args.split(' '))).code(0).clone()
}

/// The cells below a heading.
fn column(ended: &Ended, heading: &str) -> Vec<String> {
    let mut rows = ended.out.lines().map(cells);
    let index = rows.next().unwrap().iter().position(|cell| *cell == heading).expect(heading);
    rows.map(|row| row[index].to_owned()).collect()
}

/// Runs a block of the manual, with its messages in the output.
fn follow(server: &Server, script: &str) -> String {
    let folder = Path::new(PROGRAM).parent().unwrap().display();
    let script = script.replace("redis-cli", &format!("redis-cli -e -p {}", server.port()));
    let mut shell = with_usual_signals("bash");
    shell
        .env("LOCKFENCE_NODES", server.url())
        .args(["-ec", &format!("exec 2>&1; PATH={folder}:$PATH; {script}")]);
    end(&mut shell).code(0).out.clone()
}

#[track_caller]
fn assert_as_shown(printed: &str, heading: &str) {
    let shown = blocks("docs/operations.md", heading, "text").remove(0);
    assert_eq!(outline(printed), outline(&shown), "{printed}");
}

#[test]
fn the_page_finds_a_hot_lock() {
    let server = server();
    let mut conn = server.connect();
    hold(&mut conn, "lock:{acct:42}", "web1:933");
    hold_after(&mut conn, "lock:{stock}", "web3:4711", 2);
    let [watch, top] = scripts("A lock is hot");
    assert_as_shown(&follow(&server, &watch), "A lock is hot");
    assert!(follow(&server, &top).contains("lock:{stock}"));
}

#[test]
fn the_page_finds_a_hung_job() {
    let server = server();
    let mut conn = server.connect();
    hold(&mut conn, "lock:leader", "api2:17");
    queue(&mut conn, "lock:leader", "api1:52");
    hold(&mut conn, "lock:{report}", "cron1:815");
    end(lockfence([&server]).args("run --lock lock:{report} --wait 50ms --quiet -E 0 -- false".split(' ')))
        .code(0);
    let [find, ..] = scripts::<3>("A lock is stuck");
    assert_as_shown(&follow(&server, &find), "A lock is stuck");
}

#[test]
fn the_page_finds_and_ends_a_deadlock() {
    let server = server();
    let (mut conn, mut blocked) = (server.connect(), server.connect());
    hold(&mut conn, "lock:{acct:1}", "web1:933");
    hold(&mut conn, "lock:{acct:2}", "web3:4711");
    queue(&mut conn, "lock:{acct:2}", "web1:933");
    send!(blocked, "LOCK.ACQUIRE", "lock:{acct:1}", "web3:4711/waits", 600_000, "WAIT", 0);
    let [find, free] = scripts("A deadlock");
    let printed =
        wait_until("the report", LONG, || follow(&server, &find), |printed| printed.contains(DEADLOCK));
    assert_as_shown(&printed, "A deadlock");
    for args in ["ls", "ls --oldest", "watch -c 1"] {
        let ended = ran(lockfence([&server]), args);
        assert!(ended.says(DEADLOCK).out.lines().count() == 3 && !ended.err.contains("secret"), "{ended:?}");
    }
    let waits = json!([
        { "waiter": "web1:933", "lock": "lock:{acct:2}", "holder": "web3:4711" },
        { "waiter": "web3:4711", "lock": "lock:{acct:1}", "holder": "web1:933" },
    ]);
    for args in ["ls --json", "watch -c 1 --json"] {
        let found = &ran(lockfence([&server]), args).json()["deadlocks"][0];
        assert!(found["waits"] == waits && found["lasted_ms"].as_u64() >= Some(5_000), "{found}");
    }
    follow(&server, &free);
    blocked.recv(LONG).token();
    assert_eq!(ran(lockfence([&server]), "ls").err, "");
}

#[test]
fn nested_runs_with_one_name_deadlock_on_a_quorum() {
    let servers = three();
    let mut runs = [("ann", "x", "y"), ("bob", "y", "x")].map(|(name, first, second)| {
        let script = format!("echo ready; read x; exec {PROGRAM} run --name {name} -l {second} true");
        let run = start(lockfence(&servers).args(["run", "--name", name, "-l", first, "sh", "-c", &script]));
        run.line();
        run
    });
    runs.iter_mut().for_each(Running::close_input);
    let ended = wait_until(
        "the report",
        LONG,
        || ran(lockfence(&servers), "ls"),
        |ended| ended.err.contains(DEADLOCK),
    );
    ended.says("\n  ann waits for y, which bob holds\n  bob waits for x, which ann holds\n");
}

#[test]
fn oldest_sorts_by_hold_and_blames_no_holder_for_an_earlier_one() {
    let server = server();
    let mut conn = server.connect();
    let later = |lock: &str| {
        let held = || info(&server, lock).field("held-ms").int();
        let before = held();
        wait_until("time to pass", LONG, held, |held| *held > before + 100);
    };
    hold(&mut conn, "c", "hung");
    refused(&mut conn, "c");
    hold(&mut conn, "a", "earlier");
    refused(&mut conn, "a");
    later("c");
    hold(&mut conn, "b", "calm");
    later("b");
    cmd!(conn, "LOCK.RELEASE", "a", "earlier/secret").int();
    hold(&mut conn, "a", "new");
    let ended = ran(lockfence([&server]), "ls --oldest");
    assert_eq!(column(&ended, "HOLDER"), ["hung", "calm", "new"]);
    let blocked = column(&ended, "BLOCKED");
    assert!(blocked[0].ends_with(" ago") && blocked[1..] == ["-", "-"], "{ended:?}");
}

#[test]
fn watch_ranks_by_time_waited_and_keeps_a_hot_lock_that_is_free() {
    let server = server();
    let mut conn = server.connect();
    hold_after(&mut conn, "free", "web", 7_200);
    cmd!(conn, "LOCK.RELEASE", "free", "web/secret").int();
    hold_after(&mut conn, "hot", "web", 3_600);
    for lock in ["calm", "polled", "queued"] {
        hold(&mut conn, lock, "web");
    }
    refused(&mut conn, "polled");
    cmd!(conn, "LOCK.ACQUIRE", "queued", "late/waits", 600_000, "KEEP", 60_000, "WAITED", 1_000).nil();
    cmd!(conn, "SELECT", 1).ok();
    hold_after(&mut conn, "elsewhere", "web", 9_000);

    let ended = ran(lockfence([&server]), "watch -c 1");
    assert_eq!(column(&ended, "LOCK"), ["free", "hot", "queued", "polled", "calm"]);
    assert_eq!(column(&ended, "STATE")[..2], ["free", "held"]);
    assert_eq!(column(&ended, "LONGEST")[..2], ["2h", "1h"]);
    assert_eq!(column(&ended, "REFUSED"), ["0", "0", "0", "1", "0"]);
    assert_eq!(column(&ran(lockfence([&server]), "watch -c 1 --all"), "LOCK"), column(&ended, "LOCK"));
    assert_eq!(column(&ran(lockfence([&server]), "watch -c 1 [ch]*"), "LOCK"), ["hot", "calm"]);
    assert_eq!(
        column(&ran(at(&format!("127.0.0.1:{}/1", server.port())), "watch -c 1"), "LOCK"),
        ["elsewhere"]
    );

    let update = ran(lockfence([&server]), "watch -c 1 --json").json();
    let names =
        |list: &str| Value::from_iter(update[list].as_array().unwrap().iter().map(|one| one["name"].clone()));
    assert_eq!(names("locks"), json!(["hot", "queued", "polled", "calm"]));
    assert_eq!(names("top"), json!(["free", "hot", "queued", "polled"]));
    let (hot, polled) = (&update["top"][1], &update["top"][3]);
    assert_eq!([&hot["waits"], &hot["waited_ms"], &polled["refusals"]], [1, 3_600_000, 1]);
    assert_eq!(polled["holder"], "web");
}

#[test]
fn a_long_name_has_its_figures_in_one_row() {
    let (server, name) = (server(), "x".repeat(1_000));
    hold_after(&mut server.connect(), &name, "web", 3_600);
    for args in ["watch -c 1", &format!("watch -c 1 {name}")] {
        let ended = ran(lockfence([&server]), args);
        assert_eq!([column(&ended, "LOCK"), column(&ended, "WAITED")], [[name.as_str()], ["1h"]]);
    }
}

#[test]
fn a_quorum_counts_a_caller_once() {
    let servers = three();
    for server in &servers {
        hold_after(&mut server.connect(), "lock", "web", 3_600);
        refused(&mut server.connect(), "lock");
    }
    let figures = || {
        let ended = ran(lockfence(&servers), "watch -c 1");
        ["SERVERS", "WAITED", "REFUSED"].map(|heading| column(&ended, heading).join(","))
    };
    assert_eq!(figures(), ["3/3", "1h", "1"]);
    servers[0].kill9();
    assert_eq!(figures(), ["2/3", "1h", "1"]);
}

#[test]
fn watch_follows_sentinel_to_its_primary_and_database() {
    let primary = server();
    let mut conn = primary.connect();
    hold_after(&mut conn, "elsewhere", "web", 1);
    cmd!(conn, "SELECT", 2).ok();
    hold_after(&mut conn, "lock", "web", 3_600);
    let sentinel = Sentinel::of(&primary).name("mymaster").start();
    let url = format!("redis+sentinel://127.0.0.1:{}/mymaster/2", sentinel.server().port());
    assert_eq!(column(&ran(at(&url), "watch -c 1"), "WAITED"), ["1h"]);
}

#[test]
#[ignore = "long: make test-all"]
fn watch_ranks_the_locks_of_all_shards() {
    let cluster = Cluster::start(ServerKind::System);
    for (shard, lock, hours) in [(0, "b", 1), (1, "c", 3), (2, "a", 2)] {
        hold_after(&mut cluster.node(shard).connect(), lock, "web", hours * 3_600);
    }
    for url in [cluster.node(0).url(), format!("redis+cluster://127.0.0.1:{}", cluster.node(1).port())] {
        let ended = ran(at(&url), "watch -c 1");
        assert_eq!([column(&ended, "LOCK"), column(&ended, "WAITED")], [["c", "a", "b"], ["3h", "2h", "1h"]]);
    }
    assert!(cluster.nodes().iter().all(|node| !has_run(node, "scan")));
}

#[test]
fn only_all_scans_the_keys_and_an_exact_name_needs_no_listing() {
    let server = server();
    let mut conn = server.connect();
    let acquire = |n| ["LOCK.ACQUIRE", &format!("lock:{n}"), "web/1", "600000"].map(str::to_owned).to_vec();
    conn.pipeline(&Vec::from_iter((0..2_500).map(acquire)));
    for args in ["ls lock:7", "ls --all lock:7", "watch -c 1 lock:7"] {
        assert_eq!(column(&ran(lockfence([&server]), args), "LOCK"), ["lock:7"]);
    }
    assert!(!has_run(&server, "lock.list"));
    for args in ["ls", "ls --oldest", "watch -c 1 lock:*"] {
        assert_eq!(column(&ran(lockfence([&server]), args), "LOCK").len(), 2_500);
    }
    assert!(!has_run(&server, "scan"));
    ran(lockfence([&server]), "ls --all");
    assert!(has_run(&server, "scan"));
}

/// `ls` and `watch` scan the keys, and say why they have no figures.
fn assert_works_without_new_commands(server: &Server, url: &str, remedy: &str) {
    let mut conn = server.connect();
    for lock in ["calm", "free", "queued"] {
        hold(&mut conn, lock, "web");
    }
    cmd!(conn, "LOCK.RELEASE", "free", "web/secret").int();
    queue(&mut conn, "queued", "late");
    let ls = ran(at(url), "ls");
    assert!(column(&ls, "LOCK") == ["calm", "queued"] && ls.err.is_empty(), "{ls:?}");
    assert_eq!(column(&ran(at(url), "watch -c 1"), "LOCK"), ["queued", "calm"]);
    for args in ["watch -c 2 -i 1ms", "ls --oldest"] {
        let ended = ran(at(url), args);
        assert_eq!(ended.prints("WAITERS\n").says(remedy).err.lines().count(), 1, "{ended:?}");
    }
    assert!(ran(at(url), "watch -c 1 --json").json()["top"].is_null());
    cmd!(conn, "LOCK.ACQUIRE", b"\xff1", "web/secret", 600_000).token();
    end(at(url).arg("ls").arg(OsStr::from_bytes(b"\xff*"))).code(0).prints(r"\xff1");
}

#[test]
fn a_user_with_the_permissions_of_2_0_0_gets_no_figures() {
    let server = server();
    cmd!(server.connect(), "ACL", "SETUSER", "old", "on", ">secret", "~*", "+scan", "+lock.info").ok();
    let url = format!("redis://old:secret@127.0.0.1:{}", server.port());
    assert_works_without_new_commands(&server, &url, "lock.top");
    cmd!(server.connect(), "ACL", "SETUSER", "old", "+lock.top").ok();
    assert_eq!(ran(at(&url), "watch -c 1").prints("WAITS/S").err, "");
}

#[test]
fn a_user_that_may_not_read_locks_gets_an_error_instead_of_an_empty_list() {
    let server = server();
    let mut conn = server.connect();
    hold(&mut conn, "lock:a", "web");
    hold(&mut conn, "private", "web");
    cmd!(conn, "ACL", "SETUSER", "ops", "on", ">secret", "~*", "+@all", "-lock.info").ok();
    let url = format!("redis://ops:secret@127.0.0.1:{}", server.port());
    for args in ["ls", "watch -c 1"] {
        end(at(&url).args(args.split(' '))).code(125).says("lock.info");
    }
    cmd!(conn, "ACL", "SETUSER", "ops", "(+lock.info ~lock:*)").ok();
    assert_eq!(column(&ran(at(&url), "ls"), "LOCK"), ["lock:a"]);
}

#[test]
fn json_spells_a_holder_alike_in_locks_and_top() {
    let server = server();
    let mut conn = server.connect();
    cmd!(conn, "LOCK.ACQUIRE", "lock", b"web\xff/secret", 600_000).token();
    refused(&mut conn, "lock");
    let update = ran(lockfence([&server]), "watch -c 1 --json").json();
    assert_eq!([&update["locks"][0]["holder"], &update["top"][0]["holder"]], [r"web\xff"; 2]);
}

#[test]
#[ignore = "long: make test-all"]
fn module_2_0_0_gives_no_figures() {
    let server = Server::builder(ServerKind::System).module(released_module("dbb2652d")).start();
    assert_works_without_new_commands(&server, &server.url(), "upgrade the module");
}

#[test]
#[ignore = "long: make test-all"]
fn the_picture_shows_a_real_run() {
    let folder = tempfile::tempdir().unwrap();
    let fresh = folder.path().join("watch.svg");
    let mut draw = Command::new(in_repository("scripts/picture-watch"));
    end(draw.arg(&fresh).env("LOCKFENCE_MODULE", module()).env("LOCKFENCE", PROGRAM)).code(0);
    // Only the figures, the order of the rows and the hot lock's holder depend on timing.
    let words = |path: &Path| {
        let picture = std::fs::read_to_string(path).unwrap();
        let texts = picture.lines().filter_map(|line| line.strip_suffix("</text>")?.split_once('>'));
        let texts =
            texts.map(|(_, text)| if text.starts_with("lock:{stock}") { "lock:{stock}" } else { text });
        BTreeSet::from_iter(texts.map(|text| outline(text).concat().join(" ")))
    };
    assert_eq!(words(&fresh), words(&in_repository("docs/watch.svg")));
}
