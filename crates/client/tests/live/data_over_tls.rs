//! A `DataServer` made from the application's own `redis::Client` with TLS, whose connection redis-rs runs.

use std::fs;

use futures_util::future::join_all;
use lockfence_client::{CauseKind, DataServer, Error, Lockfence, Options, blocking};
use lockfence_testkit::{PortLease, Server, ServerKind, cmd, wait_until};
use redis::TlsCertificates;
use tempfile::NamedTempFile;

use crate::{LONG, client_of, get, ms, patient_client, run};

/// A server with a TLS port beside its plain one.
struct Secure {
    server: Server,
    port: PortLease,
    authority: String,
    _pem: NamedTempFile,
}

impl Secure {
    fn start() -> Self {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
        let (pem, port) = (NamedTempFile::new().unwrap(), PortLease::take());
        fs::write(&pem, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
        let server = Server::builder(ServerKind::System)
            .arg("tls-port", port.port())
            .arg("tls-cert-file", pem.path().display().to_string())
            .arg("tls-key-file", pem.path().display().to_string())
            .arg("tls-auth-clients", "no")
            .start();
        Self { server, port, authority: own.cert.pem(), _pem: pem }
    }

    /// `path` follows the port in the URL.
    fn data(&self, path: &str) -> DataServer {
        let trusted = TlsCertificates { client_tls: None, root_cert: Some(self.authority.clone().into()) };
        let url = format!("rediss://127.0.0.1:{}{path}", self.port.port());
        DataServer::from(&redis::Client::build_with_tls(url, trusted).unwrap())
    }

    /// Waits until no connection to the TLS port is open.
    fn wait_closed(&self) {
        let address = format!("laddr=127.0.0.1:{} ", self.port.port());
        let clients = || self.server.cli(&["CLIENT", "LIST"]);
        wait_until("the connection closes", LONG, clients, |clients| !clients.contains(&address));
    }
}

#[test]
fn values_arrive_unchanged_and_each_reply_finds_its_request() {
    let (server, secure) = (Server::start(ServerKind::System), Secure::start());
    let locks = patient_client(&server.url());
    for path in ["", "/3?protocol=resp3"] {
        let data = secure.data(path);
        run(async {
            let held = get(&locks, Options::wait_forever()).await;
            let fenced = held.fence(&data).await.unwrap();
            for value in [Vec::new(), b"\xff\r\n\0".to_vec(), vec![7; 1 << 20]] {
                fenced.write("value", &value).await.unwrap();
                assert!(fenced.read::<Option<Vec<u8>>>("value").await.unwrap() == Some(value));
            }
            let add = async |n: u64| fenced.query::<u64>(redis::cmd("INCRBY").arg(n).arg(n)).await.unwrap();
            assert_eq!(join_all((0..300).map(add)).await, Vec::from_iter(0..300));
            let wrong = fenced.call(redis::cmd("LPOP").arg("value")).await;
            assert!(matches!(wrong, Err(Error::Refused(_))), "{wrong:?}");
            held.release().await;

            let next = get(&locks, Options::wait_forever()).await;
            let count = next.fence(&data).await.unwrap().transaction().call(redis::cmd("INCR").arg(1));
            assert_eq!(count.commit().await.unwrap(), [redis::Value::Int(2)]);
            assert!(matches!(fenced.write("value", 0).await, Err(Error::Fenced(_))));
        });
        drop(data);
        secure.wait_closed();
    }
}

#[test]
fn writes_fail_while_the_server_is_down_and_succeed_after_its_restart() {
    let (server, secure) = (Server::start(ServerKind::System), Secure::start());
    let locks = blocking::Lockfence::new(client_of([&*server.url()]).fence_timeout(LONG)).unwrap();
    let held = locks.acquire("lock", Options::wait_forever()).unwrap();
    let fenced = held.fence(secure.data("")).unwrap();
    fenced.write("value", 1).unwrap();

    secure.server.shutdown_saving();
    // Until the client has seen the end of the connection, it cannot know that a write was not sent.
    let is_refused = |result: &_| matches!(result, Err(Error::Refused(cause)) if cause.kind() == CauseKind::ConnectionRefused);
    wait_until("a refusal", LONG, || fenced.write("value", 2), is_refused).unwrap_err();
    secure.server.restart();
    assert_eq!(fenced.read::<u64>("value").unwrap(), 1);

    // The client is idle during this restart. It checks a connection that has not answered for 10 ms.
    std::thread::sleep(ms(20));
    secure.server.shutdown_saving();
    secure.server.restart();
    // The thread that reads this reply has also seen the end of the other connection.
    held.extend().unwrap();
    fenced.write("value", 3).unwrap();
    assert_eq!(cmd!(secure.server.connect(), "GET", "value").text(), "3");
}

#[test]
fn a_write_that_times_out_does_not_run_later() {
    let (server, secure) = (Server::start(ServerKind::System), Secure::start());
    let locks = Lockfence::builder().node(server.url()).fence_timeout(ms(3_000)).build().unwrap();
    run(async {
        let held = get(&locks, Options::wait_forever()).await;
        let fenced = held.fence(secure.data("")).await.unwrap();
        cmd!(secure.server.connect(), "CLIENT", "PAUSE", 600_000, "WRITE").ok();
        let late = fenced.write("value", 1).await;
        let is_timeout =
            matches!(&late, Err(Error::Indeterminate(cause)) if cause.kind() == CauseKind::ReplyTimeout);
        assert!(is_timeout, "{late:?}");
        secure.wait_closed();
        cmd!(secure.server.connect(), "CLIENT", "UNPAUSE").ok();
        assert_eq!(fenced.read::<Option<u64>>("value").await.unwrap(), None);
    });
}
