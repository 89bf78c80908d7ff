//! Tables on a terminal.

use std::fs::File;
use std::io::Read as _;

use lockfence_testkit::{Server, cmd, wait_until};
use nix::pty::{Winsize, openpty};
use unicode_width::UnicodeWidthStr as _;

use crate::common::*;

const POD: &str = "billing-7d9f8b6c5-x2k4q:17";
const CLEAR: &str = "\x1b[H\x1b[2J";

/// 30 locks with a pod as their holder. The last one has 30 waiters, and has rejected a write.
fn busy_server() -> Server {
    let server = server();
    let mut conn = server.connect();
    for number in 1000..1030 {
        cmd!(conn, "LOCK.ACQUIRE", format!("lock:{{invoice:{number}}}"), format!("{POD}/1"), 600_000).token();
    }
    for number in 0..30 {
        cmd!(conn, "LOCK.ACQUIRE", "lock:{invoice:1029}", format!("{POD}/w{number}"), 1000, "KEEP", 60_000)
            .nil();
        cmd!(conn, "FENCE.CHECK", "lock:{invoice:1029}", number + 1).assert_err_prefix("FENCED");
    }
    server
}

/// What the program prints on a terminal of this size.
fn shown(server: &Server, args: &str, (columns, rows): (u16, u16), no_color: &str) -> String {
    let pty = openpty(&Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
    let mut program = lockfence([server]);
    program
        .args(args.split(' '))
        .env("TERM", "xterm")
        .env("NO_COLOR", no_color)
        .stderr(pty.slave.try_clone().unwrap())
        .stdout(File::from(pty.slave));
    let mut child = program.spawn().unwrap();
    drop(program);
    let mut printed = Vec::new();
    // The end of a terminal's output is an error.
    let _ = File::from(pty.master).read_to_end(&mut printed);
    child.wait().unwrap();
    String::from_utf8(printed).unwrap().replace(CLEAR, "")
}

#[test]
fn tables_fit_the_terminal() {
    let server = busy_server();
    cmd!(server.connect(), "LOCK.ACQUIRE", "a:请求".repeat(40), format!("{}/1", "宽".repeat(50)), 600_000)
        .token();
    for args in ["ls", "log", "watch -c 1", "info lock:{invoice:1029}"] {
        for (columns, rows) in [(80, 24), (40, 16), (12, 16), (200, 20)] {
            let text = shown(&server, args, (columns, rows), "1");
            assert!((3..rows.into()).contains(&text.lines().count()), "{args}\n{text}");
            assert!(text.lines().all(|line| line.width() <= columns.into()), "{args}\n{text}");
        }
    }
}

#[test]
fn a_small_terminal_shows_what_matters_and_says_what_is_missing() {
    let server = busy_server();
    let text = shown(&server, "watch -c 1", (80, 10), "1");
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[1].starts_with("lock:{invoice:1029}") && lines[1].contains(POD), "{text}");
    assert_eq!(lines[8], "(and 23 more; without MODE, STATE, LEFT, REFUSED, LONGEST; pipe for all)");
    assert!(shown(&server, "ls", (80, 10), "1").contains("(and 23 more; without MODE; pipe for all)"));
    let narrow = shown(&server, "ls", (50, 10), "1");
    assert!(narrow.contains('…') && narrow.contains("1000}"), "{narrow}");
    assert_eq!(shown(&server, "log -n 30", (200, 10), "1").lines().count(), 31);
    assert_eq!(end(lockfence([&server]).arg("ls")).code(0).out.lines().count(), 31);
}

#[test]
fn deadlocks_leave_room_for_the_table() {
    let server = busy_server();
    let mut conn = server.connect();
    for (holder, waiter) in (0..6).map(|number| (number, number ^ 1)) {
        cmd!(conn, "LOCK.ACQUIRE", format!("cycle:{holder}"), format!("web{holder}/1"), 600_000).token();
        cmd!(conn, "LOCK.ACQUIRE", format!("cycle:{holder}"), format!("web{waiter}/2"), 1000, "KEEP", 60_000)
            .nil();
    }
    let text = wait_until(
        "all three",
        LONG,
        || shown(&server, "watch -c 1", (50, 16), "1"),
        |text| text.contains("and 1 more;"),
    );
    assert_eq!((text.matches("possible deadlock").count(), text.lines().count()), (2, 15), "{text}");
}

