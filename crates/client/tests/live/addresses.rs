//! Ways to reach a server: users, sockets, TLS.

use std::fs;

use lockfence_client::{Builder, Error, Lockfence, Options, Released};
use lockfence_testkit::{PortLease, Server, ServerKind, cmd, server_tests, wait_until};
use rcgen::{CertificateParams, CertifiedKey, KeyPair};

use crate::{LONG, client_of, get, is_free, ms, run};

/// Asserts that the client can try, wait, read the holder's name, hold and release.
fn works(locks: &Lockfence, server: &Server) {
    run(async {
        let held = get(locks, Options::try_once()).await;
        assert!(matches!(locks.try_acquire("lock").await, Err(Error::Held { .. })));
        let waiting = tokio::spawn({
            let locks = locks.clone();
            async move { get(&locks, Options::wait_up_to(LONG)).await }
        });
        let token = held.token();
        assert_eq!(held.release().await, Released::Ended);
        let second = waiting.await.unwrap();
        assert!(second.token() > token);
        assert_eq!(second.release().await, Released::Ended);
        assert!(locks.settled(LONG).await && is_free(server));
    });
}

/// Asserts that the connection of a cancelled wait closes. That alone ends the wait here: the server refuses the release.
fn closes_its_connections(builder: Builder, server: &Server) {
    let mut conn = server.connect();
    cmd!(conn, "LOCK.ACQUIRE", "busy", "other", 600_000).no_err();
    cmd!(conn, "ACL", "SETUSER", "default", "-lock.release").ok();
    let (runtime, locks) = (tokio::runtime::Runtime::new().unwrap(), builder.build().unwrap());
    let waiting = runtime.spawn(async move { locks.acquire("busy", Options::wait_forever()).await });
    let mut waiters = || cmd!(conn, "LOCK.INFO", "busy").field("waiters").int();
    wait_until("a waiter", LONG, &mut waiters, |count| *count == 1);
    waiting.abort();
    wait_until("no waiter", LONG, &mut waiters, |count| *count == 0);
    cmd!(conn, "ACL", "SETUSER", "default", "+lock.release").ok();
}

fn one(url: &str) -> Builder {
    client_of([url])
}

/// All that a program may print about an address that is refused.
fn refusal(url: &str) -> String {
    let error = one(url).build().expect_err(url);
    format!("{error} {error:?} {:?}", one(url))
}

#[test]
fn an_option_that_asks_for_tls_never_gets_plain_text() {
    let options = "ssl=true SSL=True tls=1 TLS=yes tls tls={} %73sl=on useSsl=true ssl=false&tls=true secure=true \
                   sslmode=require ssl_cert_reqs=required ssl_cert_reqs=optional ssl_ca_certs=/ca.pem cacert=/ca.pem \
                   tls.servername=a ssl[verify_peer]=1 verifyPeer=FULL startTls=true scheme=tls \
                   tls.rejectUnauthorized=false ssl[verify_peer]=0 transport=TLS encrypt=true encryption=on \
                   timeout=5s;ssl=true abortConnect=False,ssl=True a=b?tls=true password=p;ssl=true a=b#ssl=true \
                   ssl=false&ssl=true ssl=false&sslmode=require ssl=false&tls.enabled=true ssl=&ssl_ca_certs=/ca.pem";
    for option in options.split(' ') {
        for address in
            ["redis://:hunter@a", "valkey+cluster://:hunter@a,b", "redis+sentinel://:hunter@a/main"]
        {
            let refusal = refusal(&format!("{address}?{option}"));
            assert!(refusal.contains("rediss") && !refusal.contains("hunter"), "{option}: {refusal}");
        }
    }
}

#[test]
fn the_forms_of_other_drivers_are_refused_without_their_password() {
    for url in [
        "a:6380,password=hunter,ssl=True,abortConnect=False",
        "a,password=hunter://hunter",
        "a:6379 password=hunter",
        "redis://a:6380,password=hunter,ssl=True",
        "redis://a,Password=hunter",
        "redis://a,password=hunter@hunter,ssl=True",
        "redis://a;pwd=hunter",
        "redis://[::1]:6380,password=hunter",
        "redis://a/0&password=hunter",
        "redis+cluster://a,b,password=hunter",
        "redis+sentinel://a,password=hunter/main",
        "unix:///server.sock,password=hunter",
        "redis://a?protocol=3;password=hunter",
        "redis://user:12#hunter@a",
        "redis://user:?hunter@a",
        "redis-sentinel://hunter@a,b/0#main",
        "redis-socket://hunter@/server.sock",
        "redis+tls://hunter@a",
        "tls://a?auth=hunter",
    ] {
        let refusal = refusal(url);
        assert!(!refusal.contains("hunter"), "{url}: {refusal}");
    }
}

