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
        if *library == ETCD {
            return Ok(vec![self.file("etcd", "worker")?]);
        }
        self.worker_at(library.language, None)
    }

    /// The worker that `team.rs` describes, with our library of this checkout or of another commit.
    pub(super) fn worker_at(&mut self, language: Language, commit: Option<&str>) -> io::Result<Vec<PathBuf>> {
        self.program("worker", language, commit)
    }

    /// The same for the worker that `load.rs` describes.
    pub(super) fn load_worker(
        &mut self,
        language: Language,
        commit: Option<&str>,
    ) -> io::Result<Vec<PathBuf>> {
        self.program("load", language, commit)
    }

    /// The worker that `batch.rs` describes.
    pub(super) fn batch_worker(
        &mut self,
        language: Language,
        commit: Option<&str>,
    ) -> io::Result<Vec<PathBuf>> {
        self.program("batch", language, commit)
    }

    fn program(&mut self, name: &str, language: Language, commit: Option<&str>) -> io::Result<Vec<PathBuf>> {
        let suffix = commit.map(|commit| format!("@{commit}")).unwrap_or_default();
        let folder = format!("{language:?}").to_lowercase() + &suffix;
        let mut file = |file: &str| self.file(&folder, file);
        Ok(match language {
            Language::Python => vec![file("bin/python")?, file(&format!("{name}.py"))?],
            Language::Node => vec!["node".into(), file(&format!("{name}.js"))?],
            Language::Rust if commit.is_some() => vec![file(&format!("release/{name}"))?],
            Language::Rust => vec![env::current_exe()?.with_file_name(format!("lockfence-bench-{name}"))],
            Language::Go => vec![file(name)?],
            Language::Java => {
                let arguments = format!("@{}", file("java.args")?.display());
                let class = name[..1].to_uppercase() + &name[1..];
                vec!["java".into(), arguments.into(), class.into()]
            }
        })
    }

    pub(super) fn module_at(&mut self, commit: &str) -> io::Result<PathBuf> {
        self.file(&format!("module@{commit}"), "release/liblockfence.so")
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
