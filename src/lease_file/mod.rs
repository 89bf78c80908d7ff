//! The lease file on the server's disk. [`lockfence_core::recovery`] decides what it contains.
//!
//! It is mapped into memory, because a system call for each change would double the cost of pipelined commands. A new file is
//! written under another name and then renamed, so a crash finds either the old one or the new one.

#[allow(unsafe_code, reason = "mmap and a signal handler")]
mod mapping;
#[allow(unsafe_code, reason = "lockf and getrlimit")]
mod open_file;
mod writeback;

use std::io::ErrorKind::{IsADirectory, NotFound, QuotaExceeded, StorageFull};
use std::path::{self, Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, process, thread};

use lockfence_core::hash::hash;
use lockfence_core::recovery::Storage;

use self::open_file::{OpenFile, require_free};
use self::writeback::Writeback;
use crate::ffi::Ctx;

/// How long a process that has closed its port may still need to exit. After that, the file belongs to another server.
const EXIT_WITHIN: Duration = Duration::from_secs(5);

/// The path of a file in the server's `dir`. Servers may share that and the names of their data files, but not an address.
pub(crate) fn file_of_server(ctx: Ctx, suffix: &str) -> PathBuf {
    let address = match ctx.server_info(c"server", c"tcp_port").filter(|port| port != "0") {
        Some(port) => format!("port-{port}"),
        None => format!("socket-{:x}", hash(0, ctx.setting("unixsocket").unwrap_or_default().as_bytes())),
    };
    let name = format!("{address}.{suffix}");
    path::absolute(&name).unwrap_or_else(|_| name.into())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Sound,
    /// It is intact, but was deleted or replaced, or the server's `port` or `dir` has changed.
    Misplaced,
    /// It has lost some of its contents.
    Broken,
}

#[derive(Debug, Default)]
pub(crate) struct LeaseFile {
    /// Where the next start will look.
    path: PathBuf,
    /// The server's PID. A forked child must leave the file alone, because the Lua debugger runs commands in one.
    server: u32,
    open: Option<OpenFile>,
    writeback: Writeback,
    error: Option<io::Error>,
}

impl LeaseFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, server: process::id(), ..Self::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn set_path(&mut self, path: PathBuf) {
        self.path = path;
    }

    /// What the last process left, once that process has ended.
    pub(crate) fn read_when_free(&self) -> io::Result<Option<Vec<u8>>> {
        let deadline = Instant::now() + EXIT_WITHIN;
        while require_free(&self.path).is_err() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(5));
        }
        require_free(&self.path)?;
        match fs::read(&self.path) {
            Err(error) if matches!(error.kind(), NotFound | IsADirectory) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Lets the next process have the file at once. A server with much memory takes seconds to exit.
    pub(crate) fn hand_over(&mut self) {
        self.open.take().inspect(OpenFile::unlock);
        self.server = 0;
    }

    /// Why the file could not be written since the last call.
    pub(crate) fn take_error(&mut self) -> Option<io::Error> {
        self.error.take().or_else(|| self.writeback.take_error())
    }

    /// Whether stores no longer reach the file. This makes no system call.
    pub(crate) fn is_detached(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.mapping.is_detached())
    }

    pub(crate) fn condition(&self) -> Condition {
        match &self.open {
            Some(open) if !open.is_whole() => Condition::Broken,
            Some(open) if !open.is_at(&self.path) => Condition::Misplaced,
            _ => Condition::Sound,
        }
    }

    /// Must follow each `CONFIG SET`, because `crash-log-enabled` replaces the handler of SIGBUS.
    pub(crate) fn catch_faults(&self) {
        self.open.iter().for_each(|open| open.mapping.catch_faults());
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.writeback.is_busy()
    }

    /// Begins to write the file to the disk. Nothing waits for that.
    pub(crate) fn sync(&mut self) {
        if let Some(open) = &self.open {
            self.error = self.writeback.sync(open.file.clone(), &open.path).err().or(self.error.take());
        }
    }

    fn is_server(&self) -> bool {
        process::id() == self.server
    }

    fn try_to_replace(&mut self, words: &[u64]) -> io::Result<()> {
        // The words were copied from the current file, which must not have lost any meanwhile.
        if self.condition() == Condition::Broken {
            return Err(io::Error::other("it was truncated"));
        }
        // Closing any descriptor of its own file would release this server's lock on it.
        if !self.open.as_ref().is_some_and(|open| open.is_at(&self.path)) {
            require_free(&self.path)?;
        }
        let new = match OpenFile::create(&self.path, words) {
            // A full disk may have room for only one file, and the last process's gets no more changes.
            Err(error)
                if matches!(error.kind(), StorageFull | QuotaExceeded)
                    && self.open.is_none()
                    && fs::remove_file(&self.path).is_ok() =>
            {
                OpenFile::create(&self.path, words)
            }
            created => created,
        }?;
        if let Some(old) = self.open.replace(new) {
            old.unlink();
            self.writeback.close(old.file);
        }
        Ok(())
    }

    fn succeeds(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> bool {
        self.is_server() && work(self).map_err(|error| self.error = Some(error)).is_ok()
    }
}

impl Storage for LeaseFile {
    fn replace(&mut self, words: &[u64]) -> bool {
        self.succeeds(|this| this.try_to_replace(words))
    }

    fn grow(&mut self, bytes: usize) -> bool {
        self.succeeds(|this| this.open.as_mut().ok_or(NotFound)?.append(&vec![0; bytes / 8]))
    }

    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>) {
        if let Some(open) = &self.open {
            open.mapping.store(at, words);
        }
    }

    fn load(&self, at: usize) -> u64 {
        self.open.as_ref().map_or(0, |open| open.mapping.load(at))
    }

    fn remove(&mut self) {
        match self.open.take() {
            _ if !self.is_server() => {}
            Some(open) => open.unlink(),
            // The last process's file, if this one could not replace it or wants none.
            None => _ = require_free(&self.path).and_then(|()| fs::remove_file(&self.path)),
        }
    }
}
