//! `lockfence.ignored-replicas`: the replication links that nothing can promote, such as that of a migration tool.
//!
//! A primary cannot tell such a link from a slow replica, so the operator names it. Names are compared, and never resolved.

use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};

use crate::text::quoted;

/// The value of the setting. A clone allocates nothing.
#[derive(Clone, Debug, Default)]
pub struct Ignored {
    text: Rc<str>,
    patterns: Rc<[Pattern]>,
}

impl Ignored {
    /// Reads a list of `host` or `host:port`, separated by commas or spaces.
    ///
    /// # Errors
    /// The message quotes the first word that is neither.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let mut patterns = Vec::new();
        let words = text.split(|byte| *byte == b',' || byte.is_ascii_whitespace());
        for word in words.filter(|word| !word.is_empty()) {
            let readings = str::from_utf8(word).map(readings).unwrap_or_default();
            if readings.is_empty() {
                return Err(format!(
                    "{} is not a host or a host:port, such as 10.0.0.7, 10.0.0.7:6380 or [fd00::7]:6380",
                    quoted(word)
                ));
            }
            patterns.extend(readings);
        }
        Ok(Self { text: String::from_utf8_lossy(text).into(), patterns: patterns.into() })
    }

    /// The list as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the list names nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Whether the list names this address.
    #[must_use]
    pub fn contains(&self, host: &str, port: u16) -> bool {
        self.patterns
            .iter()
            .any(|pattern| pattern.port.is_none_or(|own| own == port) && pattern.host.is(host))
    }
}

#[derive(Debug)]
struct Pattern {
    host: Host,
    /// `None` stands for every port.
    port: Option<u16>,
}

#[derive(Debug)]
enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    fn parse(text: &str) -> Option<Self> {
        if let Some(ip) = ip(text) {
            return Some(Self::Ip(ip));
        }
        // Digits and dots alone are a mistyped address, or a port that a space has separated from its host.
        let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
            && text.bytes().any(|byte| byte.is_ascii_alphabetic());
        is_name.then(|| Self::Name(text.into()))
    }

    fn is(&self, host: &str) -> bool {
        match self {
            Self::Ip(own) => ip(host) == Some(*own),
            Self::Name(own) => own.eq_ignore_ascii_case(host),
        }
    }
}

/// What a word can mean. The server prints an IPv6 address without brackets, so `fd00::7:6380` has two readings.
fn readings(word: &str) -> Vec<Pattern> {
    let with_port = word.rsplit_once(':').and_then(|(host, port)| {
        Some(Pattern { host: Host::parse(host)?, port: Some(port.parse().ok().filter(|port| *port != 0)?) })
    });
    let without_port = Host::parse(word).map(|host| Pattern { host, port: None });
    with_port.into_iter().chain(without_port).collect()
}

/// An IPv4 address equals the form in which an IPv6 socket reports it.
fn ip(text: &str) -> Option<IpAddr> {
    let ip = match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inside) => inside.parse::<Ipv6Addr>().map(IpAddr::V6),
        None => text.parse(),
    };
    Some(ip.ok()?.to_canonical())
}
