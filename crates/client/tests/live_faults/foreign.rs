//! The clients for Python and Node. Each runs in a program that reads one command a line, see
//! clients/python/tests/worker.py.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use lockfence_testkit::{Proxy, client_library};
use tokio::task::block_in_place;

use crate::judge::End;
use crate::worker::{Client, Hold, STALLED_TTL, TTL, WAIT};

pub(crate) struct Foreign {
    program: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

pub(crate) const PROGRAMS: [fn() -> Command; 2] = [python, node];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn python() -> Command {
    let mut command = Command::new("python3");
    let path = env::join_paths([client_library("python"), root().join("clients/python")]).expect("paths");
    command.arg(root().join("clients/python/tests/worker.py")).env("PYTHONPATH", path);
    command
}

fn node() -> Command {
    assert!(
        root().join("clients/node/dist").is_dir(),
        "the Node library is not built: run clients/node/run-tests"
    );
    let mut command = Command::new("node");
    command.arg(root().join("clients/node/test/worker.js"));
    command
}

impl Foreign {
    pub(crate) fn start(mut command: Command, nodes: &[Proxy], data: &Proxy) -> Self {
        command.arg(data.port().to_string()).args(nodes.iter().map(|node| node.port().to_string()));
        let mut program = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let commands = program.stdin.take().expect("piped");
        let answers = BufReader::new(program.stdout.take().expect("piped"));
        let mut started = Self { program, commands, answers };
        started.ask("release"); // any command: it answers once it is up
        started
    }

    fn ask(&mut self, command: &str) -> String {
        block_in_place(|| {
            writeln!(self.commands, "{command}").expect("it reads");
            let mut answer = String::new();
            self.answers.read_line(&mut answer).expect("it answers");
            assert!(answer.ends_with('\n'), "it ended at {command}");
            answer.trim_end().to_owned()
        })
    }

    fn end(&mut self, command: &str) -> End {
        match self.ask(command).as_str() {
            "done" => End::Done,
            "fenced" => End::Fenced,
            _ => End::Unknown,
        }
    }

    fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([name, &self.program.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    }
}

impl Client for Foreign {
    async fn acquire(&mut self, stalls: bool) -> Option<u64> {
        let ttl = if stalls { STALLED_TTL } else { TTL };
        let token = self.ask(&format!("acquire {} {}", ttl.as_secs_f64(), WAIT.as_secs()));
        token.parse().ok().filter(|token| *token > 0)
    }

    fn is_held(&mut self) -> bool {
        self.ask("held") == "1"
    }

    async fn fence(&mut self) -> End {
        self.end("fence")
    }

    async fn write(&mut self, token: u64, key: &str, value: u64) -> End {
        self.end(&format!("write {token} {key} {value}"))
    }

    /// Pauses the process for longer than its lease. It must report the loss as soon as it runs again.
    async fn stall(&mut self, hold: &Hold<'_>) -> Duration {
        self.signal("-STOP");
        tokio::time::sleep(STALLED_TTL * 3 / 2).await;
        self.signal("-CONT");
        assert!(!hold.is_valid(|| self.is_held()), "it slept for longer than its lease");
        Duration::ZERO
    }

    async fn release(&mut self) {
        self.ask("release");
    }

    async fn settle(&mut self) {}
}

impl Drop for Foreign {
    fn drop(&mut self) {
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}
