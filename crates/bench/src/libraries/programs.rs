//! The programs of the workers and of etcd. `workers/prepare` builds each when it is first needed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{env, io};

use super::lineup::Language;

const PREPARE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/workers/prepare");

pub(super) struct Programs {
    folder: PathBuf,
    prepared: BTreeSet<String>,
}

impl Programs {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), prepared: BTreeSet::new() }
    }

    pub(super) fn worker(&mut self, language: Language) -> io::Result<Vec<PathBuf>> {
        Ok(match language {
            Language::Python => vec![self.file("python", "bin/python")?, self.file("python", "worker.py")?],
            Language::Node => vec!["node".into(), self.file("node", "worker.js")?],
            Language::Rust => vec![env::current_exe()?.with_file_name("lockfence-bench-worker")],
            Language::Go => vec![self.file("etcd", "worker")?],
        })
    }

    pub(super) fn rust_worker_of(&mut self, commit: &str) -> io::Result<Vec<PathBuf>> {
        Ok(vec![self.file(&format!("rust@{commit}"), "target/release/worker")?])
    }

    pub(super) fn etcd(&mut self) -> io::Result<PathBuf> {
        self.file("etcd", "bin/etcd")
    }

    fn file(&mut self, name: &str, file: &str) -> io::Result<PathBuf> {
        if self.prepared.insert(name.to_owned()) {
            eprintln!("preparing {name}");
            if !Command::new(PREPARE).arg(&self.folder).arg(name).status()?.success() {
                return Err(io::Error::other(format!("could not prepare {name}; --only runs other parts")));
            }
        }
        Ok(self.folder.join(name).join(file))
    }
}

/// A process that is killed when this is dropped.
pub(super) struct Running(pub(super) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
