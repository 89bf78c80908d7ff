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

/// The errors with which a server that runs refuses locks for a while.
const FOR_NOW: [&str; 10] = [
    "NOREPLICAS",
    "QUARANTINE",
    "READONLY",
    "LOADING",
    "CLUSTERDOWN",
    "MASTERDOWN",
    "BUSY",
    "MISCONF",
    "INCOMPLETE",
    "OOM",
];

/// Why lockfence ends early: an exit code, and a message unless it is empty.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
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
    fn of_servers(code: u8, errors: &[NodeError]) -> Self {
        let what = if code == USAGE {
            "the servers refused the request"
        } else if errors.iter().any(|error| refuses_for_now(&error.cause)) {
            "the servers are down, or refuse for now"
        } else {
            "too few servers answered"
        };
        let each = errors.iter().map(|error| format!("\n  {}", of_server(error)));
        Self::new(code, format!("{what}:{}", each.collect::<String>()))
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
        Self::new(USAGE, with_hint(CauseKind::Other, &error.to_string()))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::NoQuorum(errors) => Self::of_servers(NO_QUORUM, &errors),
            Error::RefusedByNodes(errors) => Self::of_servers(USAGE, &errors),
            Error::Indeterminate(_) | Error::NotDurable { .. } => {
                Self::new(NO_QUORUM, with_hint(CauseKind::Other, &error.to_string()))
            }
            Error::Lost(_) => Self::new(LOST, with_hint(CauseKind::Other, &error.to_string())),
            _ => Self::new(USAGE, with_hint(CauseKind::Other, &error.to_string())),
        }
    }
}

/// Reports servers that gave no answer. Without a majority that is an error.
pub(crate) fn need_majority<T>(answers: &[AtNode<T>]) -> Result<(), Failure> {
    let failed = || answers.iter().filter_map(|server| Some((server, server.answer.as_ref().err()?)));
    let errors: Vec<NodeError> = failed()
        .map(|(server, error)| NodeError { node: server.node.clone(), cause: error.to_string() })
        .collect();
    let too_many = |failed: usize| failed.saturating_mul(2) >= answers.len();
    if too_many(errors.len()) {
        let refused = failed().filter(|(_, error)| error.lasting).count();
        return Err(Failure::of_servers(if too_many(refused) { USAGE } else { NO_QUORUM }, &errors));
    }
    errors.iter().for_each(|error| text::say(&format!("no answer from {}", of_server(error))));
    Ok(())
}

pub(crate) fn of_server(error: &NodeError) -> String {
    with_hint(error.kind(), &error.to_string())
}

/// Adds what to do about the errors that new users meet.
fn with_hint(kind: CauseKind, error: &str) -> String {
    hint(kind, error)
        .filter(|hint| !error.contains(hint))
        .map_or_else(|| error.to_owned(), |hint| format!("{error} ({hint})"))
}

pub(crate) fn hint(kind: CauseKind, error: &str) -> Option<&'static str> {
    match kind {
        CauseKind::SentinelLogin => Some(SENTINEL_LOGIN),
        CauseKind::UnservedSlots => Some("for a single server use redis://"),
        CauseKind::UnreadableError => Some(LOAD_OR_ALLOW),
        // Among several sentinels, another one may have failed for a more telling reason.
        CauseKind::ConnectTimeout => hint_for_text(error).or(Some(CHECK_ADDRESS)),
        _ => hint_for_text(error),
    }
}

fn hint_for_text(error: &str) -> Option<&'static str> {
    let (_, hint) = HINTS.iter().find(|(part, _)| error.contains(part))?;
    Some(if *hint == CHECK_LOGIN && has_stray_bytes_in_password() { TRIM_PASSWORD } else { hint })
}

/// They come from `echo secret | base64`, or from a file that was saved on Windows.
fn has_stray_bytes_in_password() -> bool {
    env::var("REDISCLI_AUTH").is_ok_and(|text| text.ends_with(['\n', '\r']) || text.starts_with('\u{feff}'))
}

pub(crate) fn refuses_for_now(error: &str) -> bool {
    FOR_NOW.iter().any(|code| error.contains(code))
}

pub(crate) fn is_closed_connection(error: &str) -> bool {
    hint_for_text(error) == Some(CLOSED)
}

