//! How a server is started: program, settings, module.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::server::{Server, StartFailure};
use crate::{ServerKind, ToArg, module};

/// Describes a server; [`start`](Self::start) starts it.
///
/// Defaults: 127.0.0.1, its own port and folder, nothing saved, the module loaded, DEBUG and MODULE allowed,
/// replication without delay. The module under test keeps its lease file, as it does on a stock server.
#[derive(Clone, Debug)]
#[must_use = "call start()"]
pub struct ServerBuilder {
    pub(crate) kind: ServerKind,
    pub(crate) password: Option<String>,
    pub(crate) may_die: bool,
    unix: bool,
    lease_file: bool,
    module: Module,
    module_args: Vec<Vec<u8>>,
    lines: Vec<String>,
    env: Vec<(OsString, OsString)>,
    files: Vec<(String, Vec<u8>)>,
    sentinel: bool,
}

#[derive(Clone, Debug)]
enum Module {
    None,
    Normal,
    At(PathBuf),
}

impl ServerBuilder {
    pub(crate) fn new(kind: ServerKind) -> Self {
        Self {
            kind,
            password: None,
            may_die: false,
            unix: false,
            lease_file: true,
            module: Module::Normal,
            module_args: Vec::new(),
            lines: Vec::new(),
            env: Vec::new(),
            files: Vec::new(),
            sentinel: false,
        }
    }

    pub(crate) fn sentinel(kind: ServerKind) -> Self {
        Self { sentinel: true, ..Self::new(kind).without_module() }
    }

    /// A setting, such as `.arg("appendonly", "yes")`. The value is quoted.
    pub fn arg(self, name: &str, value: impl ToArg) -> Self {
        let line = format!("{name} {}", quote(&value.to_arg()));
        self.config_line(&line)
    }

    /// A line of the settings file, as it is.
    pub fn config_line(mut self, line: &str) -> Self {
        self.lines.push(line.to_owned());
        self
    }

    pub fn module_args<A: ToArg>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.module_args.extend(args.into_iter().map(|arg| arg.to_arg()));
        self
    }

    /// Leaves `lockfence.lease-file` at its default, so a server that saves nothing restarts as if it had lost its directory.
    pub fn default_lease_file(mut self) -> Self {
        self.lease_file = false;
        self
    }

    pub fn without_module(mut self) -> Self {
        self.module = Module::None;
        self
    }

    pub fn module(mut self, path: impl Into<PathBuf>) -> Self {
        self.module = Module::At(path.into());
        self
    }

    /// Also listens on a Unix socket, [`Server::unix_path`].
    pub fn unix(mut self) -> Self {
        self.unix = true;
        self
    }

    /// Sets a password. [`Server::connect`] uses it.
    pub fn password(mut self, password: &str) -> Self {
        self.password = Some(password.to_owned());
        self.arg("requirepass", password)
    }

    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// A file that is in its folder at the first start, such as `dump.rdb`. `{port}` in its name stands for the server's port.
    pub fn file(mut self, name: &str, content: Vec<u8>) -> Self {
        self.files.push((name.to_owned(), content));
        self
    }

    /// The server may crash. Without this, a crash fails the test.
    pub fn may_die(mut self) -> Self {
        self.may_die = true;
        self
    }

    #[track_caller]
    pub fn start(self) -> Server {
        match self.try_start() {
            Ok(server) => server,
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Like [`start`](Self::start), but returns the error.
    pub fn try_start(self) -> Result<Server, StartFailure> {
        Server::launch(self)
    }

    #[track_caller]
    pub fn start_fails(self) -> StartFailure {
        match self.try_start() {
            Ok(server) => panic!("expected {} not to start, but it did:\n{}", server.kind(), server.log()),
            Err(failure) => failure,
        }
    }

    pub(crate) fn write_files(&self, dir: &Path, port: u16) {
        let config = ("redis.conf".to_owned(), (self.config(dir, port).join("\n") + "\n").into_bytes());
        for (name, content) in self.files.iter().chain([&config]) {
            let name = name.replace("{port}", &port.to_string());
            fs::write(dir.join(&name), content)
                .unwrap_or_else(|error| panic!("cannot write {name}: {error}"));
        }
    }

    pub(crate) fn command(&self, dir: &Path) -> Command {
        let mut command = Command::new(self.kind.program());
        command.arg("redis.conf").envs(self.env.iter().cloned());
        if self.sentinel {
            command.arg("--sentinel");
        }
        let output = output_file(dir);
        let again =
            output.try_clone().unwrap_or_else(|error| panic!("cannot share the output file: {error}"));
        command.current_dir(dir).stdin(Stdio::null()).stdout(output).stderr(again);
        command
    }

    fn config(&self, dir: &Path, port: u16) -> Vec<String> {
        let mut lines = vec![
            "bind 127.0.0.1".to_owned(),
            format!("port {port}"),
            format!("dir {}", quote(dir.as_os_str().as_encoded_bytes())),
            "logfile server.log".to_owned(),
            "loglevel notice".to_owned(),
            "daemonize no".to_owned(),
            "save \"\"".to_owned(),
            "repl-diskless-sync-delay 0".to_owned(),
        ];
        if self.kind.redis_at_least(7, 0) {
            lines.push("enable-debug-command yes".to_owned());
            lines.push("enable-module-command yes".to_owned());
        }
        if self.kind.redis_at_least(8, 12) {
            // Otherwise, a cluster node starts only with TLS.
            lines.push("cluster-bus-port-protected-mode no".to_owned());
        }
        if self.unix {
            lines.push("unixsocket server.sock".to_owned());
        }
        lines.extend(self.load_module());
        lines.extend(self.lines.iter().cloned());
        lines
    }

    fn load_module(&self) -> Option<String> {
        let path = match &self.module {
            Module::None => return None,
            Module::Normal => module(),
            Module::At(path) => path.clone(),
        };
        let mut line = format!("loadmodule {}", quote(path.as_os_str().as_encoded_bytes()));
        if self.lease_file {
            line.push_str(" lease-file yes");
        }
        for arg in &self.module_args {
            line.push(' ');
            line.push_str(&quote(arg));
        }
        Some(line)
    }
}

fn output_file(dir: &Path) -> fs::File {
    let path = dir.join("server.out");
    let open = fs::OpenOptions::new().create(true).append(true).open(&path);
    open.unwrap_or_else(|error| panic!("cannot open {}: {error}", path.display()))
}

/// A value in the quotes of a settings file.
fn quote(value: &[u8]) -> String {
    let mut out = String::from("\"");
    for &byte in value {
        match byte {
            b'"' | b'\\' => {
                out.push('\\');
                out.push(char::from(byte));
            }
            0x20..=0x7e => out.push(char::from(byte)),
            _ => out.push_str(&format!("\\x{byte:02x}")),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::quote;

    #[test]
    fn quotes_every_byte() {
        assert_eq!(quote(b""), r#""""#);
        assert_eq!(quote(b"a b\"c\\"), r#""a b\"c\\""#);
        assert_eq!(quote(b"\0\n\xff"), r#""\x00\x0a\xff""#);
    }
}
