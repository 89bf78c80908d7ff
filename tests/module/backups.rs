//! Follows "Backups", "Verify a backup" and "Restore a backup" of docs/administration.md. Only addresses, paths and passwords
//! are put in.

use std::fs;
use std::path::Path;

use lockfence_testkit::{
    Cluster, Received, Reply, Sentinel, Server, ServerKind, WallClock, cmd, server_tests, wait_for,
    wait_until,
};

use crate::common::replicas::{SETTING, wait_state};
use crate::common::{LONG_MS, SOON, aof_tail, crash, put_tokens_ahead, release, stat, with_aof, words};
use crate::operations::{run, scripts};
use crate::readme::run_shell;

/// The password in the files of the safe setup.
const PASSWORD: &str = "CHANGE-ME-ADMIN";
const FILLER_KEYS: u32 = 20;
/// With the filler, this makes a full sync take 10 s, which is longer than the sentinels wait for a primary.
const KEY_SAVE_DELAY_US: u32 = 500_000;

server_tests! {
    fn one_server_goes_back_to_its_backup_and_forward_again(kind: ServerKind) {
        for builder in [Server::builder(kind), with_aof(kind)] {
            let clock = WallClock::shifted_by(0);
            let server = builder.arg("save", "3600 1").password(PASSWORD).wall_clock(&clock).start();
            let shard = Shard { primary: &server, replicas: Vec::new(), tag: "a" };
            shard.back_up_and_go_on();
            put_tokens_ahead(&mut server.connect(), "lock:{a}");
            let last_token = shard.write("today");

            let ahead_seconds = restore(&[&shard], &[]) / 1000 + 1;
            assert!(ahead_seconds > 60, "a start alone would raise the tokens enough");
            clock.set_shift(ahead_seconds);
            shard.assert_restored(last_token);

            server.shutdown_clean();
            replace_files(&server, &server.dir().join("before-restore.rdb"));
            server.restart();
            assert_eq!(shard.read(), "today");
        }
    }

    fn the_replaced_files_are_kept_and_the_new_aof_takes_writes(kind: ServerKind) {
        let server = with_aof(kind).password(PASSWORD).start();
        let shard = Shard { primary: &server, replicas: Vec::new(), tag: "a" };
        shard.back_up_and_go_on();
        server.shutdown_saving();
        let files = [aof_tail(&server), server.dir().join("dump.rdb")].map(|file| (fs::read(&file).unwrap(), file));

        let printed = replace_files(&server, &server.dir().join("backup.rdb"));
        let folder = Path::new(printed.split_once("done: the old files are in ").unwrap().1.trim());
        for (content, file) in files {
            assert_eq!(fs::read(folder.join(file.strip_prefix(server.dir()).unwrap())).unwrap(), content);
        }
        server.restart();
        shard.write("tomorrow");
        crash(&server);
        assert_eq!(shard.read(), "tomorrow");
    }

    fn a_server_with_other_file_names_goes_back_to_its_backup(kind: ServerKind) {
        for builder in [Server::builder(kind), with_aof(kind)] {
            let builder = builder.arg("dbfilename", "shop.rdb").arg("appenddirname", "journal");
            let server = builder.arg("appendfilename", "shop.aof").password(PASSWORD).start();
            let shard = Shard { primary: &server, replicas: Vec::new(), tag: "a" };
            shard.back_up_and_go_on();

            let [_, locate_files, replace] = scripts("Restore a backup");
            let printed = run_at(&server, &locate_files);
            let value_of = |setting| printed.lines().skip_while(|line| *line != setting).nth(1).unwrap();
            let replace = replace
                .replace("dump.rdb", value_of("dbfilename"))
                .replace("appendonlydir", value_of("appenddirname"))
                .replace("appendonly.aof", value_of("appendfilename"));
            server.shutdown_saving();
            run_with_paths(&replace, &server, &server.dir().join("backup.rdb"));
            server.restart();
            assert_eq!(shard.read(), "yesterday");
        }
    }

    fn a_backup_from_a_pipe_is_restored(kind: ServerKind) {
        let server = with_aof(kind).arg("repl-diskless-sync", "yes").password(PASSWORD).start();
        let shard = Shard { primary: &server, replicas: Vec::new(), tag: "a" };
        shard.write("yesterday");
        run_at(&server, "redis-cli --rdb - | cat >piped.rdb");
        assert!(is_intact(&server, "piped.rdb"));
        shard.write("today");
        server.shutdown_clean();

        assert!(replace_files(&server, &server.dir().join("piped.rdb")).contains("\ndone: "));
        server.restart();
        assert_eq!(shard.read(), "yesterday");
    }

    fn a_missing_or_torn_backup_replaces_nothing(kind: ServerKind) {
        let server = with_aof(kind).password(PASSWORD).start();
        let shard = Shard { primary: &server, replicas: Vec::new(), tag: "a" };
        shard.back_up_and_go_on();
        server.shutdown_clean();
        let backup = fs::read(server.dir().join("backup.rdb")).unwrap();
        // The cut is in the checksum, because redis-check-rdb can loop forever on one within a module's value.
        fs::write(server.dir().join("torn.rdb"), &backup[..backup.len() - 4]).unwrap();
        for name in ["missing.rdb", "torn.rdb"] {
            assert!(!is_intact(&server, name), "{name}");
            assert!(!replace_files(&server, &server.dir().join(name)).contains("done:"));
        }
        server.restart();
        assert_eq!(shard.read(), "today");
    }

    #[ignore = "long: make test-all"]
    fn replicas_without_an_aof_go_back_with_their_primary(kind: ServerKind) {
        let builder = Server::builder(kind).arg("save", "3600 1").arg(SETTING, 15_000).password(PASSWORD);
        let [primary, first, second] = [(); 3].map(|()| builder.clone().start());
        let shard = Shard { primary: &primary, replicas: vec![&first, &second], tag: "a" };
        shard.replicas.iter().for_each(|replica| replica.replicate_from(&primary));
        let last_token = shard.back_up_and_go_on();
        restore(&[&shard], &[]);
        shard.assert_restored(last_token);
    }

    #[ignore = "long: make test-all"]
    fn the_safe_setup_goes_back_to_its_backup(kind: ServerKind) {
        let [primary, first, second] = [(); 3].map(|()| safe_server(kind));
        let shard = Shard { primary: &primary, replicas: vec![&first, &second], tag: "a" };
        shard.replicas.iter().for_each(|replica| replica.replicate_from(&primary));
        let last_token = shard.back_up_and_go_on();
        let sentinels = [(); 3].map(|()| safe_sentinel(&primary));
        let nodes = format!(
            "redis+sentinel://:{PASSWORD}@127.0.0.1:{}/mymaster?sentinel_password={PASSWORD}",
            sentinels[0].server().port()
        );

        restore(&[&shard], &sentinels);
        shard.assert_restored(last_token);
        run_shell(&format!("lockfence --node '{nodes}' run --wait 20s --lock other -- true"));
    }

    #[ignore = "long: make test-all"]
    fn a_cluster_goes_back_to_its_backups(kind: ServerKind) {
        let cluster = Cluster::builder(kind).replicas(2).nodes(|node| {
            let node = node.password(PASSWORD).arg("masterauth", PASSWORD).arg("cluster-allow-replica-migration", "no");
            node.arg("appendonly", "yes").arg("appendfsync", "always").arg(SETTING, 30_000)
        });
        let cluster = cluster.start();
        // Each of these tags belongs to another shard.
        let shards = ["a", "b", "c"].map(|tag| {
            let index = cluster.owner_index(tag);
            Shard { primary: cluster.node(index), replicas: cluster.replicas_of(index), tag }
        });
        let last_tokens = shards.each_ref().map(Shard::back_up_and_go_on);

        restore(&shards.each_ref(), &[]);
        cluster.wait_ok();
        for (shard, last_token) in shards.iter().zip(last_tokens) {
            shard.assert_restored(last_token);
        }
    }
}

