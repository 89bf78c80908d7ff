//! Exit codes, and what to do about errors.

use std::io::{self, ErrorKind};
use std::{env, fmt};

use lockfence_client::admin::AtNode;
use lockfence_client::{CauseKind, ConfigError, Error, NodeError};

use crate::text;

/// Nobody holds the lock.
pub(crate) const NOT_HELD: u8 = 1;
pub(crate) const FINDINGS: u8 = 1;
// Few commands use 117 to 119, and 125 to 127 mean the same to env, nice and timeout.
pub(crate) const CONFLICT: u8 = 117;
pub(crate) const LOST: u8 = 118;
pub(crate) const NO_QUORUM: u8 = 119;
pub(crate) const USAGE: u8 = 125;
pub(crate) const NOT_EXECUTABLE: u8 = 126;
pub(crate) const NOT_FOUND: u8 = 127;

/// Why lockfence ends early: an exit code, and a message unless it is empty.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    message: String,
    /// The servers that caused it.
    pub(crate) servers: Vec<NodeError>,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), servers: Vec::new() }
    }

    /// The same exit code with another message.
    pub(crate) fn saying(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Prints the message and returns the exit code.
    pub(crate) fn report(self) -> u8 {
        if !self.message.is_empty() {
            text::say(&self.message);
        }
        self.code
    }

    /// Servers gave no answer, or refused. If they refuse, trying again does not help.
    fn of_servers(code: u8, errors: Vec<NodeError>) -> Self {
        let what = if code == USAGE {
            "the servers refused the request"
        } else if errors.iter().any(|error| refuses_for_now(error.kinds())) {
            "the servers are down, or refuse for now"
        } else {
            "too few servers answered"
        };
        let each = errors.iter().map(|error| format!("\n  {}", of_server(error)));
        Self { code, message: format!("{what}:{}", each.collect::<String>()), servers: errors }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // `lockfence ls | head -1` has read enough.
            ErrorKind::BrokenPipe => Self::new(0, ""),
            _ => Self::new(USAGE, error.to_string()),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        // redis-rs has no type for this error.
        let is_no_url =
            matches!(&error, ConfigError::BadNode { cause, .. } if cause.contains("did not parse"));
        Self::new(USAGE, with_hint(is_no_url.then_some(ADDRESS_FORMS), &error))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::NoQuorum(errors) => return Self::of_servers(NO_QUORUM, errors),
            Error::RefusedByNodes(errors) => return Self::of_servers(USAGE, errors),
            Error::Config(error) => return error.into(),
            Error::Indeterminate(_) | Error::NotDurable { .. } => NO_QUORUM,
            Error::Lost(_) => LOST,
            _ => USAGE,
        };
        Self::new(code, with_hint(kinds(&error).into_iter().find_map(remedy), &error))
    }
}

/// Reports servers that gave no answer. Without a majority that is an error.
pub(crate) fn need_majority<T>(answers: &[AtNode<T>]) -> Result<(), Failure> {
    let failed = || answers.iter().filter_map(|server| Some((server, server.answer.as_ref().err()?)));
    let errors: Vec<NodeError> =
        failed().map(|(server, error)| NodeError::new(&server.node, error.clone())).collect();
    let too_many = |failed: usize| failed.saturating_mul(2) >= answers.len();
    if too_many(errors.len()) {
        let refused = failed().filter(|(_, error)| error.lasting).count();
        return Err(Failure::of_servers(if too_many(refused) { USAGE } else { NO_QUORUM }, errors));
    }
    errors.iter().for_each(|error| text::say(&format!("no answer from {}", of_server(error))));
    Ok(())
}

pub(crate) fn of_server(error: &NodeError) -> String {
    with_hint(hint(error.kinds()), error)
}

/// The kinds of failure behind an error, in order.
pub(crate) fn kinds(error: &Error) -> Vec<CauseKind> {
    let nodes = match error {
        Error::Refused(cause) | Error::Indeterminate(cause) => return cause.kinds().to_vec(),
        Error::NoQuorum(nodes) | Error::RefusedByNodes(nodes) => nodes,
        Error::Lost(lost) => lost.nodes(),
        _ => &[],
    };
    let mut kinds = Vec::from_iter(nodes.iter().flat_map(NodeError::kinds).copied());
    kinds.sort_unstable();
    kinds
}

/// Whether a server that runs refuses locks for a while.
pub(crate) fn refuses_for_now(kinds: &[CauseKind]) -> bool {
    kinds.iter().any(|kind| matches!(kind, CauseKind::Paused | CauseKind::Replica | CauseKind::SlowScript))
}

/// Adds the hint, unless the library has done so.
fn with_hint(hint: Option<&str>, error: &impl ToString) -> String {
    let error = error.to_string();
    match hint {
        Some(hint) if !error.contains(hint) => format!("{error} ({hint})"),
        _ => error,
    }
}

