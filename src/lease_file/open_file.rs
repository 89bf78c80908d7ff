//! A file that this server has created, locked and mapped. The lock keeps two servers that share a name from using one file.
//!
//! It is a `lockf` lock. A saving child would inherit one from `flock`, and can outlive its server.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::mapping::Mapping;

const WORDS_PER_WRITE: usize = 1 << 13;

#[derive(Debug)]
pub(super) struct OpenFile {
    /// Shared, because closing a duplicate would release the lock.
    pub(super) file: Arc<File>,
    pub(super) path: PathBuf,
    pub(super) mapping: Mapping,
}

impl OpenFile {
    /// Puts a file with these words at `path`, and guards its mapping. After an error, `path` is unchanged.
    pub(super) fn create(path: &Path, words: &[u64]) -> io::Result<Self> {
        let mut draft = path.as_os_str().to_owned();
        draft.push(".new");
        // A killed process, perhaps of another user, may have left one.
        require_free(draft.as_ref())?;
        let _ = fs::remove_file(&draft);
        let file = File::options().read(true).write(true).create_new(true).open(&draft)?;
        let created = Self::fill(file, path, words).and_then(|new| fs::rename(&draft, path).map(|()| new));
        created.inspect(|new| new.mapping.guard()).inspect_err(|_| _ = fs::remove_file(&draft))
    }

    fn fill(file: File, path: &Path, words: &[u64]) -> io::Result<Self> {
        lockf(&file, libc::F_TLOCK)?;
        let mut new = Self { mapping: Mapping::new(&file)?, file: Arc::new(file), path: path.to_owned() };
        new.append(words)?;
        Ok(new)
    }

    /// Writes real bytes, not a hole, so that most file systems report a full disk here. The words must fill whole pages.
    pub(super) fn append(&mut self, words: &[u64]) -> io::Result<()> {
        let (len, bytes) = (self.mapping.len(), size_of_val(words));
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the kernel fills the structure.
        unsafe { libc::getrlimit(libc::RLIMIT_FSIZE, &raw mut limit) };
        // A write beyond the limit would kill the process.
        if (len + bytes) as u64 > limit.rlim_cur {
            return Err(ErrorKind::FileTooLarge.into());
        }
        // Appending would hide that the file was truncated.
        if !self.is_whole() {
            return Err(io::Error::other("it was truncated"));
        }
        for (at, part) in (len as u64..).step_by(WORDS_PER_WRITE * 8).zip(words.chunks(WORDS_PER_WRITE)) {
            let part: Vec<[u8; 8]> = part.iter().map(|word| word.to_le_bytes()).collect();
            self.file.write_all_at(part.as_flattened(), at)?;
        }
        self.mapping.extend(bytes)
    }

    /// Whether the file has everything that was stored.
    pub(super) fn is_whole(&self) -> bool {
        let is_long_enough = self.file.metadata().is_ok_and(|file| file.len() >= self.mapping.len() as u64);
        is_long_enough && !self.mapping.is_detached()
    }

    pub(super) fn is_at(&self, path: &Path) -> bool {
        let identity = |file: io::Result<fs::Metadata>| file.ok().map(|file| (file.dev(), file.ino()));
        identity(fs::metadata(path)).is_some_and(|found| identity(self.file.metadata()) == Some(found))
    }

    /// Deletes the file, unless another one has taken its name.
    pub(super) fn unlink(&self) {
        if self.is_at(&self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }

    pub(super) fn unlock(&self) {
        let _ = lockf(&self.file, libc::F_ULOCK);
    }
}

/// Fails if another process has locked the file at `path`.
pub(super) fn require_free(path: &Path) -> io::Result<()> {
    let Ok(file) = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path) else {
        return Ok(());
    };
    match lockf(&file, libc::F_TEST).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied | ErrorKind::WouldBlock) => {
            Err(io::Error::other("another server is using it"))
        }
        _ => Ok(()),
    }
}

fn lockf(file: &File, command: c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    if unsafe { libc::lockf(file.as_raw_fd(), command, 0) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
