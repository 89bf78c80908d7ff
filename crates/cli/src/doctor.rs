//! `lockfence doctor`

mod checks;

use std::collections::BTreeSet;

use lockfence_client::admin::{Admin, Inspected};
use serde_json::{Value, json};

use self::checks::{Note, VERSION, Verdict};
use crate::failure::{FINDINGS, Failure};
use crate::terminal::{Terminal, Tone};
use crate::text::{self, one_line};
use crate::{json, locks};

pub(crate) async fn run(admin: &Admin, as_json: bool) -> Result<u8, Failure> {
    let nodes = admin.inspect().await;
    let asked = || locks::answered(&nodes).flatten().filter(|server| server.report.is_ok());
    let servers: Vec<&str> = asked().map(|server| server.address.as_str()).collect();
    let modules = Vec::from_iter(asked().filter_map(module_version).collect::<BTreeSet<_>>());
    let (findings, not_checked): (Vec<Note>, Vec<Note>) =
        checks::all(&nodes).into_iter().partition(|note| note.problem.verdict == Verdict::Finding);
    if as_json {
        json::print(&json!({
            "version": VERSION,
            "module_versions": modules,
            "servers": servers,
            "findings": json::each(&findings, fields),
            "not_checked": json::each(&not_checked, fields),
        }))?;
    } else {
        let notes: String = findings.iter().chain(&not_checked).map(paragraph).collect();
        let mut summary = vec![counted(servers.len(), "server"), counted(findings.len(), "finding")];
        summary.extend((!not_checked.is_empty()).then(|| format!("{} not checked", not_checked.len())));
        let modules = if modules.is_empty() { "unknown".to_owned() } else { one_line(modules.join(", ")) };
        text::print(&format!("program {VERSION}, module {modules}\n{notes}{}\n", summary.join(", ")))?;
    }
    Ok(if findings.is_empty() { 0 } else { FINDINGS })
}

fn module_version(server: &Inspected) -> Option<&str> {
    Some(server.report.as_ref().ok()?.info.as_ref().ok()?.get("lockfence_version")?)
}

fn fields(Note { server, check, problem }: &Note) -> Value {
    json!({ "server": server, "check": check, "message": problem.message, "remedy": problem.remedy })
}

fn paragraph(Note { server, check, problem }: &Note) -> String {
    let (verdict, tone) = match problem.verdict {
        Verdict::Finding => ("", Tone::Alarm),
        Verdict::NotChecked => ("not checked: ", Tone::Warning),
    };
    let line = one_line(format!("{server}: {check}: {verdict}{}", problem.message));
    let line = Terminal::of_output().map_or_else(|| line.clone(), |terminal| terminal.paint(&line, tone));
    format!("{line}\n  remedy: {}\n", problem.remedy)
}

fn counted(count: usize, thing: &str) -> String {
    match count {
        0 => format!("no {thing}s"),
        1 => format!("1 {thing}"),
        _ => format!("{count} {thing}s"),
    }
}
