//! Reads the files in a release's directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use lockfence_testkit::WallClock;

pub(crate) const YEAR_SECONDS: i64 = 365 * 86_400;
/// How far times may have moved on. The stored leases differ by half a day or more.
pub(crate) const TOLERANCE_MS: u64 = 600_000;

fn path(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release).join(file)
}

pub(crate) fn text(release: &str, file: &str) -> String {
    fs::read_to_string(path(release, file)).unwrap()
}

/// A clock that shows so many seconds after the fixtures were written: stored leases end by the wall clock.
pub(crate) fn clock_after(release: &str, seconds: i64) -> WallClock {
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    WallClock::shifted_by(number(release, "time") + seconds - now)
}

pub(crate) fn number(release: &str, file: &str) -> i64 {
    text(release, &format!("stored/{file}")).trim().parse().unwrap()
}

pub(crate) fn unpack(release: &str, file: &str) -> Vec<u8> {
    let output =
        Command::new("gzip").arg("-dc").arg(path(release, &format!("stored/{file}.gz"))).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
