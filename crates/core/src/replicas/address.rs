//! The address by which a primary knows a replica.

use alloc::string::String;
use core::fmt;

/// Where a replica listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Its IP address, or the name that it announces.
    pub host: String,
    /// Its port, or 0 for a tool that reads the replication stream but can never be promoted.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.host, self.port)
    }
}
