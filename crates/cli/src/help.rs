//! The examples and exit codes of each command, for `--help` and the manual pages.

const OF_RUN: &str = "  \
  117      another client holds the lock
  118      the lock was lost before the command exited, or --max-hold elapsed
  119      the servers are down or temporarily unavailable; a retry may help
  125      invalid usage or configuration, or the servers rejected the request
  126      the command cannot be executed
  127      the command was not found
  128 + n  the command was terminated by signal n
  other    the command's own exit code";

const OF_OTHERS: &str = "\
Other subcommands exit with 0, 119 or 125. In addition, info and break exit
with 1 if the lock is free, and doctor exits with 1 if it has findings.";

const OF_SERVERS: &str = "  \
  119  the servers are down or temporarily unavailable; a retry may help
  125  invalid usage or configuration, or the servers rejected the request";

/// The end of a command's long help.
pub(crate) fn ending(command: &str) -> String {
    let heading = if matches!(command, "lockfence" | "run") { "Exit codes of run" } else { "Exit codes" };
    format!("Examples:\n{}\n\n{heading}:\n{}", examples(command), exit_codes(command))
}

pub(crate) fn exit_codes(command: &str) -> String {
    match command {
        "ls" | "log" => format!("  0    success, even if there is nothing to list\n{OF_SERVERS}"),
        "watch" => format!("  0    q was pressed, or the last update of --count succeeded\n{OF_SERVERS}"),
        "info" => format!("  0    the lock is held\n  1    the lock is free\n{OF_SERVERS}"),
        "break" => {
            format!("  0    the lock was broken\n  1    the lock is free, or was not broken\n{OF_SERVERS}")
        }
        "doctor" => {
            "  0    there are no findings\n  1    there are findings\n  125  invalid usage".to_owned()
        }
        "completions" | "man" => {
            "  0    success\n  125  invalid usage, or the output cannot be written".to_owned()
        }
        _ => format!("{OF_RUN}\n\n{OF_OTHERS}"),
    }
}

pub(crate) fn examples(command: &str) -> String {
    let examples: &[(&str, &str)] = match command {
        "run" => &[
            ("run one deploy at a time across all hosts", "lockfence run --lock lock:deploy -- ./deploy.sh"),
            (
                "cron job on several hosts: one runs it for up to an hour, and the others exit with 0",
                "lockfence run -l lock:nightly -w 1m --ttl 6m --hold-at-least 5m --max-hold 1h -q -E 0 -- ./job.sh",
            ),
            ("stop a job that hangs", "lockfence run --lock lock:nightly --max-hold 1h -- ./nightly.sh"),
        ],
        "ls" => &[
            ("show who holds each lock", "lockfence ls"),
            ("find a hung holder", "lockfence ls --oldest"),
            ("list matching locks as JSON, including free ones", "lockfence ls 'lock:deploy:*' --all --json"),
        ],
        "info" => &[("list all holders and waiters of a lock", "lockfence info lock:deploy --count 0")],
        "break" => &[("break a lock without confirmation", "lockfence break lock:deploy --yes")],
        "watch" => &[
            ("find the hottest lock", "lockfence watch"),
            ("refresh matching locks every five seconds", "lockfence watch 'lock:deploy:*' --interval 5s"),
        ],
        "log" => &[("show the last five events for a lock", "lockfence log lock:deploy --count 5")],
        "doctor" => &[
            ("check one server and its replicas", "lockfence doctor --node 10.0.0.1:6379"),
            ("check a Sentinel deployment", "lockfence doctor --node redis+sentinel://s1,s2,s3/mymaster"),
        ],
        "completions" => &[("for bash, in ~/.bashrc", "source <(lockfence completions bash)")],
        "man" => &[
            ("read the man page for run", "lockfence man run | man -l -"),
            ("install all pages for the current user", "lockfence man --dir ~/.local/share/man/man1"),
        ],
        _ => &[
            ("set the server address", "export LOCKFENCE_NODES=redis://10.0.0.1:6379"),
            ("run one deploy at a time across all hosts", "lockfence run --lock lock:deploy -- ./deploy.sh"),
            ("show who holds each lock", "lockfence ls"),
            ("take a lock from its holder", "lockfence break lock:deploy"),
            ("check the servers", "lockfence doctor"),
            ("get help on a subcommand", "lockfence help run"),
        ],
    };
    Vec::from_iter(examples.iter().map(|(purpose, line)| format!("  # {purpose}\n  {line}"))).join("\n")
}
