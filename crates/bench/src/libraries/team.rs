//! The workers of one library, each a process with its own connections.
//!
//! A worker gets the library's name and the servers' ports as arguments, and prints the library's version. Then it reads a
//! line for each round: `<lock> <hold ms> <round ms> <setting>`. It takes, holds and releases the lock until the round
//! ends, finishes its last turn, and prints `<grants within the time> <longest wait in ms>`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use lockfence_testkit::Server;

use super::lineup::Setting;
use super::programs::Running;
use crate::cpu::Meter;
use crate::results::Score;

/// A worker that is silent for this long has hung.
const PATIENCE: Duration = Duration::from_secs(60);
const CONNECT: Workload = Workload { workers: 1, hold_ms: 0, length: Duration::from_millis(10) };

#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) workers: usize,
    pub(super) hold_ms: u32,
    pub(super) length: Duration,
}

pub(super) struct Team {
    workers: Vec<Worker>,
    pub(super) version: String,
    rounds: usize,
}

impl Team {
    pub(super) fn start(program: &[PathBuf], library: &str, ports: &[u16], size: usize) -> io::Result<Self> {
        let mut workers =
            (0..size).map(|_| Worker::start(program, library, ports)).collect::<io::Result<Vec<_>>>()?;
        let mut version = String::new();
        for worker in &mut workers {
            version = worker.read();
            // One at a time: JVMs that all load their classes at once miss their timeouts for connecting.
            worker.begin(&worker.name(), CONNECT, Setting::Default);
            worker.read_pair();
        }
        Ok(Self { workers, version, rounds: 0 })
    }

    /// Each worker first takes a lock of its own, so that an unfair library warms up all its workers, too. Then they
    /// contend. Then the first one, which also runs the rounds alone, gets the processors for itself.
    pub(super) fn warm_up(&mut self, length: Duration, setting: Setting) {
        let alone = Workload { workers: 1, hold_ms: 0, length: length / 2 };
        for worker in &mut self.workers {
            worker.begin(&worker.name(), alone, setting);
        }
        for worker in &mut self.workers {
            worker.read_pair();
        }
        self.round(Workload { workers: self.workers.len(), hold_ms: 0, length }, setting, &[]);
        self.round(alone, setting, &[]);
    }

    /// Also counts the requests for each grant, as a mean over the `watched` servers.
    pub(super) fn round(&mut self, workload: Workload, setting: Setting, watched: &[Server]) -> Score {
        let lock = self.new_lock();
        for server in watched {
            server.connect().cmd(["CONFIG", "RESETSTAT"]);
        }
        let total = |count: fn(&Server) -> f64| watched.iter().map(count).sum::<f64>();
        let granted_before = total(granted);

        self.begin(&lock, workload, setting);
        let score = self.score(workload);
        await_rest(&self.workers);
        let requests = (!watched.is_empty()).then(|| total(requests) / (total(granted) - granted_before));
        Score { requests, ..score }
    }

    /// Each round has its own lock, so that nothing that a round leaves behind slows the next.
    pub(super) fn new_lock(&mut self) -> String {
        self.rounds += 1;
        format!("{}:{}", self.workers[0].name(), self.rounds)
    }

    /// Starts a round. If the workers are in one already, the new round follows it immediately.
    pub(super) fn begin(&mut self, lock: &str, workload: Workload, setting: Setting) {
        self.workers[..workload.workers].iter_mut().for_each(|worker| worker.begin(lock, workload, setting));
    }

    /// Waits for the end of the oldest round that has no score yet.
    pub(super) fn score(&mut self, workload: Workload) -> Score {
        let workers = &mut self.workers[..workload.workers];
        let (grants, waits): (Vec<f64>, Vec<f64>) = workers.iter_mut().map(Worker::read_pair).unzip();
        let all: f64 = grants.iter().sum();
        let fewest = grants.iter().copied().fold(all, f64::min);
        Score {
            per_second: all / workload.length.as_secs_f64(),
            // A worker that starved is served only because the round ends. The time after that says nothing.
            longest_wait_ms: waits.into_iter().fold(0.0, f64::max).min(workload.length.as_millis() as f64),
            least_share: fewest * workload.workers as f64 / all.max(1.0),
            requests: None,
        }
    }
}

/// A JIT compiler goes on after a round, and would slow the next team.
pub(super) fn await_rest(workers: &[Worker]) {
    const WINDOW: Duration = Duration::from_millis(20);
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let meters: Vec<Meter> = workers.iter().map(Worker::meter).collect();
        thread::sleep(WINDOW);
        if Duration::from_nanos(meters.iter().map(Meter::ns).sum()) < WINDOW / 4 {
            return;
        }
    }
    panic!("the workers of {} do not come to rest", workers[0].library);
}

fn granted(server: &Server) -> f64 {
    server.info("lockfence")["lockfence_grants_total"].parse().expect("a number")
}

/// Calls of all commands, except those by which the benchmark counts them.
fn requests(server: &Server) -> f64 {
    let calls = |line: &String| line.strip_prefix("calls=")?.split(',').next()?.parse::<f64>().ok();
    let mut commands = server.info("commandstats");
    commands.remove("cmdstat_info");
    commands.remove("cmdstat_config|resetstat");
    commands.values().filter_map(calls).sum()
}

pub(super) struct Worker {
    library: String,
    process: Running,
    /// Its standard input and output. Unlike a pipe, a socket has a timeout.
    socket: BufReader<UnixStream>,
}

impl Worker {
    pub(super) fn start(program: &[PathBuf], library: &str, ports: &[u16]) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(PATIENCE))?;
        let child = Command::new(&program[0])
            .args(&program[1..])
            .arg(library)
            .args(ports.iter().map(u16::to_string))
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .spawn()?;
        Ok(Self { library: library.to_owned(), process: Running(child), socket: BufReader::new(ours) })
    }

    pub(super) fn name(&self) -> String {
        format!("worker:{}", self.process.0.id())
    }

    pub(super) fn meter(&self) -> Meter {
        Meter::start(self.process.0.id())
    }

    fn begin(&mut self, lock: &str, workload: Workload, setting: Setting) {
        self.write(&format!(
            "{lock} {} {} {}",
            workload.hold_ms,
            workload.length.as_millis(),
            setting.word()
        ));
    }

    pub(super) fn write(&mut self, line: &str) {
        self.socket.get_mut().write_all(format!("{line}\n").as_bytes()).expect("the worker reads");
    }

    pub(super) fn read_pair(&mut self) -> (f64, f64) {
        let line = self.read();
        let (first, second) = line.split_once(' ').expect("two numbers");
        (first.parse().expect("a number"), second.parse().expect("a number"))
    }

    fn read(&mut self) -> String {
        let mut line = String::new();
        let read = self.socket.read_line(&mut line);
        assert!(read.is_ok(), "a worker of {} does not answer: {read:?}", self.library);
        assert!(!line.is_empty(), "a worker of {} has ended; its error is above", self.library);
        line.trim_end().to_owned()
    }
}
