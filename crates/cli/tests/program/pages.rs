//! Reads the steps that the tests of the safe setup follow.

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

#[track_caller]
pub(crate) fn section(page: &str, heading: &str) -> String {
    let text = fs::read_to_string(in_repository(page)).unwrap();
    let (_, rest) =
        text.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("{page} lacks {heading:?}"));
    rest.split("\n## ").next().unwrap().to_owned()
}

#[track_caller]
pub(crate) fn blocks(page: &str, heading: &str, language: &str) -> Vec<String> {
    let (section, fence) = (section(page, heading), format!("```{language}\n"));
    section.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().trim().to_owned()).collect()
}

/// The blocks of a section of docs/operations.md.
#[track_caller]
pub(crate) fn scripts<const N: usize>(heading: &str) -> [String; N] {
    blocks("docs/operations.md", heading, "sh").try_into().unwrap()
}

/// The blocks of a section of docs/recovery.md.
#[track_caller]
pub(crate) fn recovery_scripts<const N: usize>(heading: &str) -> [String; N] {
    blocks("docs/recovery.md", heading, "sh").try_into().unwrap()
}

/// The blocks of a section of docs/administration.md.
#[track_caller]
pub(crate) fn planned_scripts<const N: usize>(heading: &str) -> [String; N] {
    blocks("docs/administration.md", heading, "sh").try_into().unwrap()
}

pub(crate) fn turn_the_aof_on() -> String {
    blocks("docs/install.md", "Turn the AOF on", "sh").remove(0)
}
