//! Users of Redis 7.0 who have more rights than their rules say: there, categories skip the commands of modules.

use super::remark::{Problem, Verdict};
use super::setup::Server;

/// A category that an operator may have taken from a user with `+@all`.
struct Category {
    name: &'static str,
    /// The server lists other rules than it was given, and users get parts of a category back. So it counts as taken if most
    /// of these commands are, which are rare and have little else in common. Each is followed by the other rules that include it.
    samples: &'static [&'static str],
    /// The module's commands in it that a client can use.
    usable: &'static str,
    /// Its internal ones. No client needs the first, so an operator who has taken that one has chosen the user's commands.
    internal: &'static str,
}

const CATEGORIES: [Category; 2] = [
    Category {
        name: "@write",
        samples: &[
            "psetex @write @string @slow",
            "lpushx @write @list @fast",
            "smove @write @set @fast",
            "hincrbyfloat @write @hash @fast",
            "zremrangebylex @write @sortedset @slow",
            "xsetid @write @stream @fast",
            "bitop @write @bitmap @slow",
            "pfmerge @write @hyperloglog @slow",
            "geosearchstore @write @geo @slow",
            "move @write @keyspace @fast",
            "function|restore function @write @scripting @slow",
        ],
        usable: "lock.acquire lock.extend lock.release lock.break fence.write fence.call fence.advance lf.handover lf.resume",
        internal: "lf.log lf.incomplete",
    },
    Category {
        name: "@admin",
        samples: &[
            "bgrewriteaof @admin @dangerous @slow",
            "failover @admin @dangerous @slow",
            "lastsave @admin @dangerous @fast",
            "pfselftest @admin @dangerous @slow @hyperloglog",
            "acl|deluser acl @admin @dangerous @slow",
            "client|no-evict client @admin @dangerous @slow @connection",
            "cluster|bumpepoch cluster @admin @dangerous @slow",
            "latency|graph latency @admin @dangerous @slow",
            "slowlog|reset slowlog @admin @dangerous @slow",
        ],
        usable: "lock.break lock.log lf.handover lf.resume",
        internal: "lf.run lf.probe lf.incomplete",
    },
];

const SEND: &str =
    "enter this line at the prompt of redis-cli, and then CONFIG REWRITE, or ACL SAVE with an ACL file";
const FOR_WORKERS: &str = ". If the user is a worker, append its commands from permissions.md to the line";
const BY_HAND: &str = "follow \"On Redis 7.0\" in permissions.md without this check, which needs +acl|list";
/// Without the module's own writes, the user `default` would skip still more of the AOF.
const AOF_FIRST: &str = "follow the remedy of the check aof, which also ends this finding";

/// One set of a user's rules: the first, or one in parentheses.
#[derive(Default)]
struct Selector<'a>(Vec<&'a [u8]>);

impl Selector<'_> {
    /// `command` is a name, followed by the other rules that include it.
    fn allows(&self, command: &str) -> bool {
        let names = |rule: &[u8]| command.split(' ').chain(["@all"]).any(|name| name.as_bytes() == rule);
        let mut rules = self.0.iter().filter_map(|rule| rule.split_first());
        rules.rfind(|(sign, rule)| b"+-".contains(sign) && names(rule)).is_some_and(|(sign, _)| *sign == b'+')
    }

    /// The categories that it lacks, except for the module's commands.
    fn gaps(&self) -> impl Iterator<Item = &'static Category> {
        CATEGORIES.iter().filter(|category| {
            category.samples.iter().filter(|sample| self.allows(sample)).count() <= category.samples.len() / 2
                && category.internal.split(' ').take(1).all(|command| self.allows(command))
                && category.usable.split(' ').any(|command| self.allows(command))
        })
    }

    /// The rules that close its gaps.
    fn denials(&self) -> Vec<String> {
        let mut rules = Vec::new();
        for command in self.gaps().flat_map(|gap| gap.usable.split(' ').chain(gap.internal.split(' '))) {
            let rule = format!("-{command}");
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
        rules
    }
}

/// A finding for each such user.
pub(super) fn problems(server: &Server) -> Vec<Problem> {
    match &server.report.users {
        None => Vec::new(),
        Some(Ok(users)) => users.iter().filter_map(|line| of_user(server, line)).collect(),
        Some(Err(why)) => vec![Problem {
            verdict: Verdict::Note,
            message: format!(
                "on Redis 7.0, read-only users may be able to write, but the users cannot be read: {why}"
            ),
            remedy: BY_HAND.into(),
        }],
    }
}

fn of_user(server: &Server, line: &[u8]) -> Option<Problem> {
    let (name, selectors) = parse(line)?;
    let has_gap = |name| selectors.iter().flat_map(Selector::gaps).any(|gap| gap.name == name);
    let (effect, hint) = match (has_gap("@write"), has_gap("@admin")) {
        (true, _) => ("lacks @write, but can write with the module's commands", FOR_WORKERS),
        (false, true) => ("lacks @admin, but can run LOCK.BREAK and the module's internal commands", ""),
        (false, false) => return None,
    };
    let risks_aof = name == b"default" && server.number("lockfence_aof_at_risk").is_ok_and(|risk| risk > 0);
    let remedy = if risks_aof {
        AOF_FIRST.to_owned()
    } else {
        format!("{SEND}{hint}: {}", set_user(name, &selectors))
    };
    Some(Problem {
        verdict: Verdict::Finding,
        message: format!(
            "the user {} {effect}, because categories skip modules on Redis 7.0",
            argument(name)
        ),
        remedy: remedy.into(),
    })
}

/// From `user name on ~* +@all -@write (~own:* +@all)`. No name or pattern has a space.
fn parse(line: &[u8]) -> Option<(&[u8], Vec<Selector<'_>>)> {
    let mut words = line.split(|byte| *byte == b' ').skip(1);
    let (name, mut selectors) = (words.next()?, vec![Selector::default()]);
    for mut word in words {
        if let Some(first) = word.strip_prefix(b"(") {
            selectors.push(Selector::default());
            word = first;
        }
        if let [b'+' | b'-', .., b')'] = word {
            word = word.strip_suffix(b")")?;
        }
        selectors.last_mut()?.0.push(word);
    }
    Some((name, selectors))
}

/// The command that closes all gaps of a user. Selectors in parentheses can only be replaced, and only all together.
fn set_user(name: &[u8], selectors: &[Selector]) -> String {
    let mut words = vec!["ACL SETUSER".to_owned(), argument(name)];
    words.extend(selectors.iter().take(1).flat_map(Selector::denials));
    let others = || selectors.iter().skip(1);
    if others().any(|selector| selector.gaps().next().is_some()) {
        words.push("clearselectors".to_owned());
        for selector in others() {
            let denials = selector.denials();
            let rules =
                Vec::from_iter(selector.0.iter().copied().chain(denials.iter().map(String::as_bytes)));
            words.push(argument(&[b"(", &*rules.join(&b' '), b")"].concat()));
        }
    }
    words.join(" ")
}

/// As the prompt of redis-cli reads it. It can control neither a shell nor a terminal.
fn argument(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.:@/".contains(byte);
    let spell = |byte: &u8| {
        let needs_no_escape = byte.is_ascii() && !byte.is_ascii_control() && !b"\"\\$`!".contains(byte);
        if needs_no_escape { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") }
    };
    let text: String = bytes.iter().map(spell).collect();
    if !bytes.is_empty() && bytes.iter().all(is_plain) { text } else { format!("\"{text}\"") }
}
