//! The lease file on the server's disk. [`lockfence_core::recovery`] decides what it contains.
//!
//! It is mapped into memory, because a system call for each change would double the cost of pipelined commands. It is never
//! synced, because a slow disk would stall the server.

#[allow(unsafe_code, reason = "mmap and a signal handler")]
mod mapping;

use std::io::ErrorKind::{PermissionDenied, WouldBlock};
use std::path::PathBuf;
use std::{fs, io, process};

use lockfence_core::recovery::Storage;

use self::mapping::Mapping;

#[derive(Debug, Default)]
pub(crate) struct LeaseFile {
    path: PathBuf,
    /// The server's PID. A forked child must leave the file alone, because the Lua debugger runs commands in one.
    server: u32,
    mapping: Option<Mapping>,
    /// Until this has been taken, the disk is not tried again.
    error: Option<io::Error>,
}

impl LeaseFile {
    /// Also returns what the file contains, unless it does not exist or belongs to a server that is still running.
    pub(crate) fn open(path: PathBuf) -> (Self, Option<Vec<u8>>) {
        let mut file = Self { path, server: process::id(), mapping: None, error: None };
        // Read first: closing any descriptor of the file would release the lock on it.
        let Ok(found) = fs::read(&file.path) else { return (file, None) };
        match Mapping::open(&file.path) {
            Err(error) if error.kind() == WouldBlock => return (file, None),
            opened => file.mapping = opened.ok(),
        }
        (file, Some(found))
    }

    /// Why the file could not be created or made longer since the last call.
    pub(crate) const fn take_error(&mut self) -> Option<io::Error> {
        self.error.take()
    }

    /// Whether stores no longer reach the file.
    pub(crate) fn is_detached(&self) -> bool {
        self.mapping.as_ref().is_some_and(Mapping::is_detached)
    }

    /// Must follow each `CONFIG SET`, because `crash-log-enabled` replaces the handler of SIGBUS.
    pub(crate) fn catch_faults(&self) {
        self.mapping.iter().for_each(Mapping::catch_faults);
    }

    fn try_to_grow(&mut self, bytes: usize) -> io::Result<()> {
        let mapping = match self.mapping.take() {
            Some(mapping) => mapping,
            None => self.create()?,
        };
        self.mapping.insert(mapping).append_zeros(bytes)
    }

    fn create(&self) -> io::Result<Mapping> {
        match Mapping::open(&self.path) {
            // A file that another user has left cannot be written, but perhaps replaced.
            Err(error) if error.kind() == PermissionDenied && fs::remove_file(&self.path).is_ok() => {
                Mapping::open(&self.path)
            }
            opened => opened,
        }
    }
}

impl Storage for LeaseFile {
    fn grow(&mut self, bytes: usize) -> bool {
        if self.error.is_some() || process::id() != self.server {
            return false;
        }
        self.error = self.try_to_grow(bytes).err();
        self.error.is_none()
    }

    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>) {
        if let Some(mapping) = &self.mapping {
            mapping.store(at, words);
        }
    }

    fn remove(&mut self) {
        if let Some(_still_locked) = self.mapping.take()
            && process::id() == self.server
        {
            let _ = fs::remove_file(&self.path);
        }
    }
}