/// A primary and its replicas, with keys that have `tag` in braces.
struct Shard<'a> {
    primary: &'a Server,
    replicas: Vec<&'a Server>,
    tag: &'a str,
}

impl Shard<'_> {
    fn key(&self, name: &str) -> String {
        format!("{name}:{{{}}}", self.tag)
    }

    /// Repeats a command until the replicas confirm it, because a busy disk can make them lag.
    fn confirmed(&self, command: &str) -> Reply {
        wait_for(command, SOON * 3, || match self.primary.connect().try_cmd(words(command), SOON) {
            Received::Reply(reply) if !reply.is_err() => Ok(reply),
            other => Err(other),
        })
    }

    fn hold(&self, name: &str, owner: &str) -> u64 {
        self.confirmed(&format!("LOCK.ACQUIRE {} {owner} {LONG_MS}", self.key(name))).token()
    }

    /// Writes as a new holder, and returns its token.
    fn write(&self, text: &str) -> u64 {
        let (lock, token) = (self.key("lock"), self.hold("lock", text));
        self.confirmed(&format!("FENCE.WRITE {lock} {token} {} {text}", self.key("text"))).ok();
        release(&mut self.primary.connect(), lock, text);
        token
    }

    fn read(&self) -> String {
        cmd!(self.primary.connect(), "GET", self.key("text")).text()
    }

    /// Makes a backup between the writes of two days, and returns the last token.
    fn back_up_and_go_on(&self) -> u64 {
        self.wait_for_replicas();
        let mut conn = self.primary.connect();
        for number in 0..FILLER_KEYS {
            cmd!(conn, "SET", self.key(&number.to_string()), "filler").ok();
        }
        self.write("yesterday");
        let [back_up] = scripts("Backups");
        run_at(self.primary, &back_up);
        assert!(is_intact(self.primary, "backup.rdb"));
        self.hold("held", "today");
        for replica in &self.replicas {
            cmd!(replica.connect(), "CONFIG", "REWRITE").ok(); // a replica has its role in its redis.conf
        }
        self.write("today")
    }

    fn wait_for_replicas(&self) {
        if !self.replicas.is_empty() {
            self.replicas.iter().for_each(|replica| replica.wait_in_sync(self.primary));
            let counted = || stat(self.primary, "replicas_counted");
            wait_until("counted replicas", SOON, counted, |count| *count == self.replicas.len() as u64);
            wait_state(self.primary, "ok");
        }
    }

    fn assert_restored(&self, last_token: u64) {
        self.wait_for_replicas();
        assert_eq!(self.read(), "yesterday");
        assert_eq!(self.confirmed(&format!("LOCK.EXTEND {} today {LONG_MS}", self.key("held"))).int(), 0);
        cmd!(self.primary.connect(), "FENCE.CHECK", self.key("lock"), last_token, "PROBE")
            .assert_err_prefix("FENCED ");
        assert!(self.write("tomorrow") > last_token);
        for replica in &self.replicas {
            replica.wait_in_sync(self.primary);
            assert_eq!(replica.digest(), self.primary.digest());
        }
    }
}

