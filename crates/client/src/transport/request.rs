//! A request, and its exchange on one connection.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, ErrorKind, Pipeline, RedisResult, Value};

use super::wire::{Answer, UNREADABLE_ERROR};
use crate::clock;
use crate::quorum::{Failure, FailureKind};

/// Commands that are sent together. The answer to several is an array.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(super) cmds: Vec<Cmd>,
    /// Whether to send ASKING first: the key is being moved to this server.
    pub(super) asking: bool,
    /// It may change data, so it must not run after it was given up.
    pub(super) is_write: bool,
}

impl From<Cmd> for Request {
    fn from(cmd: Cmd) -> Self {
        Self::batch(vec![cmd])
    }
}

impl Request {
    pub(crate) const fn batch(cmds: Vec<Cmd>) -> Self {
        Self { cmds, asking: false, is_write: false }
    }

    pub(crate) fn write(cmd: Cmd) -> Self {
        Self { is_write: true, ..cmd.into() }
    }

    pub(super) async fn exchange(&self, connection: &mut MultiplexedConnection) -> Answer {
        if let (false, [cmd]) = (self.asking, self.cmds.as_slice()) {
            return outcome(connection.send_packed_command(cmd).await);
        }
        let asking = usize::from(self.asking);
        let mut pipeline = Pipeline::with_capacity(self.cmds.len().saturating_add(asking));
        if self.asking {
            pipeline.cmd("ASKING");
        }
        for cmd in &self.cmds {
            pipeline.add_command(cmd.clone());
        }
        let answers = connection.send_packed_commands(&pipeline, asking, self.cmds.len()).await;
        let answer = answers.map(|mut answers| match self.cmds.len() {
            1 => answers.pop().unwrap_or(Value::Nil),
            _ => Value::Array(answers),
        });
        outcome(answer)
    }
}

/// Separates the server's answers, which include errors, from broken connections and answers that are not RESP.
fn outcome(answer: RedisResult<Value>) -> Answer {
    answer.map_err(|error| {
        let text = error.to_string();
        // redis-rs reports a connection that ends within an answer as one that it cannot parse.
        let garbled = error.kind() == ErrorKind::Parse && !text.contains("end of input");
        match garbled {
            true if text.contains("utf-8") => Failure::new(FailureKind::NotUnderstood, UNREADABLE_ERROR),
            true => Failure::new(FailureKind::NotUnderstood, text),
            false => Failure::new(FailureKind::Unknown, text),
        }
    })
}

pub(super) fn no_answer(within: Duration) -> Failure {
    Failure::new(FailureKind::Unknown, format!("no answer within {}", clock::in_ms(within)))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use redis::AsyncConnectionConfig;

    use super::*;

    /// The failure of a request if the server sends these bytes and closes the connection.
    async fn answered_by(bytes: &'static [u8]) -> FailureKind {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut connection, _) = server.accept().unwrap();
            let _ = connection.read(&mut [0; 1_024]);
            let _ = connection.write_all(bytes);
        });
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        let patient = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let answer = match client.get_multiplexed_async_connection_with_config(&patient).await {
            Ok(mut open) => open.send_packed_command(&redis::cmd("PING")).await,
            Err(error) => Err(error),
        };
        outcome(answer).unwrap_err().kind
    }

    #[tokio::test]
    async fn a_truncated_answer_has_an_unknown_outcome_and_garbage_is_not_understood() {
        assert_eq!(answered_by(b"$100\r\nabc").await, FailureKind::Unknown);
        assert_eq!(answered_by(b":17").await, FailureKind::Unknown);
        assert_eq!(answered_by(b"").await, FailureKind::Unknown);
        assert_eq!(answered_by(b"<html>\r\n").await, FailureKind::NotUnderstood);
    }
}
