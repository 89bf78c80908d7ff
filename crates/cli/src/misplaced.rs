//! Addresses in the wrong place: where a lock's name belongs, or a sentinel's where a server's belongs.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode, Inspected};
use lockfence_client::{CauseKind, NodeError};

use crate::address::{has_login, is_address};
use crate::failure::{Failure, NAME_SENTINELS, of_server};
use crate::text;

pub(crate) const USE_NODE: &str = "to name a server, write --node before its address";

/// A name as messages show it.
pub(crate) fn shown(name: &OsStr) -> String {
    if has_login(name) { "…".to_owned() } else { text::one_line(text::from_bytes(name.as_bytes())) }
}

/// A name as tables and JSON show it: in full if a lock really has that name.
pub(crate) fn printed(name: &OsStr, exists: bool) -> &[u8] {
    if !exists && has_login(name) { "…".as_bytes() } else { name.as_bytes() }
}

/// For a name or a pattern that matches no lock.
pub(crate) fn warn(name: &OsStr) {
    if is_address(name) {
        text::say(&format!(
            "warning: \"{}\" looks like an address, but is used as a lock's name; {USE_NODE}",
            shown(name)
        ));
    }
}

/// A sentinel refuses the module's commands with the same words as a server without the module.
pub(crate) async fn explain_sentinels(result: Result<u8, Failure>, admin: &Admin) -> Result<u8, Failure> {
    let lacks_module = |error: &NodeError| error.kind() == CauseKind::UnknownCommand;
    let failure = match result {
        Err(failure) if failure.servers.iter().any(lacks_module) => failure,
        other => return other,
    };
    let inspected = admin.inspect().await;
    let mut refusing = inspected
        .iter()
        .filter(|at| failure.servers.iter().any(|error| error.node == at.node && lacks_module(error)));
    Err(match refusing.find_map(other_cause) {
        Some(cause) => failure.saying(cause),
        None => failure,
    })
}

fn other_cause(at: &AtNode<Vec<Inspected>>) -> Option<String> {
    let reports = || at.answer.iter().flatten().map(|server| &server.report);
    if reports().flatten().any(|report| report.mode() == Some("sentinel")) {
        return Some(format!("{} is a sentinel, and keeps no locks; {NAME_SENTINELS}", at.node));
    }
    let mut refusals = reports().filter_map(|report| report.as_ref().err()).chain(at.answer.as_ref().err());
    // These refusals hide whether it is a sentinel.
    let refusal =
        refusals.find(|no| matches!(no.kind(), CauseKind::LoginRequired | CauseKind::UnservedSlots))?;
    Some(of_server(&NodeError::new(&at.node, refusal.clone())))
}
