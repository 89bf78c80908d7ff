//! `lockfence doctor`

mod checks;
mod commands;
mod data;
mod durability;
mod elections;
mod empty_shards;
mod failover;
mod hosts;
mod ignored;
mod late;
mod moved;
mod remark;
mod replacement;
mod replicas;
mod risk;
mod setup;
mod slow;
mod valkey;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use self::checks::VERSION;
use self::remark::{Remark, Verdict};
use self::setup::{Server, Setup};
use crate::args::Servers;
use crate::failure::{FINDINGS, Failure};
use crate::json;
use crate::terminal::{Terminal, Tone};
use crate::text::{self, one_line};

pub(crate) async fn run(options: &Servers, as_json: bool) -> Result<u8, Failure> {
    let mut admin = options.admin()?;
    let first_attempt = admin.inspect_fully().await;
    let has_timeout = ignored::left_out(&first_attempt).iter().any(late::has_timeout);
    let all_nodes = if options.node_timeout.is_none() && has_timeout {
        if !as_json {
            text::say(
                "a request timed out; trying again with a longer timeout, which can take a minute or two",
            );
        }
        admin = admin.within(late::PATIENCE);
        admin.inspect_fully().await
    } else {
        first_attempt.clone()
    };
    let nodes = ignored::left_out(&empty_shards::left_out(&all_nodes));
    let (whole, mut setup) = (Setup::of(&all_nodes), Setup::of(&nodes));
    // Several nodes may lead to one server.
    let mut seen = BTreeSet::new();
    let addresses = whole.servers.iter().map(|server| server.address);
    let servers: Vec<&str> = addresses.filter(|address| seen.insert(*address)).collect();
    let modules = Vec::from_iter(whole.servers.iter().filter_map(module_version).collect::<BTreeSet<_>>());
    // This scans all keys, so it is done only if a check depends on it.
    if setup.servers.iter().any(|server| durability::vote_depends_on_quarantine(server, &setup)) {
        setup.locks = admin.list("*", 0).await;
    }
    let mut remarks = checks::all(&nodes, &setup);
    remarks.extend(ignored::remarks(&whole));
    let of_empty_shards = empty_shards::remarks(&all_nodes, &whole).into_iter();
    let (grave, harmless): (Vec<_>, Vec<_>) =
        of_empty_shards.partition(|remark| remark.problem.verdict == Verdict::Finding);
    remarks.extend(grave);
    let risk = risk::sentence(&setup, &remarks);
    remarks.extend(harmless);
    for (first, second) in first_attempt.iter().zip(&nodes) {
        remarks.extend(checks::late_answers(first, second, &remarks));
    }
    let [findings, notes, not_checked] = [Verdict::Finding, Verdict::Note, Verdict::NotChecked]
        .map(|verdict| Vec::from_iter(remarks.iter().filter(|remark| remark.problem.verdict == verdict)));
    if as_json {
        json::print(&json!({
            "version": VERSION,
            "module_versions": modules,
            "servers": servers,
            "findings": json::each(&findings, fields),
            "notes": json::each(&notes, fields),
            "not_checked": json::each(&not_checked, fields),
            "risk": risk,
        }))?;
    } else {
        let remarks: String = findings.iter().chain(&notes).chain(&not_checked).map(paragraph).collect();
        let mut summary = vec![counted(servers.len(), "server"), counted(findings.len(), "finding")];
        summary.extend((!not_checked.is_empty()).then(|| format!("{} not checked", not_checked.len())));
        let modules = if modules.is_empty() { "unknown".to_owned() } else { one_line(modules.join(", ")) };
        text::print(&format!(
            "program {VERSION}, module {modules}\n{remarks}{}\n{risk}\n",
            summary.join(", ")
        ))?;
    }
    Ok(if findings.is_empty() { 0 } else { FINDINGS })
}

fn module_version<'a>(server: &Server<'a>) -> Option<&'a str> {
    Some(server.report.info.as_ref().ok()?.get("lockfence_version")?)
}

fn fields(Remark { server, check, problem }: &&Remark) -> Value {
    json!({ "server": server, "check": check, "message": problem.message, "remedy": problem.remedy })
}

fn paragraph(Remark { server, check, problem }: &&Remark) -> String {
    let (verdict, tone) = match problem.verdict {
        Verdict::Finding => ("", Tone::Alarm),
        Verdict::Note => ("note: ", Tone::Warning),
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
