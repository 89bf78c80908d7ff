//! `lockfence log`

use std::cmp::Reverse;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, LogEntry};
use lockfence_core::pattern;
use serde_json::{Value, json};

use crate::args::Log;
use crate::failure::{Failure, need_majority};
use crate::table::Narrow::{Goes, IsCut, Stays};
use crate::table::Table;
use crate::terminal::{Terminal, Tone};
use crate::text::{self, or_dash};
use crate::{durations, json, misplaced};

const DEFAULT_COUNT: u16 = 20;
const ALL: u16 = u16::MAX;

pub(crate) async fn run(admin: &Admin, args: &Log) -> Result<u8, Failure> {
    if args.reset {
        need_majority(&admin.reset_log().await)?;
        return Ok(0);
    }
    let count = match args.count.unwrap_or(DEFAULT_COUNT) {
        0 => ALL,
        count => count,
    };
    let answers = admin.log(if args.pattern.is_some() { ALL } else { count }.into()).await;
    let mut entries: Vec<(&str, &LogEntry)> = Vec::new();
    for at in &answers {
        entries.extend(at.answer.iter().flatten().map(|entry| (at.node.as_str(), entry)));
    }
    if let Some(pattern) = &args.pattern {
        entries.retain(|(_, entry)| pattern::matches(pattern.as_bytes(), &entry.lock));
        if entries.is_empty() {
            misplaced::warn(pattern);
        }
    }
    entries.sort_by_key(|(_, entry)| Reverse(entry.last));
    entries.truncate(count.into());
    if args.json {
        let entries = json::each(&entries, |(node, entry)| as_json(node, entry));
        json::print(&json!({ "entries": entries, "nodes": json::each(&answers, json::node) }))?;
    } else if answers.iter().any(|at| at.answer.is_ok()) {
        let terminal =
            Terminal::of_output().map(|room| if args.count.is_some() { room.scrolling() } else { room });
        text::print(&as_table(&entries, answers.len() > 1, terminal))?;
    }
    need_majority(&answers)?;
    Ok(0)
}

fn as_json(node: &str, entry: &LogEntry) -> Value {
    json!({
        "node": node,
        "event": entry.event,
        "count": entry.count,
        "first_ms": durations::since_1970(entry.first),
        "last_ms": durations::since_1970(entry.last),
        "db": entry.db,
        "lock": text::from_bytes(&entry.lock),
        "token": entry.token,
        "holder": entry.holder,
        "client": entry.client,
        "user": entry.user,
    })
}

fn as_table(entries: &[(&str, &LogEntry)], is_quorum: bool, terminal: Option<Terminal>) -> String {
    let columns = [
        (if terminal.is_some() { "AGO" } else { "TIME" }, Stays),
        ("EVENT", Stays),
        ("COUNT", Goes(5)),
        ("DB", Goes(1)),
        ("LOCK", IsCut),
        ("TOKEN", Goes(3)),
        ("HOLDER", IsCut),
        ("CLIENT", Goes(4)),
        ("USER", Goes(2)),
    ];
    let mut table = Table::new(columns.into_iter().chain(is_quorum.then_some(("SERVER", IsCut))));
    for (node, entry) in entries {
        let time = match terminal {
            Some(_) => durations::shown(entry.last.elapsed().unwrap_or_default()),
            None => humantime::format_rfc3339_seconds(entry.last).to_string(),
        };
        let cells = [
            time,
            entry.event.clone(),
            entry.count.to_string(),
            entry.db.to_string(),
            text::lock(&entry.lock),
            entry.token.to_string(),
            or_dash(entry.holder.clone()),
            or_dash(entry.client.clone()),
            or_dash(entry.user.clone()),
            (*node).to_owned(),
        ];
        table.add_row(if entry.event == "fenced" { Tone::Alarm } else { Tone::Plain }, cells);
    }
    table.render(terminal)
}
