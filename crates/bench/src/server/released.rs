//! The module compared with that of an earlier commit: the processor time of its main commands, and the memory of a lock.

use std::io;
use std::path::Path;

use lockfence_testkit::{Server, ServerKind, cmd};

use super::wire::{OWNER, TTL_MS};
use super::{memory, others, title};
use crate::limits::confirmed;
use crate::results::{Column, Part, Row};
use crate::rounds::Effort;

pub(crate) fn measure(kind: ServerKind, effort: Effort, commit: &str, module: &Path) -> io::Result<Column> {
    let start = |side| {
        let builder = Server::builder(kind);
        if side == 0 { builder.start() } else { builder.module(module).start() }
    };
    // Unlike a lock, a fence can have the same token on every server.
    let start_with_fence = |side| {
        let server = start(side);
        cmd!(server.connect(), "FENCE.ADVANCE", "fence", 1).int();
        server
    };
    let commands = [
        &format!("LOCK.ACQUIRE lock:# {OWNER} {TTL_MS}"),
        "FENCE.WRITE fence 1 data:# value",
        "FENCE.CALL fence 1 GET data:#",
        &format!("LOCK.RELEASE lock:# {OWNER}"),
        // So that the next round acquires new locks.
        "DEL lock:#",
    ];
    let rows = confirmed(Part::Module, || {
        let times = others::compare(start_with_fence, &commands, effort);
        let row = |(command, (ours, theirs)): (&&str, _)| {
            let name = command.split(' ').next().unwrap_or_default();
            Row::new(format!("`{name}`, to {commit}"), "ns", ours, theirs)
        };
        let mut rows: Vec<Row> = commands.iter().zip(times).map(row).collect();
        let [ours, theirs] = [0, 1].map(|side| memory::of_locks(&start(side)).grown);
        rows.push(Row::new(format!("a held lock, to {commit}"), "B", ours, theirs));
        Ok(rows)
    })?;
    Ok(Column { title: title(kind), rows })
}
