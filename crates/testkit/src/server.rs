//! A running server, with its process, port and folder.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::ports::PortLease;
use crate::process::{Process, describe};
use crate::{Conn, Received, Reply, ServerBuilder, ServerKind, args, redis_cli, wait_for};

/// How long a step of a healthy server may take on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
const START_WITHIN: Duration = Duration::from_secs(30);

/// A server for one test. It ends when this is dropped, and when the test program ends.
///
/// All methods take `&self`, so that threads can share it.
#[derive(Debug)]
pub struct Server {
    process: Mutex<Process>, // first: it must end before its folder is deleted
    setup: ServerBuilder,
    dir: Option<TempDir>,
    lease: PortLease,
}

#[derive(Debug)]
pub struct StartFailure {
    pub why: String,
    pub log: String,
}

impl fmt::Display for StartFailure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "server did not start: {}\n{}", self.why, self.log)
    }
}

impl std::error::Error for StartFailure {}

impl Server {
    /// Starts a server with the module and all defaults.
    #[track_caller]
    pub fn start(kind: ServerKind) -> Self {
        Self::builder(kind).start()
    }

    pub fn builder(kind: ServerKind) -> ServerBuilder {
        ServerBuilder::new(kind)
    }

    pub(crate) fn launch(setup: ServerBuilder) -> Result<Self, StartFailure> {
        const ATTEMPTS: u32 = 5;
        let mut attempt = 1;
        loop {
            match Self::launch_on(setup.clone(), PortLease::take()) {
                Err(failure) if attempt < ATTEMPTS && failure.is_port_clash() => attempt += 1,
                result => return result,
            }
        }
    }

    fn launch_on(setup: ServerBuilder, lease: PortLease) -> Result<Self, StartFailure> {
        let dir = tempfile::Builder::new().prefix("lockfence-").tempdir();
        let dir = dir.unwrap_or_else(|error| panic!("cannot create a folder for the server: {error}"));
        setup.write_files(dir.path(), lease.port());
        let process = spawn(&setup, dir.path())?;
        let server = Self { setup, dir: Some(dir), lease, process: Mutex::new(process) };
        server.wait_ready().inspect_err(|_| server.process().expect_end())?;
        Ok(server)
    }

    pub fn kind(&self) -> ServerKind {
        self.setup.kind
    }

    /// Its port on 127.0.0.1; the same after a restart.
    pub fn port(&self) -> u16 {
        self.lease.port()
    }

    /// Its process number, which changes with a restart.
    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    /// Its address for clients: `redis://127.0.0.1:port`.
    pub fn url(&self) -> String {
        match &self.setup.password {
            Some(password) => format!("redis://:{password}@127.0.0.1:{}", self.port()),
            None => format!("redis://127.0.0.1:{}", self.port()),
        }
    }

    pub(crate) fn password(&self) -> Option<&str> {
        self.setup.password.as_deref()
    }

