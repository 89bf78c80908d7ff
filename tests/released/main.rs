//! What any release stored still opens, and what the previous release offered still works.
//!
//! A release's directory is named after its commit. Never change one to make a test pass.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod fixtures;
mod lease_file;
mod offered;
mod sentinels_file;
mod stored;
mod upgrade;

use std::time::Duration;

/// A lease that does not end while a test runs.
const LONG_MS: u64 = 600_000;
const PATIENCE: Duration = Duration::from_secs(120);
