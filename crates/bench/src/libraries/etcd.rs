//! An etcd cluster on loopback, with its data on the same disk as that of the Redis servers.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lockfence_testkit::{PortLease, wait_for};
use tempfile::TempDir;

use super::lineup::Lineup;
use super::programs::Running;

const START: Duration = Duration::from_secs(60);

pub(super) struct Etcd {
    _processes: Vec<Running>,
    members: Vec<Member>,
}

struct Member {
    name: String,
    clients: PortLease,
    peers: PortLease,
    folder: TempDir,
}

impl Etcd {
    pub(super) fn start(program: &Path, lineup: &Lineup) -> io::Result<Self> {
        let members: Vec<Member> = (0..lineup.servers).map(Member::new).collect::<Result<_, _>>()?;
        let cluster: Vec<String> =
            members.iter().map(|member| format!("{}={}", member.name, url(&member.peers))).collect();
        let start = |member: &Member| member.start(program, &cluster.join(","), lineup.fsync);
        let processes = members.iter().map(start).collect::<Result<_, _>>()?;
        members.iter().for_each(Member::wait_ready);
        Ok(Self { _processes: processes, members })
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.clients.port()).collect()
    }
}

impl Member {
    fn new(number: usize) -> io::Result<Self> {
        let name = format!("member{number}");
        Ok(Self { name, clients: PortLease::take(), peers: PortLease::take(), folder: TempDir::new()? })
    }

    fn start(&self, program: &Path, cluster: &str, fsync: bool) -> io::Result<Running> {
        let (clients, peers) = (url(&self.clients), url(&self.peers));
        Command::new(program)
            .args(["--name", &self.name, "--initial-cluster", cluster, "--logger", "zap"])
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers])
            .arg(format!("--unsafe-no-fsync={}", !fsync))
            .current_dir(&self.folder)
            .stderr(File::create(self.folder.path().join("log"))?)
            .spawn()
            .map(Running)
    }

    fn wait_ready(&self) {
        wait_for("etcd to serve clients", START, || {
            let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            if log.contains("serving client traffic") { Ok(()) } else { Err(log) }
        });
    }
}

fn url(port: &PortLease) -> String {
    format!("http://127.0.0.1:{}", port.port())
}
