//! Opening one connection.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisError, ServerErrorKind,
};

use crate::clock;
use crate::quorum::{Failure, FailureKind};

/// A connection to that address, ready for requests.
pub(crate) async fn open(info: &ConnectionInfo, within: Duration) -> Result<MultiplexedConnection, Failure> {
    let client = Client::open(info.clone()).map_err(|error| not_sent(&error))?;
    // One time limit for all of it: redis-rs has none for the handshake.
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let connecting = client.get_multiplexed_async_connection_with_config(&config);
    match tokio::time::timeout(within, connecting).await {
        Ok(connection) => connection.map_err(|error| not_sent(&error)),
        Err(_) => Err(no_connection(within)),
    }
}

pub(crate) fn no_connection(within: Duration) -> Failure {
    Failure::new(FailureKind::NotSent, format!("no connection within {}", clock::in_ms(within)))
}

/// Another server with the same user, password, database and TLS settings.
pub(crate) fn at(info: &ConnectionInfo, new_host: &str, new_port: u16) -> ConnectionInfo {
    let mut addr = info.addr().clone();
    match &mut addr {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            new_host.clone_into(host);
            *port = new_port;
        }
        _ => {}
    }
    info.clone().set_addr(addr)
}

fn not_sent(error: &RedisError) -> Failure {
    let kind = if is_refused(error) { FailureKind::Fatal } else { FailureKind::NotSent };
    Failure::new(kind, error.to_string())
}

/// Whether the server will refuse it again: a wrong login, or a database that does not exist or is not allowed. redis-rs
/// keeps only the text of a refused SELECT. A server that runs a script refuses it for as long as that takes.
fn is_refused(error: &RedisError) -> bool {
    match (error.kind(), error.code()) {
        (ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig, _) => true,
        (ErrorKind::RESP3NotSupported, _) | (_, Some("WRONGPASS" | "NOAUTH" | "NOPERM" | "NOPROTO")) => true,
        (ErrorKind::Server(ServerErrorKind::ResponseError), _) => !error.to_string().contains("is busy"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use redis::{ErrorKind, RedisError, ServerErrorKind};

    use super::not_sent;
    use crate::quorum::FailureKind;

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
            ("Valkey is busy running a script.", FailureKind::NotSent),
        ] {
            assert_eq!(select(why), kind, "{why}");
        }
        assert_eq!(not_sent(&RedisError::from((ErrorKind::Io, "gone"))).kind, FailureKind::NotSent);
    }
}
