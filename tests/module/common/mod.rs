//! Short forms of commands, and other helpers for several test files.

pub(crate) mod replicas;
pub(crate) mod wire;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockfence_testkit::{
    Conn, Reply, Server, ServerBuilder, ServerKind, ToArg, args, cmd, encode, wait_until,
};

/// A lease that does not end while a test runs, ms.
pub(crate) const LONG_MS: u64 = 600_000;
/// How long a step may take on a busy machine. Much shorter than [`LONG_MS`].
pub(crate) const SOON: Duration = Duration::from_secs(30);
/// Tokens are exact in JavaScript and Lua.
pub(crate) const TOKEN_MAX: u64 = (1 << 53) - 1;

/// The wall clock in µs, as tokens have it.
pub(crate) fn wall_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970");
    u64::try_from(since.as_micros()).expect("a clock before the year 500,000")
}

/// Whole milliseconds.
pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("a short time")
}

/// Takes a free lock. Returns its token.
#[track_caller]
pub(crate) fn acquire(conn: &mut Conn, lock: impl ToArg, owner: &str, ttl_ms: u64) -> u64 {
    cmd!(conn, "LOCK.ACQUIRE", lock, owner, ttl_ms).token()
}

/// Takes the lock for as long as the test runs.
#[track_caller]
pub(crate) fn hold(conn: &mut Conn, lock: impl ToArg, owner: &str) -> u64 {
    acquire(conn, lock, owner, LONG_MS)
}

#[track_caller]
pub(crate) fn release(conn: &mut Conn, lock: impl ToArg, owner: &str) {
    assert_eq!(cmd!(conn, "LOCK.RELEASE", lock, owner).int(), 1, "{owner} does not hold it");
}

/// Lets a lease end after `ttl_ms`. A short lease from the start could end before its waiters have queued.
#[track_caller]
pub(crate) fn shorten(conn: &mut Conn, lock: impl ToArg, owner: &str, ttl_ms: u64) {
    assert_eq!(cmd!(conn, "LOCK.EXTEND", lock, owner, ttl_ms).int(), 1, "{owner} does not hold it");
}

/// Lets a lease end after `ttl_ms`, and sends a command in the same packet: no timer runs between the two. The command's
/// reply is left to read.
#[track_caller]
pub(crate) fn shorten_and_send(conn: &mut Conn, lock: &str, owner: &str, ttl_ms: u64, command: &str) {
    conn.send_raw(&[encode(&args!["LOCK.EXTEND", lock, owner, ttl_ms]), encode(&words(command))].concat());
    assert_eq!(conn.recv(SOON).int(), 1, "{owner} does not hold it");
}

/// Takes a lock and releases it. Returns its token.
#[track_caller]
pub(crate) fn use_once(conn: &mut Conn, lock: impl ToArg) -> u64 {
    let token = hold(conn, &lock, "visitor");
    release(conn, lock, "visitor");
    token
}

/// LOCK.INFO of a lock that has a record.
#[track_caller]
pub(crate) fn info(conn: &mut Conn, lock: impl ToArg) -> Reply {
    let reply = cmd!(conn, "LOCK.INFO", lock).no_err();
    assert!(!reply.is_nil(), "the lock has no record");
    reply
}

/// A number of LOCK.INFO.
#[track_caller]
pub(crate) fn number(conn: &mut Conn, lock: impl ToArg, field: &str) -> u64 {
    info(conn, lock).field(field).int().unsigned_abs()
}

/// The holder of the lock.
#[track_caller]
pub(crate) fn owner(conn: &mut Conn, lock: impl ToArg) -> Option<String> {
    let info = cmd!(conn, "LOCK.INFO", lock).no_err();
    let owner = if info.is_nil() { &info } else { info.field("owner") };
    (!owner.is_nil()).then(|| owner.text())
}

/// The fields of LOCK.INFO without times; none if there is no lock.
#[track_caller]
pub(crate) fn lock_state(conn: &mut Conn, lock: impl ToArg) -> Vec<(String, Reply)> {
    let reply = cmd!(conn, "LOCK.INFO", lock, "FULL", "COUNT", 0).no_err();
    if reply.is_nil() {
        return Vec::new();
    }
    let lists = ["holder-list", "waiter-list"];
    let fields = reply.fields().into_iter().map(|(name, value)| (name.text(), value.clone()));
    fields.filter(|(name, _)| !name.ends_with("-ms") && !lists.contains(&name.as_str())).collect()
}

/// The holders of the lock and their tokens, in order.
#[track_caller]
pub(crate) fn holders(conn: &mut Conn, lock: impl ToArg) -> Vec<(String, u64)> {
    let full = cmd!(conn, "LOCK.INFO", lock, "FULL", "COUNT", 0).no_err();
    let holder = |holder: &Reply| (holder.field("owner").text(), holder.field("token").token());
    full.field("holder-list").items().iter().map(holder).collect()
}

/// The owners that wait for the lock, in order.
#[track_caller]
pub(crate) fn queue(conn: &mut Conn, lock: impl ToArg) -> Vec<String> {
    let full = cmd!(conn, "LOCK.INFO", lock, "FULL", "COUNT", 0).no_err();
    full.field("waiter-list").items().iter().map(|waiter| waiter.field("owner").text()).collect()
}

/// A number of the INFO section `lockfence`.
#[track_caller]
pub(crate) fn stat(server: &Server, name: &str) -> u64 {
    let section = server.info("lockfence");
    let value = section.get(&format!("lockfence_{name}")).and_then(|value| value.parse().ok());
    value.unwrap_or_else(|| panic!("no number lockfence_{name} in {section:?}"))
}

