//! The command line and its help.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, value_parser};
use clap_complete::Shell;
use lockfence_client::Wait;

use crate::failure::CONFLICT;
use crate::{durations, help};

/// The most holders that the module allows.
const HOLDERS_MAX: i64 = 1_000_000;

/// Run commands under a distributed lock, and inspect locks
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
    /// Server address, as host:port or redis://[user:password@]host[:port][/db]. Repeat for a quorum. Defaults to
    /// LOCKFENCE_NODES, then REDIS_URL
    ///
    /// Use rediss://host for TLS, redis+unix:///path for a Unix socket, redis+sentinel://host,host/name for Sentinel, and
    /// redis+cluster://host,host for Redis Cluster.
    ///
    /// Other users can see command-line arguments with ps, so put URLs that contain a password in the LOCKFENCE_NODES
    /// environment variable, separated by spaces or commas. If a server requires a password and its URL has none,
    /// REDISCLI_AUTH is used.
    #[arg(long = "node", value_name = "URL", global = true)]
    pub(crate) nodes: Vec<String>,

    /// How long to wait for a server to reply. Defaults to 1s, or a tenth of the TTL if that is less
    #[arg(long, value_name = "DURATION", value_parser = durations::parse, global = true)]
    pub(crate) node_timeout: Option<Duration>,

    /// Trust the CA certificates in this PEM file instead of the system trust store
    ///
    /// The server's certificate must name its host. For one with another name, such as CN=redis, add --tls-name.
    #[arg(long, alias = "cacert", value_name = "FILE", global = true)]
    pub(crate) tls_ca: Option<PathBuf>,

    /// Hostname to expect in server certificates, if it differs from the host in the URL
    #[arg(long, alias = "sni", value_name = "HOST", global = true)]
    pub(crate) tls_name: Option<String>,

    /// Client certificate (PEM), if the server requires one
    #[arg(long, alias = "cert", value_name = "FILE", global = true)]
    pub(crate) tls_cert: Option<PathBuf>,

    /// Private key (PEM) for the client certificate
    #[arg(long, alias = "key", value_name = "FILE", global = true)]
    pub(crate) tls_key: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Run),

    /// List the locks that have a holder or a waiter, and any possible deadlocks
    #[command(after_long_help = help::ending("ls"))]
    Ls(List),

    /// Show who holds a lock and who is waiting for it
    #[command(override_usage = "lockfence info [OPTIONS] <LOCK>", after_long_help = help::ending("info"))]
    Info(Info),

    /// Forcibly take a lock from its holder
    ///
    /// The lock goes to the next waiter, and the lock server rejects the old token immediately. A separate fence, as used
    /// with a quorum, rejects it only after the next holder has advanced that fence.
    #[command(override_usage = "lockfence break [OPTIONS] <LOCK>", after_long_help = help::ending("break"))]
    Break(Break),

    /// Show a live list of locks, most contended first
    ///
    /// WAITS/S, WAITED (in total), LONGEST and REFUSED cover about the last minute. Possible deadlocks follow the list.
    ///
    /// In a terminal, press q to quit.
    #[command(after_long_help = help::ending("watch"))]
    Watch(Watch),

    /// Show recently rejected writes, expired leases and broken locks
    #[command(after_long_help = help::ending("log"))]
    Log(Log),

    /// Check the servers and their replicas, and suggest a fix for each finding
    ///
    /// Does not change anything. The last line summarises what a crash or failover can lose.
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

    /// Print a man page, or write all man pages to a directory
    #[command(after_long_help = help::ending("man"))]
    Man(Man),
}

// The locks that `ls` and `watch` show.
#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// Show only locks that match this pattern, where * matches any text and ? any one character
    #[arg(default_value = "*", hide_default_value = true)]
    pub(crate) pattern: OsString,

    /// Include free locks that the servers have not deleted yet. This scans every key in the database
    #[arg(long, short)]
    pub(crate) all: bool,
}

#[derive(Args, Debug)]
pub(crate) struct List {
    #[command(flatten)]
    pub(crate) selection: Selection,

