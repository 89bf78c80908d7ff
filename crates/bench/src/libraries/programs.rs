//! The programs of the workers and of etcd. `workers/prepare` builds each when it is first needed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{env, io};

use super::lineup::{ETCD, Language, Library};

const PREPARE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/workers/prepare");

pub(super) struct Programs {
    folder: PathBuf,
    prepared: BTreeSet<String>,
}

impl Programs {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), prepared: BTreeSet::new() }
    }

    pub(super) fn worker(&mut self, library: &Library) -> io::Result<Vec<PathBuf>> {
        match library.language {
            Language::Go if *library == ETCD => Ok(vec![self.file("etcd", "worker")?]),
            Language::Rust => Ok(vec![env::current_exe()?.with_file_name("lockfence-bench-worker")]),
            language => self.prepared_worker(language, ""),
        }
    }

    /// Today's worker with our library of another commit.
    pub(super) fn worker_at(&mut self, language: Language, commit: &str) -> io::Result<Vec<PathBuf>> {
        self.prepared_worker(language, &format!("@{commit}"))
    }

    fn prepared_worker(&mut self, language: Language, suffix: &str) -> io::Result<Vec<PathBuf>> {
        let name = format!("{language:?}").to_lowercase() + suffix;
        Ok(match language {
            Language::Python => vec![self.file(&name, "bin/python")?, self.file(&name, "worker.py")?],
            Language::Node => vec!["node".into(), self.file(&name, "worker.js")?],
            Language::Rust => vec![self.file(&name, "release/worker")?],
            Language::Go => vec![self.file(&name, "worker")?],
            Language::Java => self.java("Worker")?,
        })
    }

    /// The worker that `load.rs` describes.
    pub(super) fn load_worker(&mut self, language: Language) -> io::Result<Vec<PathBuf>> {
        Ok(match language {
            Language::Python => vec![self.file("python", "bin/python")?, self.file("python", "load.py")?],
            Language::Node => vec!["node".into(), self.file("node", "load.js")?],
            Language::Rust => vec![env::current_exe()?.with_file_name("lockfence-bench-load")],
            Language::Go => vec![self.file("go", "load")?],
            Language::Java => self.java("Load")?,
        })
    }

    fn java(&mut self, class: &str) -> io::Result<Vec<PathBuf>> {
        let arguments = format!("@{}", self.file("java", "java.args")?.display());
        Ok(vec!["java".into(), arguments.into(), class.into()])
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