/// A new connection that waits for the lock as number `place` of its queue (1 is the first).
#[track_caller]
pub(crate) fn waiter(server: &Server, lock: &str, owner: &str, place: u64) -> Conn {
    waiter_with(server, lock, owner, "WAIT 0", place)
}

/// The same with these options, in one string.
#[track_caller]
pub(crate) fn waiter_with(server: &Server, lock: &str, owner: &str, options: &str, place: u64) -> Conn {
    let mut conn = server.connect();
    conn.send(request(lock, owner, options));
    wait_queue(&mut server.connect(), lock, place);
    conn
}

/// A new connection whose request the server has read. For a wait that may be over before [`waiter_with`] sees it.
#[track_caller]
pub(crate) fn asking(server: &Server, lock: &str, owner: &str, options: &str) -> Conn {
    let mut conn = server.connect();
    // The server runs all commands of a packet before it replies to the first.
    conn.send_raw(&[encode(&["PING"]), encode(&request(lock, owner, options))].concat());
    assert_eq!(conn.recv(SOON).text(), "PONG");
    conn
}

/// LOCK.ACQUIRE with these options, in one string.
pub(crate) fn request(lock: &str, owner: &str, options: &str) -> Vec<Vec<u8>> {
    [args!["LOCK.ACQUIRE", lock, owner, LONG_MS], words(options)].concat()
}

/// A command in one string, as arguments.
pub(crate) fn words(command: &str) -> Vec<Vec<u8>> {
    command.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
}

/// Waits until so many requests wait for the lock.
#[track_caller]
pub(crate) fn wait_queue(conn: &mut Conn, lock: &str, waiters: u64) {
    wait_until("the queue's length", SOON, || number(conn, lock, "waiters"), |seen| *seen == waiters);
}

/// Waits until the lock is free.
#[track_caller]
pub(crate) fn wait_free(conn: &mut Conn, lock: &str) {
    wait_until("the lease to end", SOON, || owner(conn, lock), Option::is_none);
}

/// The client gets exactly one reply, an error that begins with `error`.
#[track_caller]
pub(crate) fn assert_one_error(client: &mut Conn, error: &str) {
    client.recv(SOON).assert_err_prefix(error);
    assert_eq!(cmd!(client, "PING").text(), "PONG", "exactly one reply");
}

/// Whether a single server without I/O threads asks the module for a command's keys.
pub(crate) fn asks_for_keys(kind: ServerKind) -> bool {
    !kind.redis_at_least(8, 6) && !kind.valkey_at_least(9, 2)
}

/// A server whose AOF has every confirmed write.
pub(crate) fn with_aof(kind: ServerKind) -> ServerBuilder {
    let builder = Server::builder(kind).arg("appendonly", "yes").arg("appendfsync", "always");
    builder.arg("auto-aof-rewrite-percentage", 0)
}

/// Kills the server and starts it again.
#[track_caller]
pub(crate) fn crash(server: &Server) -> Conn {
    server.kill9();
    server.restart();
    server.connect()
}

/// Rewrites the AOF, or writes it for the first time, and waits until that is done.
#[track_caller]
pub(crate) fn rewrite_aof(server: &Server) {
    cmd!(server.connect(), "BGREWRITEAOF").no_err();
    let info = wait_until(
        "the AOF to be rewritten",
        SOON,
        || server.info("persistence"),
        |info| info["aof_rewrite_in_progress"] == "0" && info["aof_rewrite_scheduled"] == "0",
    );
    assert_eq!(info["aof_last_bgrewrite_status"], "ok");
}

/// The part of the AOF that the server appends to.
#[track_caller]
pub(crate) fn aof_tail(server: &Server) -> PathBuf {
    let folder = server.dir().join("appendonlydir");
    let manifest = std::fs::read_to_string(folder.join("appendonly.aof.manifest")).expect("a manifest");
    let line = manifest.lines().rfind(|line| line.contains(" type i")).expect("an incremental file");
    folder.join(line.split_whitespace().nth(1).expect("its name"))
}

/// A primary and its replica.
#[track_caller]
pub(crate) fn pair(kind: ServerKind) -> (Server, Server) {
    pair_of(Server::builder(kind))
}

/// A primary and its replica, with these settings.
#[track_caller]
pub(crate) fn pair_of(builder: ServerBuilder) -> (Server, Server) {
    let (primary, replica) = (builder.clone().start(), builder.start());
    replica.replicate_from(&primary);
    replica.wait_in_sync(&primary);
    (primary, replica)
}

/// Waits for the replica, and compares all data except points in time.
#[track_caller]
pub(crate) fn assert_same_data(primary: &Server, replica: &Server) {
    replica.wait_in_sync(primary);
    assert_eq!(replica.digest(), primary.digest(), "primary and replica differ");
}

/// Asks for a lock whose lease is about to expire until it is granted.
#[track_caller]
pub(crate) fn acquire_soon(conn: &mut Conn, lock: &str, owner: &str) -> u64 {
    let ask = || cmd!(conn, "LOCK.ACQUIRE", lock, owner, LONG_MS);
    wait_until("a grant", SOON, ask, |reply| matches!(reply, Reply::Int(_))).token()
}

/// Puts the server's tokens over three minutes ahead of its clock: each load of the data adds 11 s.
#[track_caller]
pub(crate) fn put_tokens_ahead(conn: &mut Conn, lock: &str) {
    for _ in 0..15 {
        use_once(conn, lock);
        // Redis 8.12 refuses it until the child of an earlier backup has been collected.
        wait_until("a reload", SOON, || cmd!(conn, "DEBUG", "RELOAD"), |reply| !reply.is_err()).ok();
    }
}