/// Takes steps 1 to 4 with slow full syncs, and returns the milliseconds that step 1 shows.
fn restore(shards: &[&Shard<'_>], sentinels: &[Sentinel]) -> i64 {
    let [save_today, locate_files, _] = scripts("Restore a backup");
    let primaries = || shards.iter().map(|shard| shard.primary);
    let replicas = || shards.iter().flat_map(|shard| shard.replicas.iter().copied());
    let sentinels = || sentinels.iter().map(Sentinel::server);

    let printed = primaries().map(|primary| run_at(primary, &save_today));
    let ahead_ms = printed.map(|text| text.trim().rsplit(':').next().unwrap().parse().unwrap()).max();
    for server in primaries().chain(replicas()) {
        let printed = run_at(server, &locate_files);
        let folder = server.dir().canonicalize().unwrap();
        let is_primary = primaries().any(|primary| primary.port() == server.port());
        assert_eq!(printed.contains("role:master"), is_primary, "{printed}");
        for name in [folder.to_str().unwrap(), "dump.rdb", "appendonlydir", "appendonly.aof"] {
            assert!(printed.lines().any(|line| line == name), "{name}: {printed}");
        }
    }
    sentinels().chain(replicas()).chain(primaries()).for_each(Server::shutdown_clean);
    for shard in shards {
        for server in shard.replicas.iter().chain([&shard.primary]) {
            let printed = replace_files(server, &shard.primary.dir().join("backup.rdb"));
            assert!(printed.contains("\ndone: "), "{printed}");
        }
    }
    primaries().for_each(Server::restart);
    for shard in shards.iter().filter(|shard| !shard.replicas.is_empty()) {
        shard.primary.config_set("rdb-key-save-delay", &KEY_SAVE_DELAY_US.to_string());
        shard.primary.config_set("repl-diskless-sync-delay", "2"); // one sync serves both replicas
    }
    replicas().chain(sentinels()).for_each(Server::restart);
    ahead_ms.unwrap()
}

/// Whether a file in the server's directory passes "Verify a backup".
fn is_intact(server: &Server, name: &str) -> bool {
    let [verify] = scripts("Verify a backup");
    let (command, expected) = verify.split_once("\n# => ").unwrap();
    run_with_paths(command, server, &server.dir().join(name)).lines().any(|line| line == expected)
}

/// Runs the block of step 3, and returns what it prints, also if it fails.
pub(crate) fn replace_files(server: &Server, backup: &Path) -> String {
    let [_, _, replace] = scripts("Restore a backup");
    run_with_paths(&replace, server, backup)
}

fn run_with_paths(replace: &str, server: &Server, backup: &Path) -> String {
    let replace = replace
        .replace("backup.rdb", backup.to_str().unwrap())
        .replace("/var/lib/redis", server.dir().to_str().unwrap());
    let program = server.kind().path().unwrap();
    run_shell(&format!("PATH='{}':$PATH\nset +e\n{replace}\ntrue", program.parent().unwrap().display()))
}

/// Runs a script in a server's folder.
fn run_at(server: &Server, script: &str) -> String {
    let folder = server.dir().display();
    run(&format!("export REDISCLI_AUTH={PASSWORD}\ncd '{folder}'\n{script}"), server, server)
}

fn safe_server(kind: ServerKind) -> Server {
    let settings = without_places(include_str!("../../packaging/safe-setup/redis.conf"));
    Server::builder(kind).password(PASSWORD).config_line(&settings).start()
}

fn safe_sentinel(primary: &Server) -> Sentinel {
    let sentinel = Sentinel::watch(primary);
    let server = sentinel.server();
    server.shutdown_clean();
    let settings = without_places(include_str!("../../packaging/safe-setup/sentinel.conf"))
        .replace("10.0.0.1 6379", &format!("127.0.0.1 {}", primary.port()));
    let settings = format!("bind 127.0.0.1\nport {}\n{settings}\n", server.port());
    fs::write(server.dir().join("redis.conf"), settings).unwrap();
    server.restart();
    sentinel
}

/// A file of settings without the server's own address and paths.
fn without_places(settings: &str) -> String {
    let places = ["bind ", "port ", "dir ", "logfile ", "loadmodule "];
    let lines = settings.lines().filter(|line| !places.iter().any(|place| line.starts_with(place)));
    lines.collect::<Vec<_>>().join("\n")
}
