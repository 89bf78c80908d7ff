//! Servers with data, whose faults `doctor` must report, and whose data its remedies must keep.

use std::time::Duration;
use std::{fs, thread};

use lockfence_testkit::{Server, cmd, redis_cli, wait_until};
use serde_json::Value;

use crate::common::*;
use crate::pages::turn_the_aof_on;

pub(crate) const PROMISE: &str = "loses no lock";

/// In a cluster, the keys belong to the first shard.
pub(crate) fn fill(primary: &Server) {
    let mut conn = primary.connect();
    cmd!(conn, "SET", "{b}data", "kept").ok();
    cmd!(conn, "LOCK.ACQUIRE", "{b}lock", "ann", 3_600_000).token();
}

#[track_caller]
pub(crate) fn assert_filled(server: &Server) {
    let mut conn = server.connect();
    assert_eq!(cmd!(conn, "GET", "{b}data").text(), "kept");
    assert_eq!(cmd!(conn, "LOCK.INFO", "{b}lock").field("state").text(), "held");
}

/// Waits until `doctor` advises these words in its list `findings`, `notes` or `not_checked`, and returns its last sentence.
#[track_caller]
pub(crate) fn advises(url: &str, list: &str, words: &str) -> String {
    let has_words = |remark: &Value| remark["remedy"].as_str().unwrap().contains(words);
    let report = wait_report(url, words, |report| {
        report[list].as_array().unwrap().iter().any(has_words)
            && is_empty(report, "findings") == (list != "findings")
    });
    report["risk"].as_str().unwrap().to_owned()
}

/// Waits until `doctor` has no remark, and returns its last sentence.
#[track_caller]
pub(crate) fn passes(url: &str) -> String {
    let is_clean =
        |report: &Value| ["findings", "notes", "not_checked"].iter().all(|list| is_empty(report, list));
    wait_report(url, "no remark", is_clean)["risk"].as_str().unwrap().to_owned()
}

#[track_caller]
fn wait_report(url: &str, what: &str, is_right: impl Fn(&Value) -> bool) -> Value {
    let ask = || {
        thread::sleep(Duration::from_millis(100));
        let ended = end(at(url).args(["doctor", "--json", "--node-timeout", "30s"]));
        ended.code(i32::from(!is_empty(&ended.json(), "findings"))).json()
    };
    wait_until(what, LONG * 2, ask, is_right)
}

fn is_empty(report: &Value, list: &str) -> bool {
    report[list].as_array().unwrap().is_empty()
}

#[track_caller]
pub(crate) fn send(server: &Server, command: &str) {
    server.connect().cmd(Vec::from_iter(command.split(' '))).no_err();
}

pub(crate) fn edit_file(server: &Server, change: impl Fn(String) -> String) {
    let file = server.dir().join("redis.conf");
    fs::write(&file, change(fs::read_to_string(&file).unwrap())).unwrap();
}

pub(crate) fn add_line(server: &Server, line: &str) {
    edit_file(server, |text| format!("{text}{line}\n"));
}

/// "With CONFIG SET and in redis.conf".
#[track_caller]
pub(crate) fn configure(server: &Server, setting: &str) {
    send(server, &format!("CONFIG SET {setting}"));
    add_line(server, setting);
}

#[track_caller]
pub(crate) fn follow_the_steps_for_the_aof(server: &Server) {
    let script = format!("redis-cli() {{ \"$CLI\" -p {} \"$@\"; }}\n{}", server.port(), turn_the_aof_on());
    end(with_usual_signals("bash").args(["-c", &script]).env("CLI", redis_cli().unwrap())).code(0);
}
