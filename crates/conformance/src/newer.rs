//! Lets the worker build with the previous release, which lacks these methods. A library's own methods take precedence.
#![allow(dead_code, reason = "only the previous release needs them")]

use std::time::Duration;

use lockfence_client::{Fenced, Held};

const MISSING: &str = "this release lacks the method";

pub(crate) trait NewerHeld: Sized {
    async fn detach_for(self, _: Duration) -> Result<String, &'static str> {
        Err(MISSING)
    }
}

pub(crate) trait NewerFenced {
    async fn write_with_expiry(&self, _: String, _: String, _: Duration) -> Result<(), &'static str> {
        Err(MISSING)
    }
}

impl NewerHeld for Held {}
impl NewerFenced for Fenced {}
