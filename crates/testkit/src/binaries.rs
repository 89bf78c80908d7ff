//! The server programs that tests run on: where they are, and their versions.
//!
//! `scripts/servers` installs all but the system's own.

use std::collections::BTreeMap;
use std::env;
use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::module::{target_dirs, workspace};
use crate::{Server, cmd};

/// A server program. To branch in a test, ask for its version: [`System`](Self::System) can be any server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerKind {
    /// The default: `redis-server` or `valkey-server` on the `PATH`, or the program that `REDIS_SERVER` names.
    System,
    Redis72,
    Redis74,
    Redis88,
    Valkey90,
    Valkey91,
    /// Too old: the module must refuse it.
    Redis62,
}

impl ServerKind {
    pub const NEWEST: [Self; 2] = [Self::Redis88, Self::Valkey91];
    pub const OLDER: [Self; 3] = [Self::Redis72, Self::Redis74, Self::Valkey90];
    /// All that the module supports.
    pub const ALL: [Self; 6] =
        [Self::System, Self::Redis72, Self::Redis74, Self::Redis88, Self::Valkey90, Self::Valkey91];

    /// The name in messages, in `LOCKFENCE_SERVERS` and in `scripts/servers`.
    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Redis72 => "redis-7.2",
            Self::Redis74 => "redis-7.4",
            Self::Redis88 => "redis-8.8",
            Self::Valkey90 => "valkey-9.0",
            Self::Valkey91 => "valkey-9.1",
            Self::Redis62 => "redis-6.2",
        }
    }

    pub fn is_valkey(self) -> bool {
        !self.version_line().starts_with("Redis ")
    }

    /// Whether it has what this version of Redis introduced. Valkey counts as Redis 7.2, from which it was forked.
    pub fn redis_at_least(self, major: u32, minor: u32) -> bool {
        const FORK: Version = Version { major: 7, minor: 2, patch: 4 };
        let version = if self.is_valkey() { FORK } else { self.version() };
        version >= Version { major, minor, patch: 0 }
    }

    pub fn valkey_at_least(self, major: u32, minor: u32) -> bool {
        self.is_valkey() && self.version() >= Version { major, minor, patch: 0 }
    }

    /// Whether this server's I/O threads can drop replies (valkey#4060, valkey#5669), so that the module grants no lock with them.
    pub fn drops_replies_with_threads(self) -> bool {
        let Version { major, minor, patch, .. } = self.version();
        let drops = match (major, minor, patch) {
            (9, 0, ..5) | (9, 1, 0) => true,
            (9, 1, ..5) | (9, 2, ..2) => !cfg!(target_arch = "x86_64"),
            _ => false,
        };
        self.is_valkey() && drops
    }

    /// Active defragmentation needs the server's own build of jemalloc, which Debian replaces.
    pub fn can_defragment(self) -> bool {
        let server = Server::builder(self).without_module().start();
        !cmd!(server.connect(), "CONFIG", "SET", "activedefrag", "yes").is_err()
    }

    /// The version that the program prints.
    pub fn version(self) -> Version {
        let line = self.version_line();
        Version::parse(&line).unwrap_or_else(|| panic!("{self} prints no version: {line:?}"))
    }

    /// The path of the program, if it is installed.
    pub fn path(self) -> Option<PathBuf> {
        if self == Self::System {
            return named_or_on_path("REDIS_SERVER", ["redis-server", "valkey-server"]);
        }
        let folders = match env::var_os("LOCKFENCE_SERVERS_DIR") {
            Some(folder) if !folder.is_empty() => vec![workspace().join(folder)],
            _ => target_dirs().iter().map(|target| target.join("servers")).collect(),
        };
        let (product, _) = self.name().split_once('-')?;
        let program = format!("{self}/bin/{product}-server");
        folders.iter().map(|folder| folder.join(&program)).find(|path| path.is_file())
    }

    /// The path of the program. A missing one fails the test.
    pub(crate) fn program(self) -> PathBuf {
        self.path().unwrap_or_else(|| match self {
            Self::System => panic!("no server: put redis-server on the PATH, or name one in REDIS_SERVER"),
            _ => panic!("{self} is not installed: run scripts/servers {self}"),
        })
    }

    fn version_line(self) -> String {
        static KNOWN: Mutex<BTreeMap<ServerKind, String>> = Mutex::new(BTreeMap::new());
        let ask = || {
            let output = Command::new(self.program()).arg("--version").output();
            let output = output.unwrap_or_else(|error| panic!("cannot run {self}: {error}"));
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        KNOWN.lock().unwrap_or_else(PoisonError::into_inner).entry(self).or_insert_with(ask).clone()
    }
}

impl fmt::Display for ServerKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// A server's version. For Valkey its own, not that of the Redis with which it is compatible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

impl Version {
    /// Reads the line that `--version` prints: `Redis server v=7.0.15 sha=…`.
    pub fn parse(line: &str) -> Option<Self> {
        let numbers = line.split_once(" v=")?.1.split_whitespace().next()?;
        let mut numbers = numbers.split('.').map(|number| number.parse().ok());
        Some(Self { major: numbers.next()??, minor: numbers.next()??, patch: numbers.next()?? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The path of `redis-cli`: `REDIS_CLI` names it, or it is on the `PATH`.
pub fn redis_cli() -> Option<PathBuf> {
    named_or_on_path("REDIS_CLI", ["redis-cli", "valkey-cli"])
}

fn named_or_on_path(variable: &str, programs: [&str; 2]) -> Option<PathBuf> {
    match env::var(variable).unwrap_or_default().as_str() {
        "" => programs.into_iter().find_map(on_path),
        path if path.contains('/') => Some(PathBuf::from(path)).filter(|path| path.is_file()),
        name => on_path(name),
    }
}

fn on_path(program: &str) -> Option<PathBuf> {
    let folders = env::var_os("PATH")?;
    env::split_paths(&folders).map(|folder| folder.join(program)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::Version;

    #[test]
    fn reads_what_servers_print() {
        let redis = "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64 build=ae4d7c97\n";
        let valkey = "Valkey server v=9.1.2 sha=00000000:1 malloc=libc bits=64 build=1536df31\n";
        assert_eq!(Version::parse(redis), Some(Version { major: 7, minor: 0, patch: 15 }));
        assert_eq!(Version::parse(valkey), Some(Version { major: 9, minor: 1, patch: 2 }));
        assert_eq!(Version::parse("redis-server: not found"), None);
        assert_eq!(Version::parse("Redis server v=7.x sha=1"), None);
    }
}
