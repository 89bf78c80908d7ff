//! A thread for the calls that wait for the disk, so that a slow disk stalls no reply. It starts when it is first needed.
//!
//! It uses no channel, because those need more alignment than the server's allocator promises.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::{io, mem};

type Job = Box<dyn FnOnce() + Send>;

static JOBS: Mutex<Vec<Job>> = Mutex::new(Vec::new());

#[derive(Debug, Default)]
pub(super) struct Writeback {
    thread: Option<Thread>,
    /// Gets the result of the sync that was last begun.
    synced: Option<Arc<OnceLock<io::Result<()>>>>,
}

impl Writeback {
    /// Whether a sync has been begun, and [`Self::take_error`] has not yet seen its end.
    pub(super) const fn is_busy(&self) -> bool {
        self.synced.is_some()
    }

    /// Begins to sync a file, and the directory that has its name.
    pub(super) fn sync(&mut self, file: Arc<File>, path: &Path) -> io::Result<()> {
        let (directory, synced) = (path.with_file_name("."), Arc::new(OnceLock::new()));
        let result = synced.clone();
        self.run(Box::new(move || {
            // Not every file system can sync a directory.
            let _ = File::open(directory).and_then(|directory| directory.sync_all());
            let _ = result.set(file.sync_data());
        }))?;
        self.synced = Some(synced);
        Ok(())
    }

    /// The last close of a deleted file frees its blocks. Without a thread, that happens at once.
    pub(super) fn close(&mut self, file: Arc<File>) {
        let _ = self.run(Box::new(move || drop(file)));
    }

    pub(super) fn take_error(&mut self) -> Option<io::Error> {
        let synced = self.synced.take_if(|synced| synced.get().is_some())?;
        synced.get()?.as_ref().err().map(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn run(&mut self, job: Job) -> io::Result<()> {
        let thread = match self.thread.take() {
            Some(thread) => thread,
            None => thread::Builder::new().name("lockfence_sync".to_owned()).spawn(work)?.thread().clone(),
        };
        JOBS.lock().unwrap_or_else(PoisonError::into_inner).push(job);
        self.thread.insert(thread).unpark();
        Ok(())
    }
}

fn work() {
    loop {
        let jobs = mem::take(&mut *JOBS.lock().unwrap_or_else(PoisonError::into_inner));
        jobs.into_iter().for_each(|job| job());
        thread::park();
    }
}
