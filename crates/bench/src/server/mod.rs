//! What the module's commands cost, compared with the server's own.

pub(crate) mod acquire;
pub(crate) mod fenced;
pub(crate) mod handover;
pub(crate) mod memory;
pub(crate) mod others;
pub(crate) mod released;
pub(crate) mod replicated;
mod wire;

use lockfence_testkit::ServerKind;

use crate::results::{Column, Figures, Row};

pub(crate) fn on_each(servers: &[ServerKind], measure: impl Fn(ServerKind) -> Vec<Row>) -> Figures {
    Figures::Columns(servers.iter().map(|&kind| Column { title: title(kind), rows: measure(kind) }).collect())
}

/// Such as "Redis 7.0.15".
pub(crate) fn title(kind: ServerKind) -> String {
    format!("{} {}", if kind.is_valkey() { "Valkey" } else { "Redis" }, kind.version())
}
