//! A restart forgets `MODULE LOAD`, and a server without the module cannot read data that has locks. So after that command,
//! the module looks for itself in the server's configuration file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::ffi::{Ctx, Level, log, module_file};
use crate::state;

const MISSING: &str = "WARNING: the module was loaded by MODULE LOAD, and no configuration file names it. Once a lock has been \
                       saved, the server cannot start without the module. Send CONFIG REWRITE, or add a loadmodule line. \
                       See \"Add the module to a live server\" in install.md";

/// Called after `MODULE LOAD`.
pub(crate) fn check(ctx: Ctx) {
    let file = ctx.server_info(c"server", c"config_file").unwrap_or_default();
    state::with(|state| state.config_without_module = Some(file.into()));
    if lacks_module() {
        log(Level::Warning, MISSING);
    }
}

/// No event announces `CONFIG REWRITE` or an edit, so each call reads the files until they name the module.
pub(crate) fn lacks_module() -> bool {
    let Some(file) = state::try_with(|state| state.config_without_module.clone()).flatten() else {
        return false;
    };
    let is_named = loads_module(&file);
    if is_named {
        state::with(|state| state.config_without_module = None);
    }
    !is_named
}

fn loads_module(main_file: &Path) -> bool {
    let own = module_file().unwrap_or_default();
    // An upgrade may have put the module into another file.
    let is_module = |path: &Path| {
        path.file_name()
            .is_some_and(|name| Some(name) == own.file_name() || name.to_string_lossy().contains("lockfence"))
    };
    let (mut files, mut seen) = (vec![main_file.to_owned()], BTreeSet::new());
    while let Some(file) = files.pop() {
        // Reading a pipe would block the server.
        if !fs::metadata(&file).is_ok_and(|found| found.is_file() && seen.insert((found.dev(), found.ino())))
        {
            continue;
        }
        let text = fs::read(&file).unwrap_or_default();
        for (name, path) in String::from_utf8_lossy(&text).lines().filter_map(directive) {
            if name.eq_ignore_ascii_case("loadmodule") && is_module(path) {
                return true;
            }
            if name.eq_ignore_ascii_case("include") {
                // A relative path depends on the directory in which the server starts, which is usually one of these.
                files.extend([path, &main_file.with_file_name(path)].into_iter().flat_map(expanded));
            }
        }
    }
    false
}

/// The name and the first argument of a line.
fn directive(line: &str) -> Option<(&str, &Path)> {
    let (name, rest) = line.trim_start().split_once(char::is_whitespace)?;
    let argument = match rest.trim_start().split_at_checked(1) {
        Some((quote @ ("\"" | "'"), quoted)) => quoted.split(quote).next(),
        _ => rest.split_whitespace().next(),
    };
    Some((name, Path::new(argument?)))
}

/// The files that match a name with one `*`, as in `conf.d/*.conf`. Any other path stands for itself.
fn expanded(path: &Path) -> Vec<PathBuf> {
    let Some((start, end)) = path.file_name().and_then(|name| name.to_str()?.split_once('*')) else {
        return vec![path.to_owned()];
    };
    let matches = |name: &str| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end));
    let entries = fs::read_dir(path.with_file_name(".")).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(matches))
        .map(|entry| entry.path())
        .collect()
}
