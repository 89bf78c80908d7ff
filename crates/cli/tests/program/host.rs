//! A stand-in for a Debian host with the packages: a loopback address, a folder as its root, a shell and `systemctl`.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use lockfence_testkit::{PortLease, ServerKind, Service, module, redis_cli, wait_for, wait_until};
use tempfile::TempDir;

use crate::common::*;
use crate::pages::in_repository;

const EXAMPLES: &str = "/usr/share/doc/lockfence/safe-setup";
const FOLDERS: [&str; 5] = ["/etc/redis", "/etc/systemd", "/var/lib/redis", "/var/log/redis", EXAMPLES];

pub(crate) struct Host {
    services: BTreeMap<String, Service>, // first: they must end before the folder is deleted
    root: TempDir,
    pub(crate) kind: ServerKind,
    /// Stand for 6379 and 26379.
    ports: [u16; 2],
    /// As the manual writes it.
    pub(crate) address: String,
    /// What the operator has set in this host's shell.
    pub(crate) variables: String,
}

impl Host {
    pub(crate) fn new(kind: ServerKind, number: u8, ports: &[PortLease; 2]) -> Self {
        let host = Self {
            services: BTreeMap::new(),
            root: tempfile::tempdir().unwrap(),
            kind,
            ports: ports.each_ref().map(PortLease::port),
            address: format!("10.0.0.{number}"),
            variables: String::new(),
        };
        FOLDERS.iter().for_each(|folder| fs::create_dir_all(host.path(folder)).unwrap());
        for file in ["redis.conf", "sentinel.conf"] {
            let shipped = fs::read_to_string(in_repository("packaging/safe-setup").join(file)).unwrap();
            // The hosts share one loopback interface, so each needs a source address of its own.
            host.write(
                &format!("{EXAMPLES}/{file}"),
                &format!("{shipped}bind-source-addr {}\n", host.address),
            );
            host.write(&format!("/etc/redis/{file}"), "");
        }
        let retry = in_repository("packaging/safe-setup/retry.conf");
        fs::copy(retry, host.path(EXAMPLES).join("retry.conf")).unwrap();
        host.install_programs();
        host
    }

    /// Replaces the manual's addresses and paths.
    pub(crate) fn localize(&self, text: &str) -> String {
        let [server, sentinel] = self.ports.map(|port| port.to_string());
        let parts = Vec::from_iter(text.split("26379").map(|part| part.replace("6379", &server)));
        let localhost = self.address.replace("10.0.0.", "127.0.2.");
        let mut text = parts.join(&sentinel).replace("127.0.0.1", &localhost).replace("10.0.0.", "127.0.1.");
        for folder in FOLDERS {
            text = text.replace(folder, self.path(folder).to_str().unwrap());
        }
        text.replace("/usr/lib/redis/modules/liblockfence.so", module().to_str().unwrap())
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), self.localize(text)).unwrap();
    }

    /// Runs a block, whose first and last lines may start or stop units.
    #[track_caller]
    pub(crate) fn run(&mut self, block: &str) -> Ended {
        let mut lines = Vec::from_iter(block.lines());
        if let Some(arguments) = lines[0].strip_prefix("systemctl ") {
            self.systemctl(arguments);
            lines.remove(0);
        }
        let last = lines.last().and_then(|line| line.trim().strip_prefix("systemctl "));
        if last.is_some() {
            lines.pop();
        }
        let ended = self.bash(&lines.join("\n")).code(0).clone();
        if let Some(arguments) = last {
            self.systemctl(arguments);
        }
        ended
    }

    /// Repeats a block until it succeeds, and prints the lines that it shows after `# =>`.
    #[track_caller]
    pub(crate) fn repeat(&self, block: &str) {
        let shown = Vec::from_iter(block.lines().filter_map(|line| Some(line.split_once("# => ")?.1)));
        assert!(!shown.is_empty(), "{block}");
        let is_as_shown =
            |ended: &Ended| shown.iter().all(|line| ended.out.lines().any(|printed| printed == *line));
        wait_until(
            block,
            LONG * 2,
            || self.bash(&format!("sleep 0.3\n{block}")),
            |ended| ended.code == 0 && is_as_shown(ended),
        );
    }

    pub(crate) fn crash(&mut self) {
        self.services.clear();
    }

    /// Runs a script in the background.
    pub(crate) fn spawn(&self, script: &str) -> Running {
        let variables = &self.variables;
        let script = format!(
            r#"PATH=$PWD/bin:$PATH
            systemctl() {{ [ "$*" = daemon-reload ]; }}
            {variables}
            {script}"#
        );
        let mut bash = with_usual_signals("bash");
        bash.env("CLI", redis_cli().unwrap()).current_dir(&self.root);
        start(bash.args(["-euc", &self.localize(&script)]))
    }

    fn bash(&self, script: &str) -> Ended {
        self.spawn(script).end()
    }

    /// These are files, because `xargs` and `sh` cannot call a function.
    fn install_programs(&self) {
        let cli = format!("#!/bin/sh\nexec \"$CLI\" -h {} -p 6379 \"$@\"", self.address);
        self.bash(&format!("install -D /dev/stdin bin/redis-cli <<<'{cli}'")).code(0);
        symlink(PROGRAM, self.path("bin/lockfence")).unwrap();
    }

    fn systemctl(&mut self, arguments: &str) {
        match Vec::from_iter(arguments.split(' ')).as_slice() {
            ["stop", units @ ..] => {
                units.iter().filter_map(|unit| self.services.remove(*unit)).for_each(Service::stop)
            }
            ["enable", "--now", units @ ..] | ["start", units @ ..] => {
                units.iter().for_each(|unit| self.start(unit))
            }
            ["daemon-reload"] => {}
            _ => panic!("systemctl {arguments}"),
        }
    }

    fn start(&mut self, unit: &str) {
        let (file, port, mut flags) = match unit {
            "redis-server" => ("/etc/redis/redis.conf", self.ports[0], vec![]),
            "redis-sentinel" => ("/etc/redis/sentinel.conf", self.ports[1], vec!["--sentinel"]),
            _ => panic!("there is no unit {unit}"),
        };
        flags.extend(["--supervised", "systemd", "--daemonize", "no"]);
        let address = (self.localize(&self.address), port);
        let file = self.path(file);
        self.services.entry(unit.to_owned()).or_insert_with(|| Service::start(self.kind, &file, &flags));
        wait_for(unit, LONG, || TcpStream::connect(&address));
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- logs of {}\n{}", self.address, self.bash("tail -n 30 /var/log/redis/*").out);
        }
    }
}
