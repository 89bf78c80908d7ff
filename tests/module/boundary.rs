//! Unusual and damaged input.

use std::time::{Duration, Instant};

use crate::common::{LONG_MS, SOON, TOKEN_MAX, acquire, hold, ms, stat, wire};
use lockfence_testkit::{Conn, Random, Received, Reply, Server, ServerKind, cmd, server_tests};

/// Names that are not plain text.
fn odd_names() -> Vec<Vec<u8>> {
    let names: [&[u8]; 9] = [
        b"\0",
        b"a\0b",
        b"x\r\n+OK\r\n",
        b"\xff\xfe",
        "\u{e9}".as_bytes(),
        "e\u{301}".as_bytes(),
        b"{}",
        b" ",
        b"%s%n\"'\\",
    ];
    let long = [(0..=255).collect(), vec![b'k'; 512], vec![0; 511]];
    names.iter().map(|name| name.to_vec()).chain(long).collect()
}

/// Commands that can succeed, in which some words are replaced. `@` stands for a recent token.
const COMMANDS: &str = "LOCK.ACQUIRE lock a 50|LOCK.ACQUIRE lock b 200 WAIT 3|LOCK.ACQUIRE lock c 5 SHARED WAIT 1 WITHINFO|\
    LOCK.ACQUIRE lock d 50 SHARED WAITED 100 KEEP 20|\
    LOCK.ACQUIRE lock2 a 50 LIMIT 3 MINTOKEN @|LOCK.ACQUIRE lock b 50 WAIT 0|LOCK.ACQUIRE lock a 300|LOCK.ACQUIRE lock b 50 WAIT 0|LOCK.EXTEND lock a 50 MINTOKEN @|\
    LOCK.RELEASE lock a|LOCK.RELEASE lock2 b|LOCK.INFO lock FULL COUNT 2|LOCK.BREAK lock MAXTOKEN @|LOCK.BREAK lock2|\
    FENCE.ADVANCE fence @ PX 60000|FENCE.WRITE fence @ data x EX 10|FENCE.WRITE lock @ data x|FENCE.CALL fence @ APPEND data x|\
    FENCE.CALL lock @ MSET a 1 b 2|FENCE.CHECK lock @|FENCE.CHECK fence @|LF.LOG lock x|RENAME lock lock2|DEL lock|\
    LOCK.LIST 0 MATCH lock* COUNT 2|LOCK.LIST @|LOCK.TOP 3|LOCK.TOP RESET|LOCK.ACQUIRE lock e 50 WAITED 31536000000|\
    PEXPIRE lock2 5|SET lock2 x|DEL lock2";

/// Words that often cause errors.
const NASTY: &str = "|0|-1|-0|007|1e3|0.5|+5|0x64|nan|31536000001|9007199254740991|9007199254740992|9223372036854775807|\
    -9223372036854775808|18446744073709551616|WAIT|SHARED|LIMIT|MINTOKEN|WITHINFO|FULL|COUNT|PX|GET|SET|FLUSHALL|EVAL|MULTI|\
    BLPOP|LOCK.ACQUIRE|FENCE.CALL|lock|fence|data|%s%n|{|}|*|$|\r\n|\0|\u{e9}";