/// What to do about the errors that new users meet.
pub(crate) fn hint(kinds: &[CauseKind]) -> Option<&'static str> {
    // Among several sentinels, another one may have failed for a more telling reason than a timeout.
    let timeout = kinds.contains(&CauseKind::ConnectTimeout).then_some(CHECK_ADDRESS);
    kinds.iter().copied().find_map(remedy).or(timeout)
}

fn remedy(kind: CauseKind) -> Option<&'static str> {
    Some(match kind {
        CauseKind::SentinelLogin => SENTINEL_LOGIN,
        CauseKind::UnservedSlots => "for a single server use redis://",
        CauseKind::NotASentinel => "this server is not a sentinel: sentinels usually listen on port 26379",
        CauseKind::NoAof => NEEDS_AOF,
        CauseKind::NoScan => RENAMED,
        CauseKind::NoSelect => {
            "the command is renamed or disabled, or this is a sentinel: write redis+sentinel://host,host/name/1"
        }
        CauseKind::LoginRequired => {
            "put user and password into the URL: redis://user:password@host; or set REDISCLI_AUTH"
        }
        CauseKind::LoginFailed if has_stray_bytes_in_password() => TRIM_PASSWORD,
        CauseKind::LoginFailed => "check user and password, and percent-encode the password",
        CauseKind::ForbiddenCommand | CauseKind::ForbiddenKey => {
            "allow the command and the key with ACL SETUSER"
        }
        CauseKind::Replica => "name the primary, or its sentinels: redis+sentinel://host,host/name",
        CauseKind::Moved => ONE_CLUSTER,
        CauseKind::ConnectionRefused => "check the port, and that the server runs",
        CauseKind::UnknownHost => {
            "check the host name; a password goes before its host: redis://:password@host"
        }
        CauseKind::NoTls => "this server has no TLS: use redis://",
        CauseKind::CertificateWithoutNames => "give the server's certificate its host as an alternative name",
        CauseKind::CertificateName => "use a name that the certificate has: in the URL, or with --tls-name",
        CauseKind::CertificateDates => "renew the server's certificate, or correct this machine's clock",
        CauseKind::CertificatePurpose => "give the server a certificate that is meant for servers",
        CauseKind::CertificateSignature => "sign with SHA-2 and RSA, P-256, P-384 or Ed25519",
        CauseKind::CertificateExtension => {
            "issue the server's certificate without the critical flag on extensions such as certificatePolicies"
        }
        CauseKind::CertificateRejected => {
            "OpenSSL rejects this certificate or its authority, as it does for redis-cli"
        }
        CauseKind::CertificateUntrusted => {
            "the authority that signed it, also an intermediate one, must be in the file of --tls-ca \
             as BEGIN CERTIFICATE"
        }
        CauseKind::ClientCertificateUntrusted => {
            "the server does not trust the authority that signed --tls-cert"
        }
        CauseKind::TlsHandshake => {
            "the server may want a client certificate, or have a key other than RSA (not RSA-PSS), P-256, P-384 or Ed25519"
        }
        CauseKind::ClientCertificateRequired => {
            "the server wants a client certificate: use --tls-cert and --tls-key"
        }
        other => return other.hint(),
    })
}

/// They come from `echo secret | base64`, or from a file that was saved on Windows.
fn has_stray_bytes_in_password() -> bool {
    env::var("REDISCLI_AUTH").is_ok_and(|text| text.ends_with(['\n', '\r']) || text.starts_with('\u{feff}'))
}

const ADDRESS_FORMS: &str = "an address is like redis://host:6379, with TLS rediss://host:6379, or \
     redis+sentinel://host,host/name; in a list, repeat redis:// for each server; percent-encode the password: \
     # is %23, / is %2F and ? is %3F";
const NEEDS_AOF: &str = "--fsync needs Redis 7.2 or Valkey, and an AOF. A server with data needs CONFIG SET appendonly yes \
     first, or it cannot restart: follow \"Turn the AOF on\" in install.md";
pub(crate) const ONE_CLUSTER: &str = "a cluster counts as one server: write redis+cluster://host,host";
pub(crate) const NAME_SENTINELS: &str =
    "name the sentinels and their primary: redis+sentinel://host,host/name";
pub(crate) const USE_A_SHELL: &str = "for a shell command, write -- sh -c 'COMMAND'";
pub(crate) const RENAMED: &str =
    "the command is renamed or disabled: check this in the server's configuration";
pub(crate) const CHECK_ADDRESS: &str = "check the address; rediss:// uses TLS, redis:// does not";
const TRIM_PASSWORD: &str = "REDISCLI_AUTH has a line ending or a byte order mark, which counts as part of the \
     password: remove it, and check user and password";
const SENTINEL_LOGIN: &str = "the sentinels have a login of their own: end the address with \
     ?sentinel_password=password, or ?sentinel_user=user&sentinel_password=password; \
     percent-encode the password: + is %2B";
