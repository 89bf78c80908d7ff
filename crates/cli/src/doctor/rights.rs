//! Users of Redis 7.0 who have more rights than their rules say: there, categories skip the commands of modules.

use lockfence_client::admin::ExcessRights;

use super::commands::argument;
use super::remark::{Problem, Verdict};
use super::setup::Server;

const SEND: &str = "if the user has ACL selectors (rules in parentheses), follow \"On Redis 7.0\" in permissions.md. Otherwise enter the following command at the \
                    prompt of redis-cli, and save the change with CONFIG REWRITE (or ACL SAVE if you use an ACL file)";
const FOR_WORKERS: &str =
    ". If the user needs locks, append the lock permissions from permissions.md to this command";
const BY_HAND: &str = "grant +acl|users +acl|dryrun to the user that runs doctor, or check the users yourself as described under \"On Redis 7.0\" in permissions.md";
/// Without the module's own writes, the user `default` would skip still more of the AOF.
const AOF_FIRST: &str = "follow the remedy of the \"aof\" finding, which fixes this one too";

/// A finding for each such user.
pub(super) fn problems(server: &Server) -> Vec<Problem> {
    match &server.report.excess_rights {
        None => Vec::new(),
        Some(Ok(all)) => {
            let by_user = all.chunk_by(|one, next| one.user == next.user);
            by_user.filter_map(|excess| of_user(server, excess)).collect()
        }
        Some(Err(why)) => vec![Problem {
            verdict: Verdict::Note,
            message: format!(
                "on Redis 7.0, read-only users may be able to write, but the users cannot be read: {why}"
            ),
            remedy: BY_HAND.into(),
        }],
    }
}

fn of_user(server: &Server, excess: &[ExcessRights]) -> Option<Problem> {
    let name = &excess.first()?.user;
    let (effect, hint) = if excess.iter().any(|rights| rights.category == "@write") {
        ("lacks @write, but has write commands of the module", FOR_WORKERS)
    } else {
        ("lacks @admin, but has administrative commands of the module", "")
    };
    let risks_aof = name == b"default" && server.number("lockfence_aof_at_risk").is_ok_and(|risk| risk > 0);
    let remedy =
        if risks_aof { AOF_FIRST.to_owned() } else { format!("{SEND}{hint}: {}", set_user(name, excess)) };
    Some(Problem {
        verdict: Verdict::Finding,
        message: format!(
            "the user {} {effect}, because categories skip modules on Redis 7.0",
            argument(name)
        ),
        remedy: remedy.into(),
    })
}

/// The command that takes those rights away, unless they are in a selector.
fn set_user(name: &[u8], excess: &[ExcessRights]) -> String {
    let mut rules = Vec::new();
    for rule in excess.iter().flat_map(|rights| &rights.commands).map(|command| format!("-{command}")) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    format!("ACL SETUSER {} {}", argument(name), rules.join(" "))
}
