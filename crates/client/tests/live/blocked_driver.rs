//! An expired lease is reported within a second, even if everything that the client waits for is blocked.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::{env, thread};

use futures_util::future::join_all;
use lockfence_client::{Builder, DataServer, Held, Lockfence, Lost, Options, blocking};
use lockfence_testkit::{Proxy, Server, ServerKind, wait_until};

use crate::slow_dns::scripted_resolver;
use crate::{LONG, client_of, ms};

/// Enough to keep the driver busy for longer than a lease lasts.
const REQUESTS: usize = 100;

/// The surroundings of a client: its network, its resolver and its certificate files.
struct Scene {
    proxy: Proxy,
    folder: PathBuf,
    /// Their connections block in the resolver, in the handshake, and while the system's CAs are read.
    data_servers: [DataServer; 3],
}

impl Scene {
    /// Runs the test `name` again in a process with a scripted resolver. Returns a scene only in that process.
    fn of(name: &str) -> Option<Self> {
        if let (Ok(folder), Ok(port)) = (env::var("DNS_FOLDER"), env::var("LOCKS_PORT")) {
            return Some(Self::new(folder.into(), port.parse().unwrap()));
        }
        let server = Server::start(ServerKind::System);
        fs::write(server.dir().join("answer"), "0 127.0.0.1").unwrap();
        let mut test = Command::new(env::current_exe().unwrap());
        test.arg(name).env("LD_PRELOAD", scripted_resolver(&server)).env("DNS_FOLDER", server.dir());
        test.env("SSL_CERT_FILE", server.dir().join("system.pem")).env_remove("SSL_CERT_DIR");
        let output = test.env("LOCKS_PORT", server.port().to_string()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("1 passed"), "{printed}");
        None
    }

    fn new(folder: PathBuf, port: u16) -> Self {
        let proxy = Proxy::to_port(port);
        write_identity(&folder);
        let (certificate, key) = (folder.join("client.pem"), folder.join("client.key"));
        fs::copy(&certificate, folder.join("system.pem")).unwrap();
        let data_servers = [
            Lockfence::builder().node(format!("redis://data.test:{port}")),
            Lockfence::builder().node(proxy.url()),
            Lockfence::builder()
                .node(format!("rediss://127.0.0.1:{}", proxy.port()))
                .tls_files(None, Some((&certificate, &key))),
        ];
        let data_servers = data_servers.map(|builder| DataServer::from(&builder.build().unwrap()));
        Self { proxy, folder, data_servers }
    }

    fn locks(&self) -> Builder {
        let url = format!("redis://locks.test:{}", self.proxy.port());
        client_of([url.as_str()]).ttl(10 * LONG).fence_timeout(ms(500))
    }

    /// Blocks the network, the resolver and the system's CA file. The channel tells when the client has opened that file.
    fn block(&self) -> mpsc::Receiver<File> {
        self.proxy.black_hole();
        fs::write(self.folder.join("answer"), "600000 127.0.0.1").unwrap();
        fs::write(self.folder.join("lookups"), "").unwrap();
        let authorities = self.folder.join("system.pem");
        fs::remove_file(&authorities).unwrap();
        assert!(Command::new("mkfifo").arg(&authorities).status().unwrap().success());
        // A rotated certificate makes the client read the system's CAs again.
        write_identity(&self.folder);
        let (tell, opened) = mpsc::channel();
        thread::spawn(move || tell.send(File::create(authorities).unwrap()));
        opened
    }

    fn expect_loss(&self, held: &Held, loss: &mpsc::Receiver<Lost>, opened: &mpsc::Receiver<File>) {
        let _silent_pipe = opened.recv_timeout(LONG).unwrap();
        let lookups = || fs::read(self.folder.join("lookups")).unwrap().len();
        wait_until("a blocked lookup", LONG, lookups, |count| *count > 0);
        wait_until("the end of the lease", LONG, || held.is_held(), |is_held| !is_held);
        let loss = loss.recv_timeout(ms(1_000));
        assert!(matches!(loss, Ok(Lost::NoQuorum(_) | Lost::Expired)), "{loss:?}");
    }
}

fn write_identity(folder: &Path) {
    let identity = rcgen::generate_simple_self_signed(["client".into()]).unwrap();
    fs::write(folder.join("client.pem"), identity.cert.pem()).unwrap();
    fs::write(folder.join("client.key"), identity.signing_key.serialize_pem()).unwrap();
}

fn short_lease() -> Options {
    Options::wait_up_to(LONG).ttl(ms(2_000))
}

#[test]
fn a_runtime_with_one_thread_reports_the_loss() {
    let Some(scene) = Scene::of("a_runtime_with_one_thread_reports_the_loss") else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let locks = scene.locks().build().unwrap();
    let writer = runtime.block_on(locks.acquire("writer", Options::wait_up_to(LONG))).unwrap();
    let fenced = writer.fence_here().unwrap();
    wait_until("a data connection", LONG, || runtime.block_on(fenced.check()).is_ok(), |is_open| *is_open);
    let held = Arc::new(runtime.block_on(locks.acquire("lock", short_lease())).unwrap());

    let (opened, (tell, loss)) = (scene.block(), mpsc::channel());
    let (watched, data_servers) = (held.clone(), scene.data_servers.clone());
    thread::spawn(move || {
        let connects = join_all(data_servers.iter().map(async |data| {
            for _ in 0..REQUESTS {
                writer.fence(data).await.unwrap_err();
            }
        }));
        let writes = async {
            for _ in 0..REQUESTS {
                fenced.write("data", 1).await.unwrap_err();
            }
        };
        let watch = async { tell.send(watched.lost().await) };
        runtime.block_on(async { tokio::join!(connects, writes, watch).0 });
    });
    scene.expect_loss(&held, &loss, &opened);
}

#[test]
fn the_blocking_client_reports_the_loss() {
    let Some(scene) = Scene::of("the_blocking_client_reports_the_loss") else { return };
    let locks = blocking::Lockfence::new(scene.locks()).unwrap();
    let writer = Arc::new(locks.acquire("writer", Options::wait_up_to(LONG)).unwrap());
    let fenced = writer.fence_here().unwrap();
    wait_until("a data connection", LONG, || fenced.check().is_ok(), |is_open| *is_open);
    let held = Arc::new(locks.acquire("lock", short_lease()).unwrap());

    let (opened, (tell, loss)) = (scene.block(), mpsc::channel());
    for data in scene.data_servers.clone() {
        let writer = writer.clone();
        thread::spawn(move || (0..REQUESTS).all(|_| writer.fence(&data).is_err()));
    }
    thread::spawn(move || (0..REQUESTS).all(|_| fenced.write("data", 1).is_err()));
    let watched = held.clone();
    thread::spawn(move || tell.send(watched.lost()));
    scene.expect_loss(&held, &loss, &opened);
}
