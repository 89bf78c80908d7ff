//! Collects the library's events if `OBSERVE` is set. Released libraries have no observer, so this is a cargo feature.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{env, mem};

use lockfence_client::{Builder, LockEvent};
use serde_json::{Value, json};

pub(crate) fn set_if_asked(builder: Builder) -> Builder {
    if env::var_os("OBSERVE").is_some() { builder.observer(collect) } else { builder }
}

pub(crate) fn take_events() -> Value {
    Value::Array(mem::take(&mut events()))
}

fn collect(event: &LockEvent) {
    let names: Vec<_> = event.names.iter().map(|name| String::from_utf8_lossy(name)).collect();
    events().push(json!({
        "phase": event.phase.as_str(),
        "names": names,
        "duration": event.duration.as_secs_f64() * 1000.0,
        "outcome": event.outcome.as_str(),
        "error": event.error.as_ref().map(|error| crate::describe(error)),
    }));
}

fn events() -> MutexGuard<'static, Vec<Value>> {
    static EVENTS: Mutex<Vec<Value>> = Mutex::new(Vec::new());
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner)
}