server_tests! {
    fn locks_owners_and_fences_can_have_any_name(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let names = odd_names();
        for name in &names {
            let token = cmd!(conn, "LOCK.ACQUIRE", name, name, LONG_MS).token();
            cmd!(conn, "FENCE.ADVANCE", [b"fence", &name[..]].concat(), token).token();
            cmd!(conn, "FENCE.WRITE", name, token, [b"data", &name[..]].concat(), name).ok();
        }
        assert_eq!(cmd!(conn, "DBSIZE").int(), 3 * i64::try_from(names.len()).unwrap(), "each is one of its own");
        let digest = server.digest();
        server.shutdown_saving();
        server.restart();
        assert_eq!(server.digest(), digest);
        let mut conn = server.connect();
        for name in &names {
            assert_eq!(cmd!(conn, "LOCK.INFO", name).field("owner").bytes(), name);
            for other in names.iter().filter(|other| *other != name) {
                assert_eq!(cmd!(conn, "LOCK.RELEASE", name, other).int(), 0, "compared as a whole");
            }
            assert_eq!(cmd!(conn, "LOCK.RELEASE", name, name).int(), 1);
        }
    }

    fn names_in_errors_are_escaped_and_cut(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for name in odd_names() {
            for reply in [cmd!(conn, "FENCE.CHECK", name, 1), cmd!(conn, "LOCK.ACQUIRE", "x", "a", LONG_MS, name)] {
                let line = reply.err();
                assert!(line.len() < 350 && line.bytes().all(|byte| (0x20..=0x7e).contains(&byte)), "{line:?}");
            }
        }
        let reply = cmd!(conn, "FENCE.CHECK", "a\0\r\n\"\\\u{7f}", 1);
        assert_eq!(reply.err(), r#"FENCED there is no lock or fence "a\x00\r\n\"\\\x7f""#);
        let reply = cmd!(conn, "FENCE.CHECK", "x".repeat(65), 1);
        assert_eq!(reply.err(), format!("FENCED there is no lock or fence \"{}\"...", "x".repeat(64)));
    }

    #[ignore = "long: make test-all"]
    fn random_commands_do_no_harm(kind: ServerKind) {
        let seed = std::env::var("LOCKFENCE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
        eprintln!("LOCKFENCE_SEED={seed}");
        let mut random = Random::new(seed);
        let server = Server::start(kind);
        let (mut observer, mut conn) = (server.connect(), server.connect());
        let mut id = conn.id();
        let (commands, nasty): (Vec<_>, Vec<_>) = (COMMANDS.split('|').collect(), NASTY.split('|').collect());
        let (mut token, mut refused, mut waited) = (acquire(&mut conn, "lock", "a", 50), 0, 0);
        for round in 0..10_000 {
            let command = random.pick(&commands).replace('@', &token.to_string());
            let mut words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            for word in words.iter_mut().skip(1) {
                if random.below(25) == 0 {
                    *word = random.pick(&nasty).as_bytes().to_vec();
                }
            }
            let mut outcome = conn.try_cmd(&words, Duration::from_millis(20));
            if outcome == Received::Nothing {
                waited += 1;
                cmd!(observer, "CLIENT", "UNBLOCK", id).int();
                outcome = conn.receive(SOON);
            }
            match outcome {
                Received::Reply(Reply::Int(number)) if command.starts_with("LOCK.ACQUIRE") => token = number.unsigned_abs(),
                Received::Reply(reply) => refused += u32::from(reply.is_err()),
                other => panic!("round {round}: {other:?} to {:?}\n{}", words.concat().escape_ascii().to_string(), server.log_tail()),
            }
            if round % 100 == 0 {
                assert_sound(&mut observer);
                (conn, token) = (server.connect(), stat(&server, "highest_token"));
                id = conn.id();
            }
        }
        assert!(refused < 6_000 && waited > 0, "{refused} refused, {waited} waited: it reaches too little");
        assert_eq!(stat(&server, "waiters"), 0);
        assert!(!server.log().contains("internal error"), "{}", server.log_tail());
    }

    /// RESTORE takes a dump completely or not at all.
    fn damaged_dumps_do_no_harm(kind: ServerKind) {
        // Type, module, opcode and length. The server itself allocates any length, so a damaged header goes to another one.
        const HEADER: usize = 13;
        let (server, unmeasured) = (Server::start(kind), Server::start(kind));
        let (mut conn, mut other) = (server.connect(), unmeasured.connect());
        let (began, token) = (Instant::now(), stat(&server, "token_floor"));
        let whole = wire::lock_payload(&wire::Lock::held(token, b"the owner of the dumped lock", token, LONG_MS, LONG_MS));
        let fence = wire::payload(wire::type_id(wire::FENCE, 1), &wire::fence(1 << 40));
        let mut random = Random::new(1);
        let before = server.used_memory();
        let (mut taken, mut refused) = (0, 0);
        for body in [wire::without_checksum(&whole), wire::without_checksum(&fence)] {
            // The first byte says which type it is, to the server.
            let changed = (1..body.len()).flat_map(|at| [0, 1, 0x7f, 0x80, 0xff, body[at] ^ 1, body[at] ^ 0x40].map(|to| (at, to)));
            let mut bodies: Vec<Vec<u8>> = changed
                .map(|(at, to)| {
                    let mut bytes = body.to_vec();
                    bytes[at] = to;
                    bytes
                })
                .collect();
            bodies.extend((0..1000).map(|_| {
                let mut bytes = body.to_vec();
                for _ in 0..=random.below(4) {
                    let at = 1 + random.index(bytes.len() - 1);
                    bytes[at] = random.number().to_le_bytes()[0];
                }
                bytes
            }));
            bodies.extend((1..body.len() - 3).map(|end| body[..end].to_vec()));
            for bytes in bodies {
                let conn = if bytes.starts_with(&body[..HEADER]) { &mut conn } else { &mut other };
                let reply = cmd!(conn, "RESTORE", "key", 0, wire::with_checksum(bytes));
                if reply.is_err() {
                    refused += 1;
                    assert_eq!(cmd!(conn, "EXISTS", "key").int(), 0, "taken in half");
                    continue;
                }
                taken += 1;
                if cmd!(conn, "TYPE", "key").text() == wire::LOCK {
                    assert_sound_lock(conn, "key");
                }
                cmd!(conn, "DEL", "key").int();
            }
        }
        assert!(taken > 0 && refused > 0, "{taken} taken, {refused} refused");
        let peak: u64 = server.info("memory")["used_memory_peak"].parse().unwrap();
        assert!(peak < before + 64_000_000, "{peak} bytes, {before} before");
        for conn in [&mut conn, &mut other] {
            // Tokens follow the clock.
            let next = hold(conn, "other", "me");
            assert!(next < token + 1000 * ms(began.elapsed()) + 120_000_000, "other locks' numbers are not used up");
        }
    }
}

fn assert_sound(conn: &mut Conn) {
    for lock in ["lock", "lock2"] {
        if cmd!(conn, "TYPE", lock).text() == wire::LOCK {
            assert_sound_lock(conn, lock);
        }
    }
}

/// Checks what is true for every lock at any time.
#[track_caller]
fn assert_sound_lock(conn: &mut Conn, lock: &str) {
    let info = cmd!(conn, "LOCK.INFO", lock, "FULL", "COUNT", 0).no_err();
    if info.is_nil() {
        return;
    }
    let (ttl_ms, counter) = (info.field("ttl-ms").int().unsigned_abs(), info.field("counter").token());
    let holders = info.field("holder-list").items();
    assert!(counter <= TOKEN_MAX && ttl_ms <= wire::TTL_MS_MAX, "{info:?}");
    assert!(holders.iter().all(|holder| holder.field("token").token() <= counter), "{info:?}");
    assert!(holders.len() <= 1 || info.field("mode").text() != "exclusive", "{info:?}");
}

#[test]
#[ignore = "long: make test-all"]
fn the_module_refuses_to_load_into_redis_6_2() {
    let kind = ServerKind::Redis62;
    let failure = Server::builder(kind).start_fails();
    let lines: Vec<&str> = failure.log.lines().filter(|line| line.contains("lockfence: ")).collect();
    assert_eq!(lines.len(), 1, "{failure}");
    assert!(
        lines[0].contains(&format!(
            "needs Redis 7.0.5 or later, or Valkey 7.2 or later; this is {}",
            kind.version()
        )),
        "{failure}"
    );
    assert!(failure.why.contains("exited"), "no crash: {failure}");
}
