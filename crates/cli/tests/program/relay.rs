//! A relay to a real server that edits its replies.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::thread;

use lockfence_testkit::Server;

/// From the requests since the last reply and the server's reply, makes the reply to pass on. `None` closes the connection.
type Edit = fn(&str, &str) -> Option<String>;

/// More than any test opens.
const CONNECTIONS_MAX: usize = 100;

/// Starts a relay, and returns its port.
pub(crate) fn to(server: &Server, edit: Edit) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, upstream) = (listener.local_addr().unwrap().port(), server.port());
    thread::spawn(move || {
        for client in listener.incoming().take(CONNECTIONS_MAX) {
            connect(client.unwrap(), TcpStream::connect(("127.0.0.1", upstream)).unwrap(), edit);
        }
    });
    port
}

fn connect(client: TcpStream, server: TcpStream, edit: Edit) {
    let (record, requests) = channel();
    let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    thread::spawn(move || {
        copy(from, to, |request| record.send(request.to_owned()).ok().map(|()| request.to_owned()));
    });
    thread::spawn(move || copy(server, client, |reply| edit(&String::from_iter(requests.try_iter()), reply)));
}

fn copy(mut from: TcpStream, mut to: TcpStream, edit: impl Fn(&str) -> Option<String>) {
    let mut buffer = vec![0; 1 << 20];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let edited = edit(str::from_utf8(&buffer[..length]).unwrap());
        if edited.is_none_or(|text| to.write_all(text.as_bytes()).is_err()) {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