    /// List the longest holds first, and show when each last blocked another client. Useful for finding a hung holder
    #[arg(long, conflicts_with = "json")]
    pub(crate) oldest: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Info {
    /// Name of the lock
    pub(crate) lock: OsString,

    /// Number of holders and waiters to list, or 0 for all. Defaults to 100, or as many as fit in the terminal
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) count: Option<u64>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Break {
    /// Name of the lock
    pub(crate) lock: OsString,

    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Watch {
    #[command(flatten)]
    pub(crate) selection: Selection,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// How long to wait between updates
    #[arg(long, short, value_name = "DURATION", default_value = "1s", value_parser = durations::parse)]
    pub(crate) interval: Duration,

    /// Exit after N updates, with the exit code of the last one
    #[arg(long, short, value_name = "N", allow_negative_numbers = true, value_parser = value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct Log {
    /// Show only locks that match this pattern, where * matches any text and ? any one character
    pub(crate) pattern: Option<OsString>,

    /// Number of entries to show, newest first, or 0 for all. Defaults to 20, or as many as fit in the terminal
    #[arg(long, short, short_alias = 'n', value_name = "N", allow_negative_numbers = true)]
    pub(crate) count: Option<u16>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Clear the log instead of showing it
    #[arg(long, conflicts_with_all = ["pattern", "count", "json"])]
    pub(crate) reset: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Man {
    /// The subcommand whose page to print, or an existing directory to write all pages to
    #[arg(value_name = "COMMAND|DIR", conflicts_with = "dir")]
    pub(crate) what: Option<PathBuf>,

    /// Create this directory and write all pages to it
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

/// Run a command while holding a lock
///
/// Waits for the lock, renews it while the command runs, and releases it when the command exits. If the lock is lost, the
/// command and all of its descendants are stopped.
///
/// The command receives the lock name in LOCKFENCE_LOCK and its fencing token in LOCKFENCE_TOKEN. FENCE.WRITE and FENCE.CALL
/// reject the token as soon as another client has the lock. For several locks, use LOCKFENCE_LOCK_1, LOCKFENCE_TOKEN_1 and so
/// on, in the order of the options.
#[derive(Args, Debug)]
#[command(
    override_usage = "lockfence run [OPTIONS] --lock <NAME> -- <COMMAND> [ARGUMENT]...",
    after_long_help = help::ending("run")
)]
pub(crate) struct Run {
    /// Name of the lock. Repeat it to take several locks, either all or none
    #[arg(long = "lock", short, value_name = "NAME", required = true)]
    pub(crate) locks: Vec<OsString>,

    /// Wait at most this long for the lock, such as 30s or 5m
    #[arg(long, short, value_name = "DURATION", default_value = "forever", value_parser = durations::parse_wait)]
    pub(crate) wait: Wait,

    /// Give up immediately if another client holds the lock
    #[arg(long, short, conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// How long the lock stays held if this host crashes (minimum 10ms)
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::parse)]
    pub(crate) ttl: Duration,

    /// Time between SIGTERM and SIGKILL when the command has to be stopped. Defaults to 5s, or less if the lease would
    /// expire first. It can be at most a third of --ttl
    #[arg(long, value_name = "DURATION", value_parser = durations::parse)]
    pub(crate) grace: Option<Duration>,

    /// Keep the lock for at least this long, even if the command exits sooner. Useful for cron jobs on several hosts
    #[arg(long, value_name = "DURATION", value_parser = durations::parse)]
    pub(crate) hold_at_least: Option<Duration>,

    /// Limit how long the command can run, including the grace period. Useful for jobs that might hang
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_above_zero)]
    pub(crate) max_hold: Option<Duration>,

    /// Share the lock with other clients that use --shared
    #[arg(long, conflicts_with = "limit")]
    pub(crate) shared: bool,

    /// Allow up to N holders at a time (a semaphore). All clients must use the same N. Not supported on a quorum
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = value_parser!(u32).range(1..=HOLDERS_MAX))]
    pub(crate) limit: Option<u32>,

    /// Start the command only after N replicas have the lock, waiting up to 5s for them. A failover can still lose the lock
    /// or fenced writes. Not supported on a quorum
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) min_replicas: Option<u32>,

    /// Start the command only after the lock is on the server's disk, so that it survives a crash. Not supported on a quorum
    #[arg(long)]
    pub(crate) fsync: bool,

    /// Holder name to show to other clients. Defaults to the hostname and PID
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,

    /// Exit code to use if another client holds the lock
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = CONFLICT)]
    #[arg(allow_negative_numbers = true)]
    pub(crate) conflict_exit_code: u8,

    /// Do not report a held lock or an outage while waiting, and do not warn about options
    #[arg(long, short)]
    pub(crate) quiet: bool,

    /// Report when the lock is requested, acquired and released
    #[arg(long, short, conflicts_with = "quiet")]
    pub(crate) verbose: bool,

    /// The command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
}
