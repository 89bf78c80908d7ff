//! A stream on a connection of redis-rs, for TLS settings that only redis-rs can read: those of an application's own
//! `redis::Client`, `#insecure`, and its bundled CAs.

use std::io;
use std::net::TcpStream;
use std::sync::mpsc;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Parser, RedisResult, Value};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::unconstrained;

use super::stream::Stream;
use super::wire::{bytes, command_of};
use crate::driver::{self, Promise};

pub(super) struct Multiplexer {
    connection: MultiplexedConnection,
    commands: UnboundedSender<Cmd>,
    replies: mpsc::Receiver<RedisResult<Value>>,
    /// Dropping this drops the open requests, without which the connection closes.
    _task: Promise<()>,
}

impl Multiplexer {
    /// `on_reply` is called whenever there is a reply to read.
    pub(super) fn new(connection: MultiplexedConnection, on_reply: impl Fn() + Send + 'static) -> Self {
        let ((commands, mut queued), (tell, replies)) = (unbounded_channel::<Cmd>(), mpsc::channel());
        let shared = connection.clone();
        let send = move |command: Cmd| {
            let mut connection = shared.clone();
            async move { connection.send_packed_command(&command).await }
        };
        let mut answers = stream::poll_fn(move |cx| queued.poll_recv(cx)).map(send).buffered(usize::MAX);
        let _task = driver::call(async move {
            while let Some(reply) = answers.next().await {
                drop(tell.send(reply));
                on_reply();
            }
        });
        Self { connection, commands, replies, _task }
    }
}

impl Stream for Multiplexer {
    fn write(&mut self, commands: Vec<u8>) -> io::Result<bool> {
        let (mut parser, mut encoded) = (Parser::new(), commands.as_slice());
        while let Ok(Value::Array(words)) = parser.parse_value(&mut encoded) {
            let command = command_of(words.iter().filter_map(bytes));
            self.commands.send(command).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(true)
    }

    fn read(&mut self, expected: usize, replies: &mut Vec<Value>) -> RedisResult<()> {
        if expected == 0 {
            // On a closed connection, this PING fails at once. On an open one it is dropped before redis-rs sends it.
            unconstrained(self.connection.send_packed_command(&redis::cmd("PING")))
                .now_or_never()
                .transpose()?;
        }
        for reply in self.replies.try_iter() {
            replies.push(reply?);
        }
        Ok(())
    }

    fn socket(&self) -> Option<&TcpStream> {
        None
    }
}
