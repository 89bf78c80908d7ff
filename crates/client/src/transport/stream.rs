//! The bytes of one connection. Nothing here waits, so any thread can write and read.

use std::collections::VecDeque;
use std::io::{self, Read, Write as _};
use std::net::TcpStream;

use redis::{Parser, RedisResult, Value};

/// Carries encoded commands to a server, and its replies back.
pub(super) trait Stream: Send {
    /// Sends what is left of earlier commands, and then `commands`. Returns whether everything was sent.
    fn write(&mut self, commands: Vec<u8>) -> io::Result<bool>;

    /// Adds the replies that have arrived, of which `expected` are due. It fails if the connection has closed.
    fn read(&mut self, expected: usize, replies: &mut Vec<Value>) -> RedisResult<()>;

    /// The socket to wait for, unless the stream itself reports when a reply has arrived.
    fn socket(&self) -> Option<&TcpStream>;
}

/// A non-blocking socket. A Unix socket has this type too, because it takes the same calls.
pub(super) struct Socket {
    socket: TcpStream,
    #[cfg(feature = "tls-no-provider")]
    tls: Option<rustls::ClientConnection>,
    unsent: VecDeque<u8>,
    parser: Parser,
}

impl Socket {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            #[cfg(feature = "tls-no-provider")]
            tls: None,
            unsent: VecDeque::new(),
            parser: Parser::new(),
        }
    }

    #[cfg(feature = "tls-no-provider")]
    pub(super) fn with_tls(socket: TcpStream, mut session: rustls::ClientConnection) -> Self {
        session.set_buffer_limit(None);
        Self { tls: Some(session), ..Self::new(socket) }
    }

    fn append(&mut self, commands: Vec<u8>) -> io::Result<()> {
        #[cfg(feature = "tls-no-provider")]
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(&commands)?;
            while tls.wants_write() {
                tls.write_tls(&mut self.unsent)?;
            }
            return Ok(());
        }
        if self.unsent.is_empty() {
            self.unsent = commands.into();
            return Ok(());
        }
        self.unsent.write_all(&commands)
    }
}

impl Stream for Socket {
    fn write(&mut self, commands: Vec<u8>) -> io::Result<bool> {
        self.append(commands)?;
        while !self.unsent.is_empty() {
            match (&self.socket).write(self.unsent.as_slices().0) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        // A large value must not keep its buffer.
        self.unsent = VecDeque::new();
        Ok(true)
    }

    fn read(&mut self, expected: usize, replies: &mut Vec<Value>) -> RedisResult<()> {
        let mut input = Arrived { socket: &self.socket, is_drained: false };
        #[cfg(feature = "tls-no-provider")]
        if let Some(tls) = &mut self.tls {
            return parse(&mut self.parser, &mut Decrypted { input, tls }, expected, replies);
        }
        parse(&mut self.parser, &mut input, expected, replies)
    }

    fn socket(&self) -> Option<&TcpStream> {
        Some(&self.socket)
    }
}

/// Stops after the expected replies, because a call of the parser that finds nothing costs more than a reply does.
fn parse(
    parser: &mut Parser,
    input: &mut impl Read,
    expected: usize,
    replies: &mut Vec<Value>,
) -> RedisResult<()> {
    while replies.len() < expected.max(1) {
        match parser.parse_value(&mut *input) {
            Ok(Value::Push { .. }) => {}
            Ok(reply) => replies.push(reply),
            // This is how redis-rs classifies `WouldBlock`. The parser keeps its place in the reply.
            Err(error) if error.is_timeout() => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// What has arrived so far. It ends with a short read, which saves the system call that would only say `WouldBlock`.
struct Arrived<'s> {
    socket: &'s TcpStream,
    is_drained: bool,
}

impl Read for Arrived<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_drained {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = match self.socket.read(buffer) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            // The kernel has given up the connection, which the parser's error must not confuse with `WouldBlock`.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(io::Error::other(error)),
            result => result,
        }?;
        self.is_drained = count < buffer.len();
        Ok(count)
    }
}

#[cfg(feature = "tls-no-provider")]
struct Decrypted<'s> {
    input: Arrived<'s>,
    tls: &'s mut rustls::ClientConnection,
}

#[cfg(feature = "tls-no-provider")]
impl Read for Decrypted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.tls.wants_read() {
            self.tls.read_tls(&mut self.input)?;
            self.tls.process_new_packets().map_err(io::Error::other)?;
        }
        self.tls.reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket at which the bytes arrive in two parts.
    struct Parts<'b>(&'b [u8]);

    impl Read for Parts<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.0.read(buffer) }
        }
    }

    /// redis-rs does not document this.
    #[test]
    fn the_parser_resumes_wherever_a_reply_is_split() {
        let push = ">2\r\n+note\r\n:1\r\n";
        let replies = ["*2\r\n$5\r\nhe\r\no\r\n%1\r\n+a\r\n:-17\r\n", "-ERR no\r\n", "$-1\r\n", "+OK\r\n"];
        let expected = replies.map(|reply| redis::parse_redis_value(reply.as_bytes()).unwrap());
        let bytes = [push, &replies.concat()].concat().into_bytes();
        for size in 1..=bytes.len() {
            let (mut parser, mut parsed) = (Parser::new(), Vec::new());
            for part in bytes.chunks(size) {
                parse(&mut parser, &mut Parts(part), expected.len(), &mut parsed).unwrap();
            }
            assert_eq!(parsed, expected, "in parts of {size}");
        }
    }
}
