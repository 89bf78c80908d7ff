//! Classifies the errors of redis-rs, rustls and the system.

use lockfence_quorum::{CauseKind, Failure, FailureKind};
use redis::{ErrorKind, RedisError, ServerErrorKind};

use super::wire::without_arguments;

/// How redis-rs, rustls and the system word their errors, in lower case. The first match counts.
const CAUSES: &[(&str, CauseKind)] = &[
    ("unknown command 'select'", CauseKind::NoSelect),
    ("unknown command", CauseKind::UnknownCommand),
    ("noauth", CauseKind::LoginRequired),
    ("authentication", CauseKind::LoginFailed),
    ("wrongpass", CauseKind::LoginFailed),
    ("noperm", CauseKind::ForbiddenCommand),
    ("connection refused", CauseKind::ConnectionRefused),
    ("invalidcontenttype", CauseKind::NoTls),
    ("not valid for any names", CauseKind::CertificateWithoutNames),
    ("not valid for name", CauseKind::CertificateName),
    ("certificate: expired", CauseKind::CertificateDates),
    ("certificate expired", CauseKind::CertificateDates),
    ("notvalidyet", CauseKind::CertificateDates),
    ("not valid yet", CauseKind::CertificateDates),
    ("invalidpurpose", CauseKind::CertificatePurpose),
    ("unsupportedsignature", CauseKind::CertificateSignature),
    ("unsupportedcriticalextension", CauseKind::CertificateExtension),
    ("x509verifyresult", CauseKind::CertificateRejected),
    ("invalid peer certificate", CauseKind::CertificateUntrusted),
    ("unknownca", CauseKind::ClientCertificateUntrusted),
    ("handshakefailure", CauseKind::TlsHandshake),
    ("certificaterequired", CauseKind::ClientCertificateRequired),
    ("broken pipe", CauseKind::Closed),
    ("connection reset", CauseKind::Closed),
    ("end of file", CauseKind::Closed),
    ("handshake eof", CauseKind::Closed),
];

/// The failure for a broken connection, or for an answer that is not RESP.
pub(super) fn broken(error: &RedisError) -> Failure {
    let text = error.to_string();
    // redis-rs reports a connection that closes in the middle of a reply as a parse error.
    let garbled = error.kind() == ErrorKind::Parse && !text.contains("end of input");
    match garbled {
        // redis-rs discards such an error. Unknown-command and ACL errors can quote a binary lock name.
        true if text.contains("utf-8") => {
            Failure::new(FailureKind::NotUnderstood, "the server's error message is not UTF-8")
                .because(CauseKind::UnreadableError)
        }
        true => Failure::new(FailureKind::NotUnderstood, text),
        false => Failure::new(FailureKind::Unknown, &text).because(cause_of(&text)),
    }
}

/// The failure of an attempt to connect.
pub(super) fn not_sent(error: &RedisError) -> Failure {
    let kind = if is_refused(error) { FailureKind::Fatal } else { FailureKind::NotSent };
    let text = error.to_string();
    // redis-rs obeys `#insecure` only if the program has turned on this feature.
    if text.contains("tls-rustls-insecure") {
        return Failure::new(
            kind,
            "this program always verifies certificates: remove #insecure from the address",
        );
    }
    let (text, cause) = (without_arguments(&text), connect_cause(error));
    match cause.hint().filter(|_| cause == CauseKind::Closed) {
        Some(hint) => Failure::new(kind, format!("{text} ({hint})")).because(cause),
        None => Failure::new(kind, text).because(cause),
    }
}

fn connect_cause(error: &RedisError) -> CauseKind {
    if error.is_timeout() { CauseKind::ConnectTimeout } else { cause_of(&error.to_string()) }
}

/// The cause of an error of redis-rs, rustls or the system. redis-rs keeps only the text of the other two.
fn cause_of(error: &str) -> CauseKind {
    let error = without_arguments(error).to_ascii_lowercase();
    CAUSES.iter().find(|(words, _)| error.contains(words)).map_or(CauseKind::Other, |(_, cause)| *cause)
}

/// Whether the error is permanent: bad credentials, or a missing or forbidden database. redis-rs keeps only the text of a failed
/// `SELECT`, so temporary causes, such as a running script, are recognized by their text.
pub(super) fn is_refused(error: &RedisError) -> bool {
    match (error.kind(), error.code()) {
        (ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig, _) => true,
        (ErrorKind::RESP3NotSupported, _) | (_, Some("WRONGPASS" | "NOAUTH" | "NOPERM" | "NOPROTO")) => true,
        (ErrorKind::Server(ServerErrorKind::ResponseError), _) => {
            !["is busy", "max number of clients"].iter().any(|passing| error.to_string().contains(passing))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use redis::{ErrorKind, RedisError, ServerErrorKind};

    use super::not_sent;
    use lockfence_quorum::FailureKind;

    #[test]
    fn a_refused_database_is_not_tried_again() {
        let select = |why: &str| {
            let what = "Redis server refused to switch database";
            not_sent(&RedisError::from((ServerErrorKind::ResponseError.into(), what, why.to_owned()))).kind
        };
        for (why, kind) in [
            ("DB index is out of range", FailureKind::Fatal),
            ("Authentication required.", FailureKind::Fatal),
            ("SELECT is not allowed in cluster mode", FailureKind::Fatal),
            ("max number of clients reached", FailureKind::NotSent),
            ("Valkey is busy running a script.", FailureKind::NotSent),
        ] {
            assert_eq!(select(why), kind, "{why}");
        }
        assert_eq!(not_sent(&RedisError::from((ErrorKind::Io, "gone"))).kind, FailureKind::NotSent);
    }
}
