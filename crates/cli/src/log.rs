//! `lockfence log`

use std::cmp::Reverse;

use lockfence_client::admin::{Admin, LogEntry};
use serde_json::{Value, json};

use crate::args::Log;
use crate::failure::{Failure, need_majority};
use crate::text::{self, or_dash};
use crate::{durations, json};

pub(crate) async fn run(admin: &Admin, args: &Log) -> Result<u8, Failure> {
    if args.reset {
        need_majority(&admin.reset_log().await)?;
        return Ok(0);
    }
    let count = usize::from(if args.count == 0 { u16::MAX } else { args.count });
    let answers = admin.log(count).await;
    let mut entries: Vec<(&str, &LogEntry)> = Vec::new();
    for at in &answers {
        entries.extend(at.answer.iter().flatten().map(|entry| (at.node.as_str(), entry)));
    }
    entries.sort_by_key(|(_, entry)| Reverse(entry.last));
    entries.truncate(count);
    if args.json {
        let entries = json::each(&entries, |(node, entry)| as_json(node, entry));
        json::print(&json!({ "entries": entries, "nodes": json::each(&answers, json::node) }))?;
    } else if answers.iter().any(|at| at.answer.is_ok()) {
        text::print(&as_table(&entries, answers.len() > 1))?;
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
        "lock": text::lossy(&entry.lock),
        "token": entry.token,
        "holder": entry.holder,
        "client": entry.client,
        "user": entry.user,
    })
}

fn as_table(entries: &[(&str, &LogEntry)], is_quorum: bool) -> String {
    let rows = entries.iter().map(|(node, entry)| {
        let mut row = vec![
            humantime::format_rfc3339_seconds(entry.last).to_string(),
            entry.event.clone(),
            entry.count.to_string(),
            entry.db.to_string(),
            text::lossy(&entry.lock),
            entry.token.to_string(),
            or_dash(entry.holder.clone()),
            or_dash(entry.client.clone()),
            or_dash(entry.user.clone()),
        ];
        row.extend(is_quorum.then(|| (*node).to_owned()));
        row
    });
    let headings = ["TIME", "EVENT", "COUNT", "DB", "LOCK", "TOKEN", "HOLDER", "CLIENT", "USER"];
    text::table(headings.into_iter().chain(is_quorum.then_some("SERVER")), rows)
}
