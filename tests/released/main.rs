//! What any release stored still opens, and what the previous release offered still works.
//!
//! A release's directory is named after its commit. Never change one to make a test pass.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod offered;
mod stored;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A lease that does not end while a test runs.
const LONG_MS: u64 = 600_000;
const PATIENCE: Duration = Duration::from_secs(120);

fn path(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release).join(file)
}

fn text(release: &str, file: &str) -> String {
    fs::read_to_string(path(release, file)).unwrap()
}
