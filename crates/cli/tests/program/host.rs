//! A stand-in for a Debian host with the packages: a loopback address, a folder as its root, a shell and `systemctl`.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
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
    kind: ServerKind,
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
            // The hosts share one loopback interface, so each needs a localhost and a source address of its own.
            let shipped = shipped.replace("127.0.0.1", &format!("127.0.2.{number}"));
            host.write(
                &format!("{EXAMPLES}/{file}"),
                &format!("{shipped}bind-source-addr {}\n", host.address),
            );
            host.write(&format!("/etc/redis/{file}"), "");
        }
        let retry = in_repository("packaging/safe-setup/retry.conf");
        fs::copy(retry, host.path(EXAMPLES).join("retry.conf")).unwrap();
        host
    }

    /// Replaces the manual's addresses and paths.
    pub(crate) fn localize(&self, text: &str) -> String {
        let [server, sentinel] = self.ports.map(|port| port.to_string());
        let parts = Vec::from_iter(text.split("26379").map(|part| part.replace("6379", &server)));
        let mut text = parts.join(&sentinel).replace("10.0.0.", "127.0.1.");
        for folder in FOLDERS {
            text = text.replace(folder, self.path(folder).to_str().unwrap());
        }
        text.replace("/usr/lib/redis/modules/liblockfence.so", module().to_str().unwrap())
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), self.localize(text)).unwrap();
    }

    /// Runs a block, whose first line may call `systemctl`.
    #[track_caller]
    pub(crate) fn run(&mut self, block: &str) -> Ended {
        let (first, rest) = block.split_once('\n').unwrap_or((block, ""));
        let systemctl = first.strip_prefix("systemctl ").inspect(|arguments| self.systemctl(arguments));
        self.bash(if systemctl.is_some() { rest } else { block }).code(0).clone()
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

    fn bash(&self, script: &str) -> Ended {
        let Self { address, variables, .. } = self;
        let script = format!(
            r#"redis-cli() {{ "$CLI" -h {address} -p 6379 "$@"; }}
            lockfence() {{ "$PROGRAM" "$@"; }}
            systemctl() {{ [ "$*" = daemon-reload ]; }}
            {variables}
            {script}"#
        );
        let mut bash = with_usual_signals("bash");
        bash.env("CLI", redis_cli().unwrap()).env("PROGRAM", PROGRAM).current_dir(&self.root);
        end(bash.args(["-euc", &self.localize(&script)]))
    }

    fn systemctl(&mut self, arguments: &str) {
        match Vec::from_iter(arguments.split(' ')).as_slice() {
            ["stop", units @ ..] => {
                units.iter().filter_map(|unit| self.services.remove(*unit)).for_each(Service::stop)
            }
            ["enable", "--now", units @ ..] | ["start", units @ ..] => {
                units.iter().for_each(|unit| self.start(unit))
            }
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
        self.services.insert(unit.to_owned(), Service::start(self.kind, &self.path(file), &flags));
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
