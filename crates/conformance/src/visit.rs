//! Holds a lock or group for a while, and notes in the journal when that begins and ends.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use lockfence_client::Lockfence;
use serde_json::Value;
use tokio::time::sleep;

use crate::{Arguments, Result};

pub(crate) async fn visit(locks: &Lockfence, with: &Arguments) -> Result<Value> {
    if with.names.is_empty() {
        let held = locks.acquire(&with.name, with.options()).await?;
        stay(with).await?;
        held.release().await;
    } else {
        let group = locks.acquire_all(&with.names, with.options()).await?;
        stay(with).await?;
        group.release().await;
    }
    Ok(Value::Null)
}

async fn stay(with: &Arguments) -> io::Result<()> {
    note("enter", with)?;
    let _leaving = Leaving(with);
    if with.hold > 0 {
        sleep(Duration::from_millis(with.hold)).await;
    }
    Ok(())
}

/// A cancelled visit is dropped, and must leave before its lock is dropped too.
struct Leaving<'a>(&'a Arguments);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        if let Err(error) = note("leave", self.0) {
            eprintln!("cannot write to the journal: {error}");
        }
    }
}

fn note(step: &str, with: &Arguments) -> io::Result<()> {
    let line = format!("{step} {}\n", with.label);
    File::options().append(true).open(&with.journal)?.write_all(line.as_bytes())
}
