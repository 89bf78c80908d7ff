//! Which servers fail, as the library tells it from the replies to its lock requests.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use lockfence_client::NodeError;
use tokio::sync::watch;
use tracing::Event;
use tracing::field::{Field, Visit};

use crate::failure::of_server;
use crate::text;

pub(crate) const TARGET: &str = "lockfence_client::outages";

/// For each server of which it is known: whether it serves locks, or keeps failing.
pub(crate) type Health = BTreeMap<String, Result<(), NodeError>>;

static HEALTH: LazyLock<watch::Sender<Health>> = LazyLock::new(watch::Sender::default);
static PRINTS: AtomicBool = AtomicBool::new(false);

pub(crate) fn watch() -> watch::Receiver<Health> {
    HEALTH.subscribe()
}

/// Says when a server keeps failing, and when it is back.
pub(crate) fn print_from_now_on() {
    PRINTS.store(true, Ordering::Relaxed);
}

/// Takes an event of [`TARGET`].
pub(crate) fn note(event: &Event<'_>) {
    let mut fields = Fields::default();
    event.record(&mut fields);
    let Fields { node, cause } = fields;
    let state = cause.map_or(Ok(()), |cause| Err(NodeError { node: node.clone(), cause }));
    if PRINTS.load(Ordering::Relaxed) {
        let has_failed = HEALTH.borrow().get(&node).is_some_and(Result::is_err);
        match &state {
            Err(error) => text::say(&format!("warning: a server keeps failing: {}", of_server(error))),
            Ok(()) if has_failed => text::say(&format!("the server {node} is back")),
            Ok(()) => {}
        }
    }
    HEALTH.send_modify(|health| drop(health.insert(node, state)));
}

#[derive(Default)]
struct Fields {
    node: String,
    cause: Option<String>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "node" => value.clone_into(&mut self.node),
            "cause" => self.cause = Some(value.to_owned()),
            _ => {}
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
