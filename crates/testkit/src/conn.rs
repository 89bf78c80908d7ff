//! A small blocking client that shows exactly what went over the wire.
//!
//! A command can be sent now and its reply read later. Nothing is retried, and nothing reconnects: tests must
//! see each loss.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::args::{display, encode};
use crate::resp::parse;
use crate::{Reply, cmd};

/// How long a reply may take before the test fails.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq)]
pub enum Received {
    Reply(Reply),
    /// Nothing yet: the reply may still come.
    Nothing,
    /// The connection is closed: the reply never comes, and whether the command ran is unknown.
    Closed(String),
}

#[derive(Debug)]
pub struct Conn {
    socket: TcpStream,
    peer: String,
    unread: Vec<u8>,
    replies: VecDeque<(Reply, Vec<u8>)>,
    pushes: VecDeque<Reply>,
    last_sent: String,
    last_raw: Vec<u8>,
}

impl Conn {
    pub fn open(port: u16) -> io::Result<Self> {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let socket = TcpStream::connect_timeout(&address, PATIENCE)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(PATIENCE))?;
        Ok(Self {
            socket,
            peer: address.to_string(),
            unread: Vec::new(),
            replies: VecDeque::new(),
            pushes: VecDeque::new(),
            last_sent: "nothing".into(),
            last_raw: Vec::new(),
        })
    }

    /// Sends a command and reads its reply. See also [`cmd!`](crate::cmd!).
    #[track_caller]
    pub fn cmd<A: AsRef<[u8]>>(&mut self, args: impl AsRef<[A]>) -> Reply {
        self.send(args);
        self.recv(PATIENCE)
    }

    /// Sends a command and waits at most `within` for its reply. For tests with faults: does not panic.
    pub fn try_cmd<A: AsRef<[u8]>>(&mut self, args: impl AsRef<[A]>, within: Duration) -> Received {
        match self.try_send(args) {
            Ok(()) => self.receive(within),
            Err(error) => Received::Closed(error.to_string()),
        }
    }

    /// Sends all the commands in one write, then reads all their replies.
    #[track_caller]
    pub fn pipeline<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> Vec<Reply> {
        let bytes: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        self.send_raw(&bytes);
        self.last_sent = format!("a pipeline of {} commands", commands.len());
        commands.iter().map(|_| self.recv(PATIENCE)).collect()
    }

    /// Sends a command without reading its reply. See also [`send!`](crate::send!).
    #[track_caller]
    pub fn send<A: AsRef<[u8]>>(&mut self, args: impl AsRef<[A]>) {
        let result = self.try_send(args);
        if let Err(error) = result {
            panic!("cannot send {} to {}: {error}", self.last_sent, self.peer);
        }
    }

    /// Like [`send`](Self::send), but returns an error if the connection is closed.
    pub fn try_send<A: AsRef<[u8]>>(&mut self, args: impl AsRef<[A]>) -> io::Result<()> {
        self.last_sent = display(args.as_ref());
        self.socket.write_all(&encode(args.as_ref()))
    }

    #[track_caller]
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.last_sent = display(&[bytes]);
        if let Err(error) = self.socket.write_all(bytes) {
            panic!("cannot send {} to {}: {error}", self.last_sent, self.peer);
        }
    }

    #[track_caller]
    pub fn recv(&mut self, within: Duration) -> Reply {
        match self.receive(within) {
            Received::Reply(reply) => reply,
            Received::Nothing => {
                panic!("no reply from {} within {within:?} to {}", self.peer, self.last_sent)
            }
            Received::Closed(why) => {
                panic!("connection to {} closed ({why}) before the reply to {}", self.peer, self.last_sent)
            }
        }
    }

    /// The reply, if it comes within `ms` milliseconds.
    #[track_caller]
    pub fn try_recv_within(&mut self, ms: u64) -> Option<Reply> {
        match self.receive(Duration::from_millis(ms)) {
            Received::Reply(reply) => Some(reply),
            Received::Nothing => None,
            Received::Closed(why) => {
                panic!("connection to {} closed ({why}) before the reply to {}", self.peer, self.last_sent)
            }
        }
    }

    #[track_caller]
    pub fn assert_silent(&mut self, ms: u64) {
        if let Some(reply) = self.try_recv_within(ms) {
            panic!("expected no reply to {} within {ms} ms, got {reply:?}", self.last_sent);
        }
    }

    /// Asserts that the server closes the connection, without a reply before.
    #[track_caller]
    pub fn assert_closed(&mut self, within: Duration) {
        match self.receive(within) {
            Received::Closed(_) => {}
            other => panic!("expected {} to close the connection, got {other:?}", self.peer),
        }
    }

    /// Waits for the next reply. A timeout and a closed connection are results, too.
    #[track_caller]
    pub fn receive(&mut self, within: Duration) -> Received {
        let deadline = Instant::now() + within;
        loop {
            if let Some((reply, raw)) = self.replies.pop_front() {
                self.last_raw = raw;
                return Received::Reply(reply);
            }
            match self.pull(deadline) {
                Filled::More => {}
                Filled::TimeOver => return Received::Nothing,
                Filled::Closed(why) => return Received::Closed(why),
            }
        }
    }

    /// The next push message (RESP3), if one comes in time. Replies that come before it can still be read.
    #[track_caller]
    pub fn recv_push(&mut self, within: Duration) -> Option<Reply> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(push) = self.pushes.pop_front() {
                return Some(push);
            }
            match self.pull(deadline) {
                Filled::More => {}
                Filled::TimeOver | Filled::Closed(_) => return None,
            }
        }
    }

    /// Raw bytes, such as those of a replication stream; empty if none come in time.
    pub(crate) fn recv_raw(&mut self, within: Duration) -> Vec<u8> {
        let deadline = Instant::now() + within;
        while self.unread.is_empty() && matches!(self.fill(deadline), Filled::More) {}
        std::mem::take(&mut self.unread)
    }

    /// The last reply's bytes, as they came.
    pub fn last_raw(&self) -> &[u8] {
        &self.last_raw
    }

    /// The connection's id, as `CLIENT ID` says.
    #[track_caller]
    pub fn id(&mut self) -> i64 {
        cmd!(self, "CLIENT", "ID").int()
    }

    #[track_caller]
    pub fn resp3(mut self) -> Self {
        cmd!(self, "HELLO", 3).no_err();
        self
    }

    #[track_caller]
    pub fn auth(mut self, user: &str, password: &str) -> Self {
        cmd!(self, "AUTH", user, password).ok();
        self
    }

    /// Closes the connection at once, as if the client had crashed.
    pub fn close(self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    /// Takes the next complete message from the bytes that were read, or reads more.
    #[track_caller]
    fn pull(&mut self, deadline: Instant) -> Filled {
        match parse(&self.unread) {
            Ok(Some((reply, length))) => {
                let raw = self.unread.drain(..length).collect();
                match reply {
                    Reply::Push(_) => self.pushes.push_back(reply),
                    reply => self.replies.push_back((reply, raw)),
                }
                Filled::More
            }
            Ok(None) => self.fill(deadline),
            Err(error) => panic!("{} sent \"{}\": {error}", self.peer, self.unread.escape_ascii()),
        }
    }

    fn fill(&mut self, deadline: Instant) -> Filled {
        const SHORTEST: Duration = Duration::from_micros(100);
        let left = deadline.saturating_duration_since(Instant::now()).max(SHORTEST);
        if let Err(error) = self.socket.set_read_timeout(Some(left)) {
            return Filled::Closed(error.to_string());
        }
        let mut chunk = [0; 16 * 1024];
        match self.socket.read(&mut chunk) {
            Ok(0) => Filled::Closed("end of stream".into()),
            Ok(length) => {
                self.unread.extend_from_slice(&chunk[..length]);
                Filled::More
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => Filled::TimeOver,
                ErrorKind::Interrupted => Filled::More,
                _ => Filled::Closed(error.to_string()),
            },
        }
    }
}

enum Filled {
    More,
    TimeOver,
    Closed(String),
}