/// Part of an error from the server, a driver or the system, and what to do. The first match counts.
const HINTS: &[(&str, &str)] = &[
    ("'SENTINEL'", NO_SENTINEL),
    ("`SENTINEL`", NO_SENTINEL), // as Redis 6 quotes it
    ("unknown command 'WAITAOF'", NEEDS_AOF),
    ("appendonly is disabled", NEEDS_AOF),
    ("unknown command 'SCAN'", RENAMED),
    (
        "unknown command 'SELECT'",
        "the command is renamed or disabled, or this is a sentinel: write redis+sentinel://host,host/name/1",
    ),
    (
        "unknown command",
        "load the lockfence module into this server, which must be Redis 7.0.5 or later, or Valkey",
    ),
    ("NOAUTH", "put user and password into the URL: redis://user:password@host; or set REDISCLI_AUTH"),
    ("uthentication", CHECK_LOGIN),
    ("WRONGPASS", CHECK_LOGIN),
    ("NOPERM", "allow the command and the key with ACL SETUSER"),
    ("READONLY", "name the primary, or its sentinels: redis+sentinel://host,host/name"),
    ("WRONGTYPE", "this key holds other data: choose another name for the lock"),
    ("MOVED", ONE_CLUSTER),
    ("onnection refused", "check the port, and that the server runs"),
    ("lookup address", "check the host name; a password goes before its host: redis://:password@host"),
    ("InvalidContentType", "this server has no TLS: use redis://"),
    ("not valid for any names", "give the server's certificate its host as an alternative name"),
    ("not valid for name", "use a name that the certificate has: in the URL, or with --tls-name"),
    ("certificate: Expired", CHECK_DATES),
    ("certificate expired", CHECK_DATES),
    ("NotValidYet", CHECK_DATES),
    ("not valid yet", CHECK_DATES),
    ("InvalidPurpose", "give the server a certificate that is meant for servers"),
    ("UnsupportedSignature", "sign with SHA-2 and RSA, P-256, P-384 or Ed25519"),
    (
        "UnsupportedCriticalExtension",
        "issue the server's certificate without the critical flag on extensions such as certificatePolicies",
    ),
    ("X509VerifyResult", "OpenSSL rejects this certificate or its authority, as it does for redis-cli"),
    (
        "invalid peer certificate",
        "the authority that signed it, also an intermediate one, must be in the file of --tls-ca \
         as BEGIN CERTIFICATE",
    ),
    ("UnknownCA", "the server does not trust the authority that signed --tls-cert"),
    (
        "HandshakeFailure",
        "the server may want a client certificate, or have a key other than RSA (not RSA-PSS), P-256, P-384 or Ed25519",
    ),
    ("CertificateRequired", "the server wants a client certificate: use --tls-cert and --tls-key"),
    ("onnection reset", CLOSED),
    ("roken pipe", CLOSED),
    ("end of file", CLOSED),
    (
        "did not parse",
        "an address is like redis://host:6379, with TLS rediss://host:6379, or redis+sentinel://host,host/name; \
         in a list, repeat redis:// for each server; percent-encode the password: # is %23, / is %2F and ? is %3F",
    ),
];
const NEEDS_AOF: &str = "--fsync needs Redis 7.2 or Valkey, and an AOF. A server with data needs CONFIG SET appendonly yes \
     first, or it cannot restart: follow \"Turn the AOF on\" in install.md";
const LOAD_OR_ALLOW: &str = "load the lockfence module into this server, which must be Redis 7.0.5 or later, or Valkey; \
     or allow the key with ACL SETUSER";
const NO_SENTINEL: &str = "this server is not a sentinel: sentinels usually listen on port 26379";
pub(crate) const ONE_CLUSTER: &str = "a cluster counts as one server: write redis+cluster://host,host";
pub(crate) const NAME_SENTINELS: &str =
    "name the sentinels and their primary: redis+sentinel://host,host/name";
pub(crate) const USE_A_SHELL: &str = "for a shell command, write -- sh -c 'COMMAND'";
pub(crate) const RENAMED: &str =
    "the command is renamed or disabled: check this in the server's configuration";
pub(crate) const CHECK_ADDRESS: &str = "check the address; rediss:// uses TLS, redis:// does not";
const CHECK_LOGIN: &str = "check user and password, and percent-encode the password";
const TRIM_PASSWORD: &str = "REDISCLI_AUTH has a line ending or a byte order mark, which counts as part of the \
     password: remove it, and check user and password";
const SENTINEL_LOGIN: &str = "the sentinels have a login of their own: end the address with \
     ?sentinel_password=password, or ?sentinel_user=user&sentinel_password=password; \
     percent-encode the password: + is %2B";
const CHECK_DATES: &str = "renew the server's certificate, or correct this machine's clock";
const CLOSED: &str =
    "check the server's maxclients and protected-mode; rediss:// uses TLS, redis:// does not";
