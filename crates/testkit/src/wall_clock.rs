//! A wall clock for servers that a test can shift. Their monotonic clocks are not affected.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

use tempfile::TempDir;

use crate::ServerBuilder;

const LIBRARY: &str = "shift.so";
const SECONDS: &str = "seconds";

/// Must live as long as the servers that use it.
#[derive(Debug)]
pub struct WallClock {
    dir: TempDir,
    seconds: File,
}

impl WallClock {
    /// A clock that is `seconds` after the right time.
    pub fn shifted_by(seconds: i64) -> Self {
        let dir = tempfile::tempdir().expect("a folder for the clock");
        fs::write(dir.path().join("shift.c"), include_str!("wall_clock.c")).expect("the clock's source");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o", LIBRARY, "shift.c", "-ldl"]).current_dir(&dir);
        assert!(compiler.status().expect("a C compiler").success());
        let clock = Self { seconds: File::create(dir.path().join(SECONDS)).expect("the clock's file"), dir };
        clock.set_shift(seconds);
        clock
    }

    /// Changes the file in place: running servers have mapped it.
    pub fn set_shift(&self, seconds: i64) {
        self.seconds.write_all_at(&seconds.to_ne_bytes(), 0).expect("the clock's file");
    }
}

impl ServerBuilder {
    pub fn wall_clock(self, clock: &WallClock) -> Self {
        let dir = clock.dir.path();
        self.env("LD_PRELOAD", dir.join(LIBRARY)).env("LOCKFENCE_TEST_CLOCK", dir.join(SECONDS))
    }
}