    /// Its folder, which holds its settings (`redis.conf`), log and data.
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().map(TempDir::path).unwrap_or(Path::new(""))
    }

    /// Its Unix socket, if [`ServerBuilder::unix`] was called.
    pub fn unix_path(&self) -> PathBuf {
        self.dir().join("server.sock")
    }

    #[track_caller]
    pub fn connect(&self) -> Conn {
        let conn = self.try_connect();
        conn.unwrap_or_else(|error| panic!("cannot connect to {self}: {error}\n{}", self.log_tail()))
    }

    #[track_caller]
    pub fn connect_resp3(&self) -> Conn {
        self.connect().resp3()
    }

    #[track_caller]
    pub fn connect_as(&self, user: &str, password: &str) -> Conn {
        self.connect().auth(user, password)
    }

    /// Connects, or returns the error. For tests with faults.
    pub fn try_connect(&self) -> std::io::Result<Conn> {
        let mut conn = Conn::open(self.port())?;
        if let Some(password) = &self.setup.password {
            let _ = conn.try_cmd(args!["AUTH", password], PATIENCE);
        }
        Ok(conn)
    }

    /// Runs `redis-cli` with these arguments and returns what it printed.
    #[track_caller]
    pub fn cli(&self, args: &[&str]) -> String {
        const WITHIN: Duration = Duration::from_secs(60);
        let program = redis_cli().expect("redis-cli on the PATH, or named in REDIS_CLI");
        let mut command = Command::new(program);
        command.args(["-h", "127.0.0.1", "-p", &self.port().to_string()]).args(args);
        if let Some(password) = &self.setup.password {
            command.env("REDISCLI_AUTH", password);
        }
        let output = tempfile::NamedTempFile::new().expect("a file for the output of redis-cli");
        let again = || output.reopen().expect("the output file of redis-cli");
        command.stdin(Stdio::null()).stdout(again()).stderr(again());
        let process = Process::spawn(command).unwrap_or_else(|error| panic!("cannot run redis-cli: {error}"));
        let ended = process.wait_end(WITHIN);
        let text = fs::read(output.path()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert!(ended.is_some(), "redis-cli {args:?} still runs after {WITHIN:?}: {text}");
        text
    }

    /// Sends a signal of `libc`, such as `libc::SIGSTOP`.
    pub fn signal(&self, signal: i32) {
        self.process().signal(signal);
    }

    /// Freezes its process (SIGSTOP): connections stay open, but nothing is answered.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
    }

    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    pub fn kill9(&self) {
        self.process().kill();
    }

    /// Ends it with SIGTERM, which saves the data if its settings say so.
    #[track_caller]
    pub fn shutdown_clean(&self) {
        self.signal(libc::SIGTERM);
        self.resume();
        self.finish("SIGTERM");
    }

    /// Ends it with `SHUTDOWN SAVE`, which always saves the data.
    #[track_caller]
    pub fn shutdown_saving(&self) {
        self.process().expect_end();
        if let Received::Reply(reply) = self.connect().try_cmd(["SHUTDOWN", "SAVE"], PATIENCE) {
            panic!("SHUTDOWN SAVE: {reply:?}\n{}", self.log_tail());
        }
        self.finish("SHUTDOWN SAVE");
    }

    #[track_caller]
    fn finish(&self, asked: &str) {
        let Some(status) = self.process().wait_end(PATIENCE) else {
            panic!("{self} still runs {PATIENCE:?} after {asked}\n{}", self.log_tail());
        };
        assert!(status.success(), "{self} {} after {asked}\n{}", describe(status), self.log_tail());
    }

    /// Starts it again, with the same folder, port and settings. If it still runs, it is shut down cleanly
    /// first.
    #[track_caller]
    pub fn restart(&self) {
        if let Err(failure) = self.try_restart() {
            panic!("{failure}");
        }
    }

    /// Saves its data and settings, and restarts it with the module `to` in place of `from`.
    #[track_caller]
    pub fn restart_with_module(&self, from: &Path, to: &Path) {
        self.connect().cmd(["CONFIG", "REWRITE"]).ok();
        self.shutdown_saving();
        let file = self.dir().join("redis.conf");
        let [old, new] = [from, to].map(|path| path.to_str().expect("a UTF-8 path"));
        let config = fs::read_to_string(&file).expect("reading redis.conf");
        fs::write(&file, config.replace(old, new)).expect("writing redis.conf");
        self.restart();
        let loaded = self.connect().cmd(["MODULE", "LIST"]);
        assert!(loaded.items().iter().any(|module| module.field("path").text() == new), "{loaded:?}");
    }

    /// Like [`restart`](Self::restart), for a start that may fail.
    #[track_caller]
    pub fn try_restart(&self) -> Result<(), StartFailure> {
        if self.is_alive() {
            self.shutdown_clean();
        }
        // A fork outlives its killed server, and has the port until it gets to close it.
        wait_for("the port to be free", PATIENCE, || Conn::open(self.port()).err().ok_or("it is open"));
        let fresh = spawn(&self.setup, self.dir())?;
        *self.process() = fresh;
        self.wait_ready().inspect_err(|_| self.process().expect_end())
    }

    /// Whether its process runs; a frozen one does.
    pub fn is_alive(&self) -> bool {
        self.process().ended().is_none()
    }

    #[track_caller]
    pub fn assert_alive(&self) {
        if let Some(status) = self.process().ended() {
            panic!("{self} {}\n{}", describe(status), self.log_tail());
        }
        let reply = self.connect().try_cmd(["PING"], PATIENCE);
        let answers = matches!(reply, Received::Reply(_));
        assert!(answers, "{self} does not answer: {reply:?}\n{}", self.log_tail());
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_ready(&self) -> Result<(), StartFailure> {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            if let Some(status) = self.process().ended() {
                return Err(self.failure(describe(status)));
            }
            match self.readiness() {
                Readiness::Ready => return Ok(()),
                Readiness::PortTaken(pid) => {
                    return Err(self.failure(format!("{PORT_TAKEN} by process {pid}")));
                }
                Readiness::NotYet(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(2)),
                Readiness::NotYet(seen) => {
                    return Err(self.failure(format!("not ready within {START_WITHIN:?}: {seen}")));
                }
            }
        }
    }

    /// Whether *our* process answers on the port, and has loaded its data.
    fn readiness(&self) -> Readiness {
        const WITHIN: Duration = Duration::from_secs(1);
        let mut conn = match self.try_connect() {
            Ok(conn) => conn,
            Err(error) => return Readiness::NotYet(error.to_string()),
        };
        match conn.try_cmd(["PING"], WITHIN) {
            Received::Reply(Reply::Error(line)) if line.starts_with("LOADING") => Readiness::NotYet(line),
            Received::Reply(_) => match conn.try_cmd(["INFO", "server"], WITHIN) {
                Received::Reply(Reply::Error(_)) => Readiness::Ready, // NOAUTH or NOPERM
                Received::Reply(reply) => match fields(&reply.text()).remove("process_id") {
                    Some(pid) if pid == self.pid().to_string() => Readiness::Ready,
                    pid => Readiness::PortTaken(pid.unwrap_or_default()),
                },
                other => Readiness::NotYet(format!("{other:?}")),
            },
            other => Readiness::NotYet(format!("{other:?}")),
        }
    }

    fn failure(&self, why: String) -> StartFailure {
        StartFailure { why: format!("{self} {why}"), log: self.log() }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on port {}", self.kind(), self.port())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let crashed = self.process().crashed().filter(|_| !self.setup.may_die);
        if thread::panicking() || crashed.is_some() {
            eprintln!("--- log of {self} in {}\n{}", self.dir().display(), self.log_tail());
        }
        // A memory checker looks for leaks when the server exits.
        if std::env::var_os("LOCKFENCE_STOP_CLEANLY").is_some() {
            self.signal(libc::SIGTERM);
            self.resume();
            self.process().wait_end(PATIENCE);
        }
        if std::env::var_os("LOCKFENCE_KEEP_DIRS").is_some()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("--- kept {}", dir.keep().display());
        }
        if let Some(status) = crashed
            && !thread::panicking()
        {
            panic!("{self} {} during the test; its log is above", describe(status));
        }
    }
}

const PORT_TAKEN: &str = "has its port taken";

impl StartFailure {
    fn is_port_clash(&self) -> bool {
        self.why.contains(PORT_TAKEN) || self.log.contains("Address already in use")
    }
}

enum Readiness {
    Ready,
    NotYet(String),
    /// By the process with this number.
    PortTaken(String),
}

/// The server's log, and its output: errors before the log is open are printed there.
pub(crate) fn read_logs(dir: &Path) -> String {
    let read = |name: &str| fs::read(dir.join(name)).unwrap_or_default();
    let mut text = String::from_utf8_lossy(&read("server.log")).into_owned();
    text.push_str(&String::from_utf8_lossy(&read("server.out")));
    text
}

/// The fields and values of a reply to INFO.
pub(crate) fn fields(info: &str) -> BTreeMap<String, String> {
    let pairs = info.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn spawn(setup: &ServerBuilder, dir: &Path) -> Result<Process, StartFailure> {
    Process::spawn(setup.command(dir)).map_err(|error| StartFailure {
        why: format!("cannot run {}: {error}", setup.kind),
        log: read_logs(dir),
    })
}
