//! Opening one connection.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisError, ServerErrorKind,
};

use crate::clock;
use crate::quorum::{Failure, FailureKind};

/// How to reach one server: its address, login, database and TLS settings.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(super) info: ConnectionInfo,
}

impl From<ConnectionInfo> for Server {
    fn from(info: ConnectionInfo) -> Self {
        Self { info }
    }
}

impl Server {
    pub(crate) fn addr(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// A connection, ready for requests.
    pub(crate) async fn open(&self, within: Duration) -> Result<MultiplexedConnection, Failure> {
        let client = Client::open(self.info.clone()).map_err(|error| not_sent(&error))?;
        // redis-rs has one response timeout for a connection, but each request has its own deadline, and a WAIT has none.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(Some(within)).set_response_timeout(None);
        let connected = client.get_multiplexed_async_connection_with_config(&config).await;
        connected.map_err(|error| if error.is_timeout() { no_connection(within) } else { not_sent(&error) })
    }

    /// Another server with the same user, password, database and TLS settings.
    pub(crate) fn at(&self, new_host: &str, new_port: u16) -> Self {
        let mut addr = self.addr().clone();
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } = &mut addr {
            new_host.clone_into(host);
            *port = new_port;
        }
        Self { info: self.info.clone().set_addr(addr) }
    }
}

pub(crate) fn no_connection(within: Duration) -> Failure {
    Failure::new(FailureKind::NotSent, format!("no connection within {}", clock::in_ms(within)))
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
            ("max number of clients reached", FailureKind::NotSent),
            ("Valkey is busy running a script.", FailureKind::NotSent),
        ] {
            assert_eq!(select(why), kind, "{why}");
        }
        assert_eq!(not_sent(&RedisError::from((ErrorKind::Io, "gone"))).kind, FailureKind::NotSent);
    }
}
