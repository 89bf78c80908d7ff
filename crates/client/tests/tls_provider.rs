//! rustls has one provider of cryptography for each process, so this test is a program of its own.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod common;

use lockfence_client::{Lockfence, Options};
use lockfence_testkit::{PortLease, Server, ServerKind, cmd};
use redis::TlsCertificates;

use common::{LONG, run};

#[test]
fn only_the_server_with_the_data_uses_tls() {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
    let (pem, port) = (tempfile::NamedTempFile::new().unwrap(), PortLease::take());
    std::fs::write(&pem, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let server = Server::builder(ServerKind::System)
        .arg("tls-port", port.port())
        .arg("tls-cert-file", pem.path().display().to_string())
        .arg("tls-key-file", pem.path().display().to_string())
        .arg("tls-auth-clients", "no")
        .start();
    let trusted = TlsCertificates { client_tls: None, root_cert: Some(own.cert.pem().into()) };
    let data = redis::Client::build_with_tls(format!("rediss://127.0.0.1:{}", port.port()), trusted).unwrap();
    let locks = Lockfence::builder().node(server.url()).fence_timeout(LONG).build().unwrap();
    run(async {
        let held = locks.acquire("lock", Options::wait_forever()).await.unwrap();
        held.fence(&data).await.unwrap().write("data", "value").await.unwrap();
    });
    assert_eq!(cmd!(server.connect(), "GET", "data").text(), "value");
}
