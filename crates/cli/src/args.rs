//! The command line and its help.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use lockfence_client::Wait;

use crate::failure::CONFLICT;
use crate::numbers::{parse_limit, within};
use crate::{durations, help};

/// Run commands under a distributed lock, and look at locks
#[derive(Debug, Parser)]
#[command(name = "lockfence", version, arg_required_else_help = false)]
#[command(after_long_help = help::ending("lockfence"))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) servers: Servers,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The servers that keep the locks.
#[derive(Args, Debug)]
#[command(next_help_heading = "Servers")]
pub(crate) struct Servers {
    /// A server: host:port, or redis://[user:password@]host[:port][/db]. Repeat it for a quorum. By default LOCKFENCE_NODES,
    /// or else REDIS_URL
    ///
    /// With TLS it is rediss://host, for a Unix socket redis+unix:///path, for Sentinel redis+sentinel://host,host/name, and
    /// for a cluster redis+cluster://host,host.
    ///
    /// Other users can see the options of a program (ps), but not its environment: put URLs with a password into
    /// LOCKFENCE_NODES, separated by spaces or commas. If a server asks for a password and its URL has none, it gets
    /// REDISCLI_AUTH.
    #[arg(long = "node", value_name = "URL", global = true)]
    pub(crate) nodes: Vec<String>,

    /// How long to wait for a server's answer: 1s, or a tenth of the ttl if that is less
    #[arg(long, value_name = "DURATION", value_parser = durations::parse, global = true)]
    pub(crate) node_timeout: Option<Duration>,

    /// Trust the certificate authorities in this file (PEM) instead of the system's
    ///
    /// A certificate of theirs that names no host, such as CN=redis, is accepted for any host, unless you add --tls-name.
    #[arg(long, alias = "cacert", value_name = "FILE", global = true)]
    pub(crate) tls_ca: Option<PathBuf>,

    /// The name in the servers' certificates, if it is not the host in their address
    #[arg(long, alias = "sni", value_name = "HOST", global = true)]
    pub(crate) tls_name: Option<String>,

    /// The client certificate (PEM), if the server asks for one
    #[arg(long, alias = "cert", value_name = "FILE", global = true)]
    pub(crate) tls_cert: Option<PathBuf>,

    /// The private key (PEM) of the client certificate
    #[arg(long, alias = "key", value_name = "FILE", global = true)]
    pub(crate) tls_key: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Run),

    /// List the locks that are held or waited for
    #[command(after_long_help = help::ending("ls"))]
    Ls(List),

    /// Show who holds a lock, and who waits for it
    #[command(override_usage = "lockfence info [OPTIONS] <LOCK>", after_long_help = help::ending("info"))]
    Info(Info),

    /// Take a lock from its holder
    ///
    /// The next client in the queue gets the lock. The lock's server rejects the old token at once. A separate fence, as on a
    /// quorum, rejects it only after the next holder has advanced that fence.
    #[command(override_usage = "lockfence break [OPTIONS] <LOCK>", after_long_help = help::ending("break"))]
    Break(Break),

    /// List the locks again and again, the most contended first
    ///
    /// In a terminal, q ends it.
    #[command(after_long_help = help::ending("watch"))]
    Watch(Watch),

    /// Show the latest fenced writes, expired leases and breaks
    #[command(after_long_help = help::ending("log"))]
    Log(Log),

    /// Check the servers and their replicas, and give a remedy for each finding
    ///
    /// Changes nothing. The last line says what a crash or a failover can cost.
    #[command(after_long_help = help::ending("doctor"))]
    Doctor {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },

    /// Print a shell completion script
    #[command(after_long_help = help::ending("completions"))]
    Completions {
        shell: Shell,
    },

    /// Print a manual page, or write all pages into a folder
    #[command(after_long_help = help::ending("man"))]
    Man(Man),
}

#[derive(Args, Debug)]
pub(crate) struct List {
    /// Only locks whose name matches: * is any text, ? any character
    #[arg(default_value = "*", hide_default_value = true)]
    pub(crate) pattern: OsString,