#[test]
fn an_unusual_state_or_mode_is_never_left_out() {
    let server = busy_server();
    let mut conn = server.connect();
    cmd!(conn, "LOCK.ACQUIRE", "a:semaphore", format!("{POD}/1"), 600_000, "LIMIT", 3).token();
    cmd!(conn, "LOCK.BREAK", "lock:{invoice:1000}").int();
    let text = shown(&server, "ls --all", (70, 10), "1");
    assert!(text.contains("limit 3") && text.contains("free"), "{text}");
}

#[test]
fn colour_marks_what_needs_attention() {
    let server = busy_server();
    let text = shown(&server, "ls", (120, 40), "");
    let yellow: Vec<&str> = text.lines().filter(|line| line.starts_with("\x1b[33m")).collect();
    assert!(yellow.len() == 1 && yellow[0].contains("1029"), "{text}");
    assert!(shown(&server, "log", (120, 40), "").contains("\x1b[31m"));
    assert!(!shown(&server, "ls", (120, 40), "1").contains('\x1b'));
    assert!(!end(lockfence([&server]).arg("log")).out.contains('\x1b'));
}

#[test]
fn names_that_differ_in_two_places_show_both() {
    let server = server();
    for (region, invoice) in [(1, 10001), (1, 10002), (1, 20001), (2, 10001)] {
        let lock =
            format!("lock:{{tenant:acme-production:eu-west-{region}:invoice:{invoice}:pdf-render-and-send}}");
        cmd!(server.connect(), "LOCK.ACQUIRE", lock, format!("{POD}/1"), 600_000).token();
    }
    for columns in [70, 80, 100] {
        let text = shown(&server, "ls", (columns, 24), "1");
        let parts = ["1:invoice:10001", "1:invoice:10002", "1:invoice:20001", "2:invoice:10001"];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn a_line_that_is_cut_ends_with_a_mark() {
    let text = shown(&busy_server(), "ls", (20, 10), "1");
    assert!(text.lines().all(|line| line.ends_with('…')), "{text}");
}

#[test]
fn shortened_names_can_be_told_apart_and_the_last_line_says_so() {
    let server = server();
    for tenant in ["0000-3f2b8c1e-77aa-4e0b-9d31", "0000-a90d44e7-1b2c-4f6a-8e55"] {
        let lock = format!("lock:{{tenant:{tenant}}}:invoice:2026-12");
        cmd!(server.connect(), "LOCK.ACQUIRE", lock, format!("{POD}/1"), 600_000).token();
    }
    let text = shown(&server, "ls", (80, 24), "1");
    assert!(text.contains("3f2b") && text.contains("a90d") && text.contains("names shortened"), "{text}");
    assert!(!shown(&server, "ls", (200, 24), "1").contains("shortened"));
}

#[test]
fn owners_without_a_name_can_be_told_apart_but_are_never_shown_whole() {
    let server = server();
    let owners = ["worker-1", "worker-2", "worker-a-prod", "worker-b-prod", "worker-a-prod"];
    for (index, owner) in owners.into_iter().enumerate() {
        cmd!(server.connect(), "LOCK.ACQUIRE", format!("lock:{index}"), owner, 600_000).token();
        cmd!(server.connect(), "LOCK.ACQUIRE", "shared", owner, 600_000, "SHARED").token();
    }
    let expected = ["wo…-1", "wo…-2", "wor…rod", "wor…rod#2", "wor…rod"];
    for text in
        [shown(&server, "ls lock:*", (80, 24), "1"), end(lockfence([&server]).args(["ls", "lock:*"])).out]
    {
        let holders =
            Vec::from_iter(text.lines().skip(1).map(|line| line.split_whitespace().nth(3).unwrap()));
        assert_eq!(holders, expected, "{text}");
    }
    let info = end(lockfence([&server]).args(["info", "shared"]));
    assert!(expected.iter().all(|holder| info.out.contains(holder)), "{info:?}");
}
