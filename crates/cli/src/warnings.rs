//! Prints the library's warnings about the setup, and passes on those about failing servers.

use std::fmt;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::{health, text};

pub(crate) const TARGET: &str = "lockfence_client::warnings";
/// A part of each warning about an option without effect.
const NO_EFFECT: &str = " no effect";

/// `quiet` leaves out the warnings about options without effect: cron would mail them for each job.
pub(crate) fn print_from_now_on(quiet: bool) {
    // This fails only if there is a subscriber already.
    let _ = tracing::subscriber::set_global_default(Printer { quiet });
}

struct Printer {
    quiet: bool,
}

impl Subscriber for Printer {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        [TARGET, health::TARGET].contains(&metadata.target())
    }

    fn event(&self, event: &Event<'_>) {
        if event.metadata().target() == health::TARGET {
            return health::note(event);
        }
        event.record(&mut |_: &Field, message: &dyn fmt::Debug| {
            let warning = format!("warning: {message:?}");
            if !(self.quiet && warning.contains(NO_EFFECT)) {
                text::say(&warning);
            }
        });
    }

    // The targets have no spans.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
