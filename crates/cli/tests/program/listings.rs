//! Listings are true: their counts, their names, and at any size.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use lockfence_testkit::{Direction, Proxy, Server, by_length, cmd, send, wait_until};
use serde_json::Value;

use crate::common::*;

const ODD: &str = "\u{9b}\u{85}\u{2028}\u{202e}\u{7f}\u{e0001}";
/// So many rows are more than a pipe and its buffers hold.
const UNREAD: usize = 2_000;

fn hold(server: &Server, lock: impl AsRef<[u8]>) {
    cmd!(server.connect(), "LOCK.ACQUIRE", lock.as_ref(), "web/1", 600_000).token();
}

fn ran<'s>(servers: impl IntoIterator<Item = &'s Server>, args: &str) -> Ended {
    end(lockfence(servers).args(["--node-timeout", "1m"]).args(args.split(' '))).code(0).clone()
}

fn names_in_table(server: &Server) -> BTreeSet<String> {
    ran([server], "ls").out.lines().skip(1).map(|line| line.split("  ").next().unwrap().to_owned()).collect()
}

fn names_in_json(server: &Server) -> BTreeSet<String> {
    let name = |lock: &Value| lock["name"].as_str().unwrap().to_owned();
    ran([server], "ls --json").json()["locks"].as_array().unwrap().iter().map(name).collect()
}

#[test]
fn readers_beyond_the_lists_are_counted_on_a_quorum_and_named_as_missing() {
    let servers = three();
    for (server, readers) in servers.iter().zip([260, 250, 240]) {
        let mut conn = server.connect();
        for reader in 0..readers {
            cmd!(conn, "LOCK.ACQUIRE", "lock", format!("web/{reader}"), 600_000, "SHARED").token();
        }
    }
    ran(&servers, "ls").prints("web +249");
    assert_eq!(ran(&servers, "ls --json").says("--count 0").json()["locks"][0]["holder_count"], 250);
    assert_eq!(ran(&servers, "info lock --json").says("150 of the holders").json()["holder_count"], 250);
    ran(&servers, "info lock").says("150 of the holders are not listed; use --count 0");
    let all = ran(&servers, "info lock --json --count 0");
    assert_eq!((all.json()["holders"].as_array().unwrap().len(), all.err.as_str()), (250, ""));
}

#[test]
fn ordinary_names_are_printed_as_they_are() {
    let server = server();
    let names =
        ["บัญชี", "दिल्ली", "cafe\u{301} 9.41\u{202f}AM.png", "نامه\u{200c}ها", r"App\notify", "it's \"a\""];
    names.iter().for_each(|name| hold(&server, name));
    assert_eq!(names_in_table(&server), names.map(str::to_owned).into());
    assert_eq!(names_in_json(&server), names.map(str::to_owned).into());
}

#[test]
fn different_names_are_printed_differently() {
    let server = server();
    let names: [&[u8]; 10] =
        [b"a\xfe", b"a\xff", br"a\xff", br"a\x5cxff", b"a\\\xff", b"a\n", br"a\n", b"a", b"a ", b"a  b"];
    names.iter().for_each(|name| hold(&server, name));
    for printed in [names_in_table(&server), names_in_json(&server)] {
        assert!(printed.len() == names.len() && printed.contains(r"a\xfe"), "{printed:?}");
    }
}

#[test]
fn json_cannot_control_the_terminal() {
    let server = server();
    let name = format!("lock{ODD}");
    hold(&server, &name);
    cmd!(server.connect(), "FENCE.CHECK", &name, 1).assert_err_prefix("FENCED");
    for (args, field) in [
        ("ls", "/locks/0/name"),
        ("watch --count 1", "/locks/0/name"),
        (&format!("info {name}"), "/name"),
        ("log", "/entries/0/lock"),
        (&format!("break --yes {name}"), "/name"),
    ] {
        let ended = ran([&server], &format!("{args} --json"));
        assert!(ended.out.is_ascii() && ended.json().pointer(field).unwrap() == &name, "{ended:?}");
    }
}

