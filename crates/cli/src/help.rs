//! The examples and exit codes of each command, for `--help` and the manual pages.

const OF_RUN: &str = "  \
  117      another client holds the lock
  118      the lock was lost before the command ended, or --max-hold elapsed
  119      the servers are down, or refuse for now; trying again may help
  125      wrong usage or configuration, or the servers refuse the request
  126      the command cannot be executed
  127      the command was not found
  128 + n  signal n ended the command
  other    the command's own exit code";

const OF_OTHERS: &str = "\
Other commands end with 0, 119 or 125; info and break end with 1 if the lock
is free, and doctor if it has findings.";

const OF_SERVERS: &str = "  \
  119  the servers are down, or refuse for now; trying again may help
  125  wrong usage or configuration, or the servers refuse the request";

/// The end of a command's long help.
pub(crate) fn ending(command: &str) -> String {
    let heading = if matches!(command, "lockfence" | "run") { "Exit codes of run" } else { "Exit codes" };
    format!("Examples:\n{}\n\n{heading}:\n{}", examples(command), exit_codes(command))
}

pub(crate) fn exit_codes(command: &str) -> String {
    match command {
        "ls" | "log" => format!("  0    success, also if there is nothing to list\n{OF_SERVERS}"),
        "watch" => format!("  0    q was pressed, or the last update of --count succeeded\n{OF_SERVERS}"),
        "info" => format!("  0    the lock is held\n  1    the lock is free\n{OF_SERVERS}"),
        "break" => {
            format!("  0    the lock was broken\n  1    the lock is free, or was not broken\n{OF_SERVERS}")
        }
        "doctor" => "  0    there are no findings\n  1    there are findings\n  125  wrong usage".to_owned(),
        "completions" | "man" => {
            "  0    success\n  125  wrong usage, or the output cannot be written".to_owned()
        }
        _ => format!("{OF_RUN}\n\n{OF_OTHERS}"),
    }
}

pub(crate) fn examples(command: &str) -> String {
    let examples: &[(&str, &str)] = match command {
        "run" => &[
            ("one deploy at a time, on all machines", "lockfence run --lock deploy -- ./deploy.sh"),
            (
                "for cron on several machines: one runs it, the others end with 0",
                "lockfence run -l lock:nightly -w 1m --ttl 6m --hold-at-least 5m -q -E 0 -- ./nightly.sh",
            ),
            ("if the command may hang", "lockfence run --lock nightly --max-hold 1h -- ./nightly.sh"),
        ],
        "ls" => &[
            ("who holds which lock", "lockfence ls"),
            ("some locks, also free ones, for a script", "lockfence ls 'deploy:*' --all --json"),
        ],
        "info" => &[("all holders and waiters of a lock", "lockfence info deploy --count 0")],
        "break" => &[("take a lock from its holder, without a question", "lockfence break deploy --yes")],
        "watch" => &[("some locks, every five seconds", "lockfence watch 'deploy:*' --interval 5s")],
        "log" => &[("the last five events of a lock", "lockfence log deploy --count 5")],
        "doctor" => &[
            ("one server and its replicas", "lockfence doctor --node 10.0.0.1:6379"),
            ("a setup with Sentinel", "lockfence doctor --node redis+sentinel://s1,s2,s3/mymaster"),
        ],
        "completions" => &[("for bash, in ~/.bashrc", "source <(lockfence completions bash)")],
        "man" => &[
            ("read the page of run", "lockfence man run | man -l -"),
            ("install all pages for yourself", "lockfence man --dir ~/.local/share/man/man1"),
        ],
        _ => &[
            ("name the server", "export LOCKFENCE_NODES=redis://10.0.0.1:6379"),
            ("one deploy at a time, on all machines", "lockfence run --lock deploy -- ./deploy.sh"),
            ("who holds which lock", "lockfence ls"),
            ("take a lock from its holder", "lockfence break deploy"),
            ("check the servers", "lockfence doctor"),
            ("more about a command", "lockfence help run"),
        ],
    };
    Vec::from_iter(examples.iter().map(|(purpose, line)| format!("  # {purpose}\n  {line}"))).join("\n")
}
