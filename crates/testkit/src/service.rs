//! A server or a sentinel that runs from a finished configuration file, as under systemd.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::ServerKind;
use crate::process::Process;
use crate::server::PATIENCE;

/// It is killed when this is dropped, and when the test program ends.
#[derive(Debug)]
pub struct Service(Process);

impl Service {
    /// Does not wait until it answers, because only the file knows its address.
    #[track_caller]
    pub fn start(kind: ServerKind, file: &Path, flags: &[&str]) -> Self {
        let mut command = Command::new(kind.program());
        command.arg(file).args(flags).stdin(Stdio::null());
        Self(Process::spawn(command).unwrap_or_else(|error| panic!("cannot run {kind}: {error}")))
    }

    /// Ends it with SIGTERM.
    #[track_caller]
    pub fn stop(self) {
        self.0.signal(libc::SIGTERM);
        let status = self.0.wait_end(PATIENCE);
        assert!(status.is_some_and(|status| status.success()), "after SIGTERM: {status:?}");
    }
}