#[test]
fn a_long_name_widens_only_its_own_row() {
    let server = server();
    hold(&server, "a".repeat(1_000));
    hold(&server, "b");
    ran([&server], "ls").prints("a  held").prints("\nb     held");
}

#[test]
fn break_with_a_pattern_gives_a_command_that_breaks_all_matches() {
    let server = server();
    ["job:1", "job:2 b", "job:2", "other"].iter().for_each(|name| hold(&server, name));
    end(lockfence([&server]).args(["break", "--yes", "free:*"])).code(1).says("nobody holds");
    let refused = end(lockfence([&server]).args(["break", "--yes", "job:*"]));
    let (_, command) =
        refused.code(125).says("not a pattern").says("--node").err.split_once("run: ").unwrap();
    let folder = Path::new(PROGRAM).parent().unwrap().display();
    let script = format!("PATH={folder}:$PATH; {}", command.replace("PATTERN", "job:*"));
    end(with_usual_signals("sh").env("LOCKFENCE_NODES", server.url()).args(["-c", &script])).code(0);
    assert_eq!(names_in_table(&server), ["other".to_owned()].into());
}

/// `LOCK.LIST` would need 80 s, and the server reschedules each held lock after a minute, so the cursor would never return to 0.
#[test]
#[ignore = "long: make test-all"]
fn a_slow_client_lists_all_locks() {
    let (server, locks) = (server(), 20_000);
    let mut conn = server.connect();
    for n in 0..locks {
        cmd!(conn, "LOCK.ACQUIRE", format!("job:{n}"), "web/1", 600_000).token();
    }
    let proxy = Proxy::to(&server);
    proxy.delay(Direction::ToClient, Duration::from_secs(2));
    let listing = start(at(&proxy.url()).args(["--node-timeout", "1m", "ls"]));
    wait_until("a scan", 2 * LONG, || has_run(&server, "scan"), |has_scanned| *has_scanned);
    proxy.pass();
    assert_eq!(listing.end().code(0).out.lines().filter(|line| line.starts_with("job:")).count(), locks);
}

/// The most memory that the program has used when it prints its last locks, in bytes.
fn peak_memory(server: &Server, args: &str, locks: usize) -> usize {
    let mut program = lockfence([server]);
    let mut child =
        program.args(["--node-timeout", "1m"]).args(args.split(' ')).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut rows = lines.filter(|line| line.as_ref().unwrap().contains("lock:{acct:"));
    // The rest does not fit in the pipe, so the program is still running.
    rows.nth(locks - UNREAD - 1).unwrap().unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    assert_eq!(rows.count(), UNREAD);
    assert!(child.wait().unwrap().success());
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
    peak.trim().parse::<usize>().unwrap() * 1_024
}

#[test]
#[ignore = "long: make test-all"]
fn a_lock_takes_less_than_500_bytes_to_list() {
    let (server, few, many) = (server(), 2 * UNREAD, by_length(20_000, 20_000, 1_000_000));
    let (mut conn, mut peaks) = (server.connect(), Vec::new());
    for (from, to) in [(0, few), (few, many)] {
        for batch in Vec::from_iter(from..to).chunks(1_000) {
            for n in batch {
                send!(
                    conn,
                    "LOCK.ACQUIRE",
                    format!("lock:{{acct:{n}}}"),
                    format!("web:1/{n:032x}"),
                    3_600_000
                );
            }
            for _ in batch {
                conn.recv(LONG).token();
            }
        }
        peaks.push(["ls", "ls --json"].map(|args| peak_memory(&server, args, to)));
    }
    for (small, large) in peaks[0].into_iter().zip(peaks[1]) {
        assert!(large < small + 450 * (many - few), "{peaks:?}");
    }
}
