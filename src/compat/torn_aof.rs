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

const APPENDED_FILES: &str = ".incr.aof";

/// Notes the sizes of the files. Only a file that the server shortens during the load is read.
pub(crate) fn begin_load(ctx: Ctx) {
    let sizes = appended_files(ctx).filter_map(|path| Some((size_of(&path)?, path))).collect();
    state::with(|state| state.aof.sizes_before_load = sizes);
}

/// After a load of any kind. Returns a sentence for the log if a transaction may still be open.
pub(crate) fn end_load() -> Option<String> {
    let sizes = state::with(|state| std::mem::take(&mut state.aof.sizes_before_load));
    let (_, path) =
        sizes.into_iter().find(|(before, path)| size_of(path).is_some_and(|now| now < *before))?;
    let error = cut_open_transaction(&path).err()?;
    Some(format!(
        "the file {} may end in an open transaction, so the next start may drop all later changes. \
         The module could not repair it ({error}): send BGREWRITEAOF",
        path.display()
    ))
}

/// Without CONFIG, the files are found only under their default names.
fn appended_files(ctx: Ctx) -> impl Iterator<Item = PathBuf> {
    let setting = |name, default: &str| ctx.setting(name).unwrap_or_else(|| default.to_owned());
    let prefix = setting("appendfilename", "appendonly.aof") + ".";
    // Several servers can share the folder.
    let is_ours = move |name: &str| {
        let number = name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(APPENDED_FILES));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let files = fs::read_dir(setting("appenddirname", "appendonlydir")).into_iter().flatten().flatten();
    files.filter(move |file| file.file_name().to_str().is_some_and(&is_ours)).map(|file| file.path())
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
        self.line().map(drop)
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
