//! Learns whether a plain address leads to a server of a cluster. A server that has all of a client's slots never redirects.
//!
//! `HELLO` tells that, needs no permission, and changes nothing without an argument. It is sent together with a request, so
//! it costs neither a round trip nor a connection.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures_util::future::join;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisResult, Value};

use super::wire::{bytes, field};
use crate::mutex::Mutex;

/// How often `HELLO` is resent until it gets a reply.
const GREET_EVERY: Duration = Duration::from_millis(200);

/// What one server has answered to `HELLO`.
#[derive(Debug, Default)]
pub(super) struct Greeting {
    is_cluster: OnceLock<bool>,
    sent_at: Mutex<Option<Instant>>,
}

impl Greeting {
    /// `None` before the first answer.
    pub(super) fn is_cluster(&self) -> Option<bool> {
        self.is_cluster.get().copied()
    }

    /// Returns whether to send `HELLO` now, and if so records it as sent.
    pub(super) fn is_due(&self) -> bool {
        let mut sent_at = self.sent_at.lock();
        let is_due = self.is_cluster().is_none() && sent_at.is_none_or(|at| at.elapsed() >= GREET_EVERY);
        if is_due {
            *sent_at = Some(Instant::now());
        }
        is_due
    }

    /// Sends `HELLO` and then `cmd`, and returns the reply to `cmd`. This avoids a pipeline, in which redis-rs would report an
    /// unreadable reply as a broken connection.
    pub(super) async fn send_before(
        &self,
        cmd: &Cmd,
        connection: &mut MultiplexedConnection,
    ) -> RedisResult<Value> {
        let mut same = connection.clone();
        let greet = async {
            if let Ok(hello) = same.send_packed_command(&redis::cmd("HELLO")).await {
                self.is_cluster.get_or_init(|| field(&hello, "mode").and_then(bytes) == Some(b"cluster"));
            }
        };
        join(greet, connection.send_packed_command(cmd)).await.1
    }
}
