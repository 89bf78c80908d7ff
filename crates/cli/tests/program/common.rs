//! Starts the program and reads what it prints. Nothing waits forever.

use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use lockfence_testkit::{Reply, Server, ServerKind, cmd, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Longer than anything takes on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(60);
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_lockfence");

pub(crate) fn server() -> Server {
    Server::start(ServerKind::System)
}

/// Servers that a test may kill.
pub(crate) fn three() -> [Server; 3] {
    [(); 3].map(|()| Server::builder(ServerKind::System).may_die().start())
}

/// `lockfence` with these servers.
pub(crate) fn lockfence<'s>(servers: impl IntoIterator<Item = &'s Server>) -> Command {
    let urls: Vec<String> = servers.into_iter().map(Server::url).collect();
    at(&urls.join(","))
}

pub(crate) fn at(urls: &str) -> Command {
    let mut command = with_usual_signals(PROGRAM);
    command.env("LOCKFENCE_NODES", urls);
    command
}

/// Tests may run in the background of a script, which ignores Ctrl-C. The caller's servers are not the tests'.
pub(crate) fn with_usual_signals(program: &str) -> Command {
    let mut command = Command::new("env");
    command.args(["--default-signal", program]);
    for variable in ["LOCKFENCE_NODES", "REDIS_URL", "REDISCLI_AUTH"] {
        command.env_remove(variable);
    }
    command
}

/// `lockfence run --lock lock … -- sh -c script`
pub(crate) fn run_sh<'s>(
    servers: impl IntoIterator<Item = &'s Server>,
    options: &str,
    script: &str,
) -> Command {
    let mut command = lockfence(servers);
    command.args(["run", "--lock", "lock"]).args(options.split_whitespace()).args(["--", "sh", "-c", script]);
    command
}

/// A command that prints `working`, needs a moment to stop after a signal, and then prints the lock's state.
pub(crate) fn slow_worker(server: &Server) -> String {
    const SCRIPT: &str = "
        trap 'stop=1' TERM HUP INT ALRM
        turns=$(seq 3000)
        echo working
        for _ in $turns; do [ $stop ] || sleep 0.02; done
        trap '' TERM HUP INT
        until sleep 0.2; do :; done
        echo stopped while $(redis-cli -p $1 LOCK.INFO lock | grep -x -e held -e free)";
    let file = server.dir().join("worker.sh");
    std::fs::write(&file, SCRIPT).unwrap();
    format!("sh {} {}", file.display(), server.port())
}

/// How a program ended.
#[derive(Clone, Debug)]
pub(crate) struct Ended {
    /// As shells report it: 128 + n for signal n.
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ended {
    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap()
    }

    #[track_caller]
    pub(crate) fn code(&self, code: i32) -> &Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    #[track_caller]
    pub(crate) fn prints(&self, text: &str) -> &Self {
        assert!(self.out.contains(text), "expected {text:?} in {self:?}");
        self
    }

    #[track_caller]
    pub(crate) fn says(&self, text: &str) -> &Self {
        assert!(self.err.contains(text), "expected {text:?} in {self:?}");
        self
    }
}

/// A program that runs. It is killed when this is dropped.
pub(crate) struct Running {
    child: Child,
    out: Receiver<String>,
    err: Receiver<String>,
}

#[track_caller]
pub(crate) fn start(command: &mut Command) -> Running {
    start_with_errors_to(command, Stdio::piped())
}

#[track_caller]
pub(crate) fn start_with_errors_to(command: &mut Command, errors: Stdio) -> Running {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
    let out = lines(child.stdout.take().unwrap());
    let err = child.stderr.take().map_or_else(|| channel().1, lines);
    Running { child, out, err }
}

/// Runs a program to its end.
#[track_caller]
pub(crate) fn end(command: &mut Command) -> Ended {
    start(command).end()
}

impl Running {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// The next line that it prints.
    #[track_caller]
    pub(crate) fn line(&self) -> String {
        self.out
            .recv_timeout(LONG)
            .unwrap_or_else(|_| panic!("no line; errors: {:?}", self.err.try_iter().collect::<Vec<_>>()))
    }

    /// The next line that it prints, or `None` if its output ends first.
    #[track_caller]
    pub(crate) fn line_or_end(&self) -> Option<String> {
        let line = self.out.recv_timeout(LONG);
        assert_ne!(line, Err(RecvTimeoutError::Timeout));
        line.ok()
    }

    /// The next message on the standard error output.
    #[track_caller]
    pub(crate) fn message(&self) -> String {
        self.err.recv_timeout(LONG).unwrap()
    }

    pub(crate) fn close_input(&mut self) {
        drop(self.child.stdin.take());
    }

    /// Closes the input and waits for the end.
    #[track_caller]
    pub(crate) fn end(mut self) -> Ended {
        self.close_input();
        let status =
            wait_until("the program to end", LONG, || self.child.try_wait().unwrap(), Option::is_some)
                .unwrap();
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap());
        Ended { code, out: rest(&self.out), err: rest(&self.err) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lines(from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        BufReader::new(from).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    lines
}

/// A process that the program left behind may keep the pipe open: it is not waited for.
fn rest(lines: &Receiver<String>) -> String {
    std::iter::from_fn(|| lines.recv_timeout(Duration::from_secs(5)).ok()).map(|line| line + "\n").collect()
}

/// The cells of a table's line.
pub(crate) fn cells(line: &str) -> Vec<&str> {
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

pub(crate) fn info(server: &Server, lock: &str) -> Reply {
    cmd!(server.connect(), "LOCK.INFO", lock)
}

pub(crate) fn has_run(server: &Server, command: &str) -> bool {
    cmd!(server.connect(), "INFO", "commandstats")
        .text()
        .to_lowercase()
        .contains(&format!("cmdstat_{command}:"))
}

pub(crate) fn is_free(server: &Server) -> bool {
    let reply = info(server, "lock");
    reply.is_nil() || reply.field("state").text() == "free"
}

#[track_caller]
pub(crate) fn wait_waiters(server: &Server, count: i64) {
    let waiters = || {
        Some(info(server, "lock"))
            .filter(|reply| !reply.is_nil())
            .map_or(0, |reply| reply.field("waiters").int())
    };
    wait_until("so many waiters", LONG, waiters, |seen| *seen == count);
}

/// Another client takes the lock.
#[track_caller]
pub(crate) fn take(server: &Server, owner: &str) {
    assert!(cmd!(server.connect(), "LOCK.ACQUIRE", "lock", owner, 600_000).token() > 0);
}

/// The children of a process's first thread, oldest first.
pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let list = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
    list.split_whitespace().map(|child| Pid::from_raw(child.parse().unwrap())).collect()
}

#[track_caller]
pub(crate) fn wait_gone(process: &str) {
    let stat = || std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    wait_until("the process to be gone", LONG, stat, |stat| stat.is_empty() || stat.contains(") Z "));
}