    /// Also free locks that the servers still remember
    #[arg(long, short)]
    pub(crate) all: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Info {
    /// The lock's name
    pub(crate) lock: OsString,

    /// How many holders and waiters to list; 0 lists all. By default 100, or as many as fit into the terminal
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = within(0..=u64::MAX))]
    pub(crate) count: Option<u64>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Break {
    /// The lock's name
    pub(crate) lock: OsString,

    /// Do not ask first
    #[arg(long, short)]
    pub(crate) yes: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Watch {
    #[command(flatten)]
    pub(crate) list: List,

    /// How long to wait between updates
    #[arg(long, short, value_name = "DURATION", default_value = "1s", value_parser = durations::parse)]
    pub(crate) interval: Duration,

    /// End after N updates, with the exit code of the last one
    #[arg(long, short, value_name = "N", allow_negative_numbers = true, value_parser = within(1..=u64::MAX))]
    pub(crate) count: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct Log {
    /// Only locks whose name matches: * is any text, ? any character
    pub(crate) pattern: Option<OsString>,

    /// How many entries to show, the newest first; 0 shows all. By default 20, or as many as fit into the terminal
    #[arg(long, short, short_alias = 'n', value_name = "N", allow_negative_numbers = true, value_parser = within(0..=u16::MAX))]
    pub(crate) count: Option<u16>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Empty the log instead
    #[arg(long, conflicts_with_all = ["pattern", "count", "json"])]
    pub(crate) reset: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Man {
    /// The command whose page to print, or an existing folder for all pages
    #[arg(value_name = "COMMAND|FOLDER", conflicts_with = "dir")]
    pub(crate) what: Option<PathBuf>,

    /// Create this folder, and write all pages into it
    #[arg(long, value_name = "FOLDER")]
    pub(crate) dir: Option<PathBuf>,
}

/// Run a command while holding a lock
///
/// Waits for the lock, runs the command, and releases the lock when the command ends. While the command runs, the lock is
/// renewed. If it is lost, the command and everything it started are stopped.
///
/// The command finds the lock's name in LOCKFENCE_LOCK and its fencing token in LOCKFENCE_TOKEN. FENCE.WRITE and FENCE.CALL
/// reject the token as soon as another client has the lock.
#[derive(Args, Debug)]
#[command(
    override_usage = "lockfence run [OPTIONS] --lock <NAME> -- <COMMAND> [ARGUMENT]...",
    after_long_help = help::ending("run")
)]
pub(crate) struct Run {
    /// The lock's name
    #[arg(long, short, value_name = "NAME")]
    pub(crate) lock: OsString,

    /// Wait at most this long for the lock, such as 30s or 5m
    #[arg(long, short, value_name = "DURATION", default_value = "forever", value_parser = durations::parse_wait)]
    pub(crate) wait: Wait,

    /// Give up at once if another client holds the lock
    #[arg(long, short, conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// How long the lock stays taken if this machine crashes; at least 10ms
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::parse)]
    pub(crate) ttl: Duration,

    /// When lockfence stops the command: how long it may take to end after TERM, before it gets KILL. By default 5s, or less
    /// if the lease would end first
    #[arg(long, value_name = "DURATION", value_parser = durations::parse)]
    pub(crate) grace: Option<Duration>,

    /// Leave the lock taken for at least this long, even if the command ends sooner: for cron on several machines
    #[arg(long, value_name = "DURATION", value_parser = durations::parse)]
    pub(crate) hold_at_least: Option<Duration>,

    /// Stop the command, so that it has ended after this time: for work that may hang
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_above_zero)]
    pub(crate) max_hold: Option<Duration>,

    /// Share the lock with other clients that use --shared
    #[arg(long, conflicts_with = "limit")]
    pub(crate) shared: bool,

    /// Let N clients hold the lock at once; they must all use the same N. Not with a quorum
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_limit)]
    pub(crate) limit: Option<u32>,

    /// Begin only when N replicas have the lock, so that a failover does not lose it. Waits 5 s for them. Not with a quorum
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = within(0..=u32::MAX))]
    pub(crate) min_replicas: Option<u32>,

    /// Begin only when the lock is on the server's disk, so that a crash does not lose it. Not with a quorum
    #[arg(long)]
    pub(crate) fsync: bool,

    /// The name that others see as the holder; by default the host name and process number
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,

    /// The exit code if another client holds the lock
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = CONFLICT)]
    #[arg(allow_negative_numbers = true, value_parser = within(0..=u8::MAX))]
    pub(crate) conflict_exit_code: u8,

    /// Do not report a held lock or an outage during the wait, and do not warn about options
    #[arg(long, short)]
    pub(crate) quiet: bool,

    /// Say when the lock is requested, acquired and released
    #[arg(long, short, conflicts_with = "quiet")]
    pub(crate) verbose: bool,

    /// The command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
}
