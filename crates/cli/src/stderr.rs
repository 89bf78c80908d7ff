//! The standard error output. A write blocks while its pipe is full or its terminal is stopped.

use std::io::{self, Write as _};
use std::sync::{OnceLock, mpsc};
use std::thread;

use tokio::sync::oneshot;

static QUEUE: OnceLock<mpsc::Sender<Entry>> = OnceLock::new();

enum Entry {
    Text(String),
    /// Dropping this ends a wait in [`written`].
    Mark(oneshot::Sender<()>),
}

/// Leaves all further writes to a thread of their own. Await [`written`] before the program ends.
pub(crate) fn queue_from_now_on() {
    let (queue, entries) = mpsc::channel();
    let write_all = move || {
        for entry in entries {
            match entry {
                Entry::Text(text) => write_now(&text),
                Entry::Mark(mark) => drop(mark),
            }
        }
    };
    if thread::Builder::new().spawn(write_all).is_ok() {
        QUEUE.get_or_init(|| queue);
    }
}

pub(crate) fn write(text: String) {
    match QUEUE.get() {
        Some(queue) => drop(queue.send(Entry::Text(text))),
        None => write_now(&text),
    }
}

/// Waits until all that is queued by now is written.
pub(crate) async fn written() {
    let Some(queue) = QUEUE.get() else { return };
    let (mark, reached) = oneshot::channel();
    drop(queue.send(Entry::Mark(mark)));
    let _ = reached.await;
}

fn write_now(text: &str) {
    let _ = io::stderr().lock().write_all(text.as_bytes());
}