#[test]
fn a_mistyped_login_is_refused_without_its_password() {
    for scheme in ["redis", "rediss", "redis+sentinel", "redis+cluster"] {
        for rest in [
            ":hunter%40a:1",
            "user:hunter%40a:1",
            "user:12/hunter%40a:1",
            "user%3Ahunter%40a:1",
            "user:hunter:a:1",
            "user:hunter.a:1",
            "a:1@user:hunter",
        ] {
            let path = if scheme.ends_with("sentinel") { "/main" } else { "" };
            let refusal = refusal(&format!("{scheme}://{rest}{path}"));
            assert!(!refusal.contains("hunter"), "{scheme}://{rest}: {refusal}");
        }
    }
    for url in
        ["redis+sentinel://:hunter@a:1,:hunter@b:1/main", "redis+cluster://u:hunter@a,u:hunter@b,u:hunter@c"]
    {
        let refusal = refusal(url);
        assert!(refusal.contains("only once") && !refusal.contains("hunter"), "{url}: {refusal}");
    }
}

server_tests! {
    fn a_user_with_few_rights_and_an_escaped_password_can_log_in(kind: ServerKind) {
        let server = Server::start(kind);
        let rights = ["+lock.acquire", "+lock.extend", "+lock.release"];
        let mut user = vec!["ACL", "SETUSER", "worker", "on", ">p@s/s:w?o#r%d", "~lock"];
        user.extend(rights);
        server.connect().cmd(user).ok();
        let address = |login: &str| server.url().replace("://", &format!("://{login}@"));
        works(&one(&address("worker:p%40s%2Fs%3Aw%3Fo%23r%25d")).build().unwrap(), &server);
        run(async {
            // At once, not after the wait.
            let locks = one(&address("worker:secret")).build().unwrap();
            let refused = locks.acquire("lock", Options::wait_forever()).await;
            match &refused {
                Err(Error::RefusedByNodes(nodes)) => assert!(nodes[0].cause.contains("uthentication"), "{refused:?}"),
                other => panic!("{other:?}"),
            }
            assert!(!format!("{refused:?} {locks:?}").contains("secret"));
        });
    }

    fn a_unix_socket_works_with_and_without_a_user(kind: ServerKind) {
        let server = Server::builder(kind).unix().start();
        let url = format!("redis+unix://{}", server.unix_path().display());
        works(&one(&url).build().unwrap(), &server);
        cmd!(server.connect(), "ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@all").ok();
        cmd!(server.connect(), "ACL", "SETUSER", "default", "-lock.acquire").ok();
        works(&one(&format!("{url}?user=worker&pass=secret")).build().unwrap(), &server);
    }
}

/// A self-signed certificate and its key.
fn certificate() -> CertifiedKey<KeyPair> {
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let signing_key = KeyPair::generate().unwrap();
    let cert = CertificateParams::new(names).unwrap().self_signed(&signing_key).unwrap();
    CertifiedKey { cert, signing_key }
}

#[test]
fn tls_needs_the_right_authority_and_a_client_certificate_if_the_server_asks() {
    let (server_side, client_side, stranger) = (certificate(), certificate(), certificate());
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: String| {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    for wants_to_see in [false, true] {
        let port = PortLease::take();
        let server = Server::builder(ServerKind::System)
            .arg("tls-port", port.port())
            .arg("tls-cert-file", file("server.pem", server_side.cert.pem()))
            .arg("tls-key-file", file("server.key", server_side.signing_key.serialize_pem()))
            .arg("tls-ca-cert-file", file("client.pem", client_side.cert.pem()))
            .arg("tls-auth-clients", if wants_to_see { "yes" } else { "no" });
        let server = server.start();
        let of = |pem: String| one(&format!("rediss://localhost:{}", port.port())).tls_authorities(pem);
        let trusting = of(server_side.cert.pem());
        let known =
            trusting.clone().tls_identity(client_side.cert.pem(), client_side.signing_key.serialize_pem());
        let unknown =
            trusting.clone().tls_identity(stranger.cert.pem(), stranger.signing_key.serialize_pem());
        let mistrusting = of(stranger.cert.pem());
        works(&known.clone().build().unwrap(), &server);
        closes_its_connections(known, &server);
        if !wants_to_see {
            works(&trusting.build().unwrap(), &server);
        }
        let mut refused = vec![mistrusting];
        if wants_to_see {
            refused.push(unknown);
        }
        for client in refused {
            let locks = client.build().unwrap();
            let result = run(locks.acquire("lock", Options::wait_up_to(ms(2_000))));
            assert!(matches!(&result, Err(Error::NoQuorum(_))), "{result:?}");
        }
    }
}
