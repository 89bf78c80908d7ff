//! Opening one connection.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisConnectionInfo,
    RedisError, RedisResult, ServerErrorKind,
};
use tokio::task::JoinSet;

#[cfg(feature = "tls")]
use super::tls::{Connector, Tls};
use crate::clock;
use crate::quorum::{Failure, FailureKind};

/// The settings for all servers that are not part of an address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    #[cfg(feature = "tls")]
    pub(crate) tls: Tls,
    pub(crate) fallback_password: Option<Password>,
}

#[derive(Clone)]
pub(crate) struct Password(pub(crate) String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// An open connection. It is reset when its last clone is dropped, even if a request still waits.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    requests: MultiplexedConnection,
    /// The task that reads and writes the socket, unless redis-rs owns it. Dropping the set aborts it.
    _driver: Option<Arc<JoinSet<()>>>,
}

impl Deref for Connection {
    type Target = MultiplexedConnection;

    fn deref(&self) -> &Self::Target {
        &self.requests
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.requests
    }
}

/// How to reach one server: its address, login, database and TLS settings.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(super) info: ConnectionInfo,
    #[cfg(feature = "tls")]
    tls: Option<Connector>,
    fallback_password: Option<Password>,
}

impl From<ConnectionInfo> for Endpoint {
    fn from(info: ConnectionInfo) -> Self {
        Self {
            info,
            #[cfg(feature = "tls")]
            tls: None,
            fallback_password: None,
        }
    }
}

impl Endpoint {
    pub(super) fn new(info: ConnectionInfo, access: &Access) -> Result<Self, String> {
        Ok(Self {
            #[cfg(feature = "tls")]
            tls: if let ConnectionAddr::TcpTls { .. } = info.addr() { access.tls.connector()? } else { None },
            fallback_password: access.fallback_password.clone(),
            info,
        })
    }

    pub(crate) fn addr(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// A connection, ready for requests.
    pub(crate) async fn open(&self, within: Duration) -> Result<Connection, Failure> {
        // Boxed, or every request's future would have the size of a handshake.
        let opened = tokio::time::timeout(within, Box::pin(self.log_in())).await;
        opened.map_err(|_| no_connection(within))?.map_err(|error| not_sent(&error))
    }

    /// Another server with the same user, password, database and TLS settings.
    pub(crate) fn at(&self, new_host: &str, new_port: u16) -> Self {
        let mut addr = self.addr().clone();
        match &mut addr {
            ConnectionAddr::TcpTls { host, port, .. } => (*host, *port) = (new_host.to_owned(), new_port),
            plain => *plain = ConnectionAddr::Tcp(new_host.to_owned(), new_port),
        }
        Self { info: self.info.clone().set_addr(addr), ..self.clone() }
    }

    pub(super) fn with_login(self, login: RedisConnectionInfo) -> Self {
        Self { info: self.info.set_redis_settings(login), ..self }
    }

    async fn log_in(&self) -> RedisResult<Connection> {
        let login = self.info.redis_settings();
        let mut as_written = self.connect(login).await;
        let (Some(Password(password)), None) = (&self.fallback_password, login.password()) else {
            return as_written;
        };
        let refused = match &mut as_written {
            Ok(connection) => match redis::cmd("PING").exec_async(&mut connection.requests).await {
                Ok(()) => false,
                // The default user may have the right to lock, and not to PING.
                Err(error) if error.code() == Some("NOPERM") => login.username().is_some(),
                Err(error) => is_refused(&error),
            },
            Err(error) => is_refused(error),
        };
        if refused { self.connect(&login.clone().set_password(password)).await } else { as_written }
    }

    async fn connect(&self, login: &RedisConnectionInfo) -> RedisResult<Connection> {
        // redis-rs has one response timeout for a connection, but each request has its own deadline, and a WAIT has none.
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        // A normal close would leave the kernel to deliver requests that were given up, when a partition ends.
        let tcp = self.info.tcp_settings().clone().set_linger_time(Duration::ZERO);
        #[cfg(feature = "tls")]
        if let (Some(tls), ConnectionAddr::TcpTls { host, port, .. }) = (&self.tls, self.addr()) {
            let stream = tls.connect(host, *port, &tcp).await?;
            let (requests, drive) = MultiplexedConnection::new_with_config(login, stream, config).await?;
            return Ok(Connection { requests, _driver: Some(Arc::new(JoinSet::from_iter([drive]))) });
        }
        let client = Client::open(self.info.clone().set_redis_settings(login.clone()).set_tcp_settings(tcp))?;
        let requests = client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Connection { requests, _driver: None })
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
