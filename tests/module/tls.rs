//! Over TLS, the server runs some commands late in its event loop: after the timers, and before it wakes blocked clients.

use std::fs::{self, File};
use std::process::Command;

use crate::common::{SOON, hold, release, request, wait_queue, words};
use lockfence_testkit::{PortLease, Server, ServerKind, args, cmd, encode, redis_cli, server_tests};

/// The server reads only up to the end of such a long argument. The rest of its TLS record is handled late.
const LONG_ARGUMENT: usize = 40_000;

fn run(command: &mut Command, server: &Server, arguments: &str) {
    let output = command.args(arguments.split(' ')).current_dir(server.dir()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn enable_tls(server: &Server, port: u16) {
    // From Redis 8.12, redis-cli verifies the address.
    let certificate = "req -x509 -newkey ed25519 -nodes -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 \
                       -keyout key.pem -out cert.pem";
    run(&mut Command::new("openssl"), server, certificate);
    let settings = "tls-cert-file cert.pem tls-key-file key.pem tls-auth-clients no";
    server.connect().cmd(words(&format!("CONFIG SET {settings} tls-port {port}"))).ok();
}

fn pipeline_over_tls(server: &Server, port: u16, commands: &[Vec<Vec<u8>>]) {
    let input = server.dir().join("pipeline");
    fs::write(&input, commands.iter().flat_map(|command| encode(command)).collect::<Vec<u8>>()).unwrap();
    let mut cli = Command::new(redis_cli().unwrap());
    cli.stdin(File::open(input).unwrap());
    run(&mut cli, server, &format!("-p {port} --tls --cacert cert.pem --pipe"));
}

server_tests! {
    fn client_unblock_right_after_a_grant_gives_one_reply(kind: ServerKind) {
        let (server, tls) = (Server::start(kind), PortLease::take());
        enable_tls(&server, tls.port());
        let (mut conn, mut waiter) = (server.connect(), server.connect());
        let hand_over = args!["EVAL", "redis.call('LOCK.RELEASE', 'lock', 'a')", 0, "x".repeat(LONG_ARGUMENT)];
        let commands = [hand_over, args!["CLIENT", "UNBLOCK", waiter.id()]];
        for _ in 0..5 {
            hold(&mut conn, "lock", "a");
            waiter.send(request("lock", "b", "WAIT 0"));
            wait_queue(&mut conn, "lock", 1);
            pipeline_over_tls(&server, tls.port(), &commands);
            waiter.recv(SOON).token();
            assert_eq!(cmd!(waiter, "PING").text(), "PONG");
            release(&mut conn, "lock", "b");
        }
    }
}
