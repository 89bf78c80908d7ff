//! A power loss can tear a transaction at the end of the AOF. Many servers then cut off only the torn command, and leave the
//! open MULTI in the file (valkey#4342). Later commands are appended to that transaction, so the next start drops them.
//!
//! The module cuts off the rest of the transaction before the server appends anything, as corrected servers do. A rewrite of the
//! AOF would stop locks meanwhile, and a server that is stopped during that rewrite would refuse to start.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::ffi::{Ctx, Level, log};
use crate::state;

const APPENDED: &str = ".incr.aof";
const SUFFIXES: [&str; 3] = [".base.rdb", ".base.aof", APPENDED];

pub(crate) fn begin_load(ctx: Ctx) {
    if let Some((folder, name)) = ctx.setting("appenddirname").zip(ctx.setting("appendfilename")) {
        note_sizes([Path::new(&folder).join(name)]);
    }
}

/// Without `CONFIG`, finds the AOF among the open files, because one with the default name could be another server's.
/// The first loading-progress event calls this before any command is read.
pub(crate) fn during_load() {
    if state::with(|state| state.aof.is_loading() && state.aof.sizes_before_load.is_none()) {
        let open_files = files_in(Path::new("/proc/self/fd")).filter_map(|link| fs::read_link(link).ok());
        // After an upgrade from Redis 6, the first file has the AOF's name without a suffix.
        note_sizes(open_files.map(|file| aof_of(&file, &SUFFIXES).unwrap_or(file)));
    }
}

/// Repairs an AOF file that the server truncated while loading. Returns a log message if a transaction may still be open.
pub(crate) fn end_load() -> Option<String> {
    let sizes = state::with(|state| state.aof.sizes_before_load.take())?;
    let (_, path) =
        sizes.into_iter().find(|(before, path)| size_of(path).is_some_and(|now| now < *before))?;
    let error = cut_open_transaction(&path).err()?;
    Some(format!(
        "the file {} may end in an open transaction, so the next start may drop all later changes. \
         The module could not repair it ({error}): send BGREWRITEAOF",
        path.display()
    ))
}

/// Records the file sizes before the load, so that `end_load` only needs to read a file that the server has truncated.
fn note_sizes(aofs: impl IntoIterator<Item = PathBuf>) {
    let files = aofs.into_iter().flat_map(|aof| appended_files(&aof));
    let sizes = files.filter_map(|path| Some((size_of(&path)?, path))).collect();
    state::with(|state| state.aof.sizes_before_load = Some(sizes));
}

/// The incremental files of this AOF. They are matched by name, because several servers can share the directory.
fn appended_files(aof: &Path) -> Vec<PathBuf> {
    let files = aof.parent().into_iter().flat_map(files_in);
    files.filter(|file| aof_of(file, &[APPENDED]).as_deref() == Some(aof)).collect()
}

/// `folder/name` for the file `folder/name.7.incr.aof`, if it has one of these suffixes.
fn aof_of(file: &Path, suffixes: &[&str]) -> Option<PathBuf> {
    let file_name = file.file_name()?.to_str()?;
    let (name, number) =
        suffixes.iter().find_map(|suffix| file_name.strip_suffix(suffix))?.rsplit_once('.')?;
    number.parse::<u64>().is_ok().then(|| file.with_file_name(name))
}

fn files_in(folder: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path())
}

fn size_of(path: &Path) -> Option<u64> {
    Some(fs::metadata(path).ok()?.len())
}

fn cut_open_transaction(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let Some(start) = open_transaction(BufReader::new(&file))? else { return Ok(()) };
    file.set_len(start)?;
    file.sync_all()?;
    let line = format!(
        "the file {} ended in a torn transaction, which the server has not run; it now ends at byte {start}",
        path.display()
    );
    log(Level::Warning, &line);
    Ok(())
}

/// Where the transaction begins that has no EXEC. The server has just read this file, so it consists of whole commands.
fn open_transaction(file: impl BufRead) -> io::Result<Option<u64>> {
    let mut commands = Commands { file, offset: 0 };
    let mut open = None;
    while let Some((start, name)) = commands.next()? {
        if name.eq_ignore_ascii_case(b"MULTI") {
            open.get_or_insert(start);
        } else if name.eq_ignore_ascii_case(b"EXEC") {
            open = None;
        }
    }
    Ok(open)
}

struct Commands<R> {
    file: R,
    offset: u64,
}

impl<R: BufRead> Commands<R> {
    /// The offset and the name of the next command.
    fn next(&mut self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let (mut start, mut line) = (self.offset, self.line()?);
        // Annotations, such as the timestamps of aof-timestamp-enabled.
        while line.starts_with('#') {
            (start, line) = (self.offset, self.line()?);
        }
        if line.is_empty() {
            return Ok(None);
        }
        let mut name = Vec::new();
        self.word(&mut name)?;
        for _ in 1..number_after('*', &line)? {
            self.word(&mut io::sink())?;
        }
        Ok(Some((start, name)))
    }

    fn word(&mut self, into: &mut impl io::Write) -> io::Result<()> {
        let length = number_after('$', &self.line()?)?;
        self.offset += io::copy(&mut self.file.by_ref().take(length), into)?;
        // Skip the CRLF without checking it, as the server does: a power loss may have left zeros there.
        self.offset += 2;
        self.file.read_exact(&mut [0; 2])
    }

    /// Empty at the end of the file.
    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.offset += self.file.read_line(&mut line)? as u64;
        Ok(line)
    }
}

fn number_after(mark: char, line: &str) -> io::Result<u64> {
    let number = line.strip_prefix(mark).and_then(|digits| digits.trim_end().parse().ok());
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it has a line that is no command"))
}
