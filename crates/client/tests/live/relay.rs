//! A relay in front of a real server, which delays chosen requests or replaces their replies with an error.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use lockfence_client::Lockfence;
use lockfence_testkit::{Reply, Server, ServerKind, parse};

use crate::{LONG, client_of};

/// What happens to a request that has the rule's word.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// The server does not get the request, and the client gets this error.
    Rejects(&'static str),
    /// The server runs the request, and the client gets `UNCONFIRMED`.
    Unconfirmed,
    /// The request, and those behind it on its connection, arrive this much later.
    Delays(Duration),
}

struct Rule {
    word: &'static str,
    times: usize,
    fault: Fault,
}

#[derive(Default)]
struct State {
    rule: Mutex<Option<Rule>>,
    /// The words of each request so far.
    requests: Mutex<Vec<Vec<String>>>,
    is_closed: AtomicBool,
}

pub(crate) struct Relay {
    port: u16,
    state: Arc<State>,
}

impl Relay {
    pub(crate) fn to(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let (state, upstream) = (relay.state.clone(), server.port());
        thread::spawn(move || {
            for client in
                listener.incoming().flatten().take_while(|_| !state.is_closed.load(Ordering::Relaxed))
            {
                let state = state.clone();
                thread::spawn(move || state.serve(client, upstream));
            }
        });
        relay
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Applies `fault` to the next `times` requests that have `word`.
    pub(crate) fn fail(&self, word: &'static str, times: usize, fault: Fault) {
        *self.state.rule.lock().unwrap() = Some(Rule { word, times, fault });
    }

    /// The requests so far that have `word`.
    pub(crate) fn requests(&self, word: &str) -> Vec<Vec<String>> {
        let requests = self.state.requests.lock().unwrap();
        requests.iter().filter(|words| words.iter().any(|own| own == word)).cloned().collect()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::Relaxed);
        // This wakes the thread that accepts connections.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

impl State {
    /// Relays one request at a time, until either side closes its connection.
    fn serve(&self, client: TcpStream, upstream: u16) -> Option<()> {
        let mut client = Peer::new(client)?;
        let mut server = Peer::new(TcpStream::connect(("127.0.0.1", upstream)).ok()?)?;
        loop {
            let (request, bytes) = client.receive()?;
            let reply = match self.fault_for(request.items().iter().map(Reply::text).collect()) {
                None => server.exchange(&bytes)?,
                Some(Fault::Rejects(error)) => format!("-{error}\r\n").into_bytes(),
                Some(Fault::Delays(time)) => {
                    thread::sleep(time);
                    server.exchange(&bytes)?
                }
                Some(Fault::Unconfirmed) => {
                    server.exchange(&bytes)?;
                    b"-UNCONFIRMED the command has run, but the replicas did not confirm it\r\n".to_vec()
                }
            };
            client.stream.write_all(&reply).ok()?;
        }
    }

    fn fault_for(&self, words: Vec<String>) -> Option<Fault> {
        self.requests.lock().unwrap().push(words.clone());
        let mut rule = self.rule.lock().unwrap();
        let rule = rule.as_mut().filter(|rule| words.iter().any(|word| word == rule.word))?;
        rule.times = rule.times.checked_sub(1)?;
        Some(rule.fault)
    }
}

struct Peer {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Peer {
    fn new(stream: TcpStream) -> Option<Self> {
        stream.set_nodelay(true).ok()?;
        Some(Self { stream, unread: Vec::new() })
    }

    fn exchange(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        self.stream.write_all(request).ok()?;
        Some(self.receive()?.1)
    }

    /// The next message, and its bytes.
    fn receive(&mut self) -> Option<(Reply, Vec<u8>)> {
        loop {
            if let Some((message, length)) = parse(&self.unread).ok()? {
                return Some((message, self.unread.drain(..length).collect()));
            }
            let mut piece = [0; 4_096];
            let length = self.stream.read(&mut piece).ok().filter(|length| *length > 0)?;
            self.unread.extend(&piece[..length]);
        }
    }
}

/// `count` servers, a relay for each, and a client that uses the relays.
pub(crate) fn relayed(count: usize) -> (Vec<Server>, Vec<Relay>, Lockfence) {
    let servers: Vec<Server> = (0..count).map(|_| Server::start(ServerKind::System)).collect();
    let relays: Vec<Relay> = servers.iter().map(Relay::to).collect();
    let urls: Vec<String> = relays.iter().map(Relay::url).collect();
    let locks =
        client_of(urls.iter().map(String::as_str)).ttl(10 * LONG).node_timeout(LONG / 2).build().unwrap();
    (servers, relays, locks)
}
