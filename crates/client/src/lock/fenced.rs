//! Writes that the server rejects once a later holder has the lock.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ToRedisArgs, Value};

use crate::error::{ConfigError, Error};
use crate::transport::node::{Node, Place, Target};
use crate::transport::wire::line;

/// The server with the data, as [`Held::fence`](crate::Held::fence) takes it: a `&redis::Client`, or a `&Lockfence` of one
/// node, which may be a primary behind sentinels or a cluster. It must have the module.
#[derive(Clone, Debug)]
pub struct DataServer(pub(crate) Result<Arc<Node>, ConfigError>);

impl From<&redis::Client> for DataServer {
    fn from(client: &redis::Client) -> Self {
        let info = client.get_connection_info().clone();
        let target = Target { name: info.addr().to_string(), place: Place::Server(info.into()) };
        Self(Ok(Arc::new(Node::new(target, None))))
    }
}

/// A handle for fenced writes. Cheap to clone. It connects when it is first used, and again if its connection broke. Every
/// command ends within the client's [`fence_timeout`](crate::Builder::fence_timeout), connecting included.
///
/// If the fence's key is deleted, commands return [`Error::Fenced`]. If you still hold the lock, call
/// [`Held::fence`](crate::Held::fence) again.
#[derive(Clone, Debug)]
pub struct Fenced {
    node: Arc<Node>,
    fence: Vec<u8>,
    token: u64,
    within: Duration,
}

impl Fenced {
    pub(crate) const fn new(node: Arc<Node>, fence: Vec<u8>, token: u64, within: Duration) -> Self {
        Self { node, fence, token, within }
    }

    /// Advances the fence to the token: from now on, the server rejects lower ones.
    pub(crate) async fn advance(&self) -> Result<(), Error> {
        let mut cmd = redis::cmd("FENCE.ADVANCE");
        cmd.arg(&self.fence).arg(self.token);
        self.run(&cmd).await.map(|_| ())
    }

    /// `SET key value`, unless the fence has seen a higher token.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale, and [`Error::Refused`] with the server's own error or if it cannot be reached:
    /// nothing was written. [`Error::Indeterminate`] if no answer came in time.
    pub async fn write(&self, key: impl ToRedisArgs, value: impl ToRedisArgs) -> Result<(), Error> {
        let mut cmd = redis::cmd("FENCE.WRITE");
        cmd.arg(&self.fence).arg(self.token).arg(key).arg(value);
        self.run(&cmd).await.map(|_| ())
    }

    /// Any data command with a key, unless the fence has seen a higher token. Returns the command's own answer.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn call(&self, command: &Cmd) -> Result<Value, Error> {
        let mut cmd = redis::cmd("FENCE.CALL");
        cmd.arg(&self.fence).arg(self.token);
        for word in command.args_iter() {
            match word {
                redis::Arg::Simple(word) => cmd.arg(word),
                redis::Arg::Cursor => cmd.arg(0),
                _ => return Err(Error::Refused("a command with an argument of an unknown kind".to_owned())),
            };
        }
        self.run(&cmd).await
    }

    /// Whether the token is still valid: check it right before a side effect elsewhere.
    ///
    /// # Errors
    /// [`Error::Fenced`] if it is not; otherwise as [`Self::write`].
    pub async fn check(&self) -> Result<(), Error> {
        let mut cmd = redis::cmd("FENCE.CHECK");
        cmd.arg(&self.fence).arg(self.token);
        self.run(&cmd).await.map(|_| ())
    }

    async fn run(&self, cmd: &Cmd) -> Result<Value, Error> {
        match self.node.send(cmd.clone(), &self.fence, self.within).await {
            Ok(Value::ServerError(error)) if error.code() == "FENCED" => {
                Err(Error::Fenced(error.details().unwrap_or_default().to_owned()))
            }
            Ok(Value::ServerError(error)) => Err(Error::Refused(line(&error))),
            Ok(value) => Ok(value),
            Err(failure) if failure.kind.may_have_happened() => Err(Error::Indeterminate(failure.text)),
            Err(failure) => Err(Error::Refused(format!("{}: {}", self.node.name(), failure.text))),
        }
    }
}
