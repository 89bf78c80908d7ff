//! Follows packaging/safe-setup/README.md with the files beside it. Only addresses and paths are put in.

use std::process::Command;
use std::{env, thread};

use lockfence_testkit::{PortLease, ServerKind, client_library};

use crate::common::*;
use crate::host::Host;
use crate::pages::{blocks, in_repository, turn_the_aof_on};

const KNOWS_OTHER_SENTINELS: &str =
    "redis-cli -p 26379 SENTINEL MASTER mymaster | grep -A 1 num-other-sentinels # => 2";

/// The blocks of "Set up three hosts".
pub(crate) struct Steps {
    variables: String,
    configure: String,
    pub(crate) start_server: String,
    count: String,
    start_sentinel: String,
    pub(crate) doctor: String,
    pub(crate) lock: String,
}

impl Steps {
    pub(crate) fn read() -> Self {
        let [_apt, variables, configure, start_server, count, start_sentinel, doctor, lock] =
            blocks("packaging/safe-setup/README.md", "Set up three hosts", "sh").try_into().unwrap();
        Self { variables, configure, start_server, count, start_sentinel, doctor, lock }
    }

    pub(crate) fn configure(&self, hosts: &mut [Host], primary: &str) {
        for host in hosts {
            let variables = self.variables.replace("host=10.0.0.1", &format!("host={}", host.address));
            host.variables = variables.replace("primary=10.0.0.1", &format!("primary={primary}"));
            host.run(&self.configure);
        }
    }

    /// The steps after the servers' start. The first host has the primary.
    pub(crate) fn finish(&self, hosts: &mut [Host]) {
        hosts[0].repeat(&self.count);
        run_on(hosts, &self.start_sentinel);
        // `doctor` can pass before the sentinels have met, if one of them remembers the others' addresses.
        hosts.iter().for_each(|host| host.repeat(KNOWS_OTHER_SENTINELS));
        hosts[0].repeat(&format!("{}\n{}", self.doctor, self.lock));
    }
}

/// Crashes the first host, which has the primary, and starts it again after the failover.
pub(crate) fn crash_the_primary(hosts: &mut [Host]) {
    hosts[0].crash();
    let others = format!("{} {}", hosts[1].address, hosts[2].address);
    hosts[1].repeat(&format!(
        "for ip in {others}; do redis-cli -h $ip INFO lockfence; done # => lockfence_replicas_counted:1"
    ));
    hosts[0].run("systemctl start redis-server redis-sentinel");
    hosts[0].repeat("redis-cli INFO replication # => master_link_status:up");
}

pub(crate) fn restart_all(hosts: &mut [Host]) {
    run_on(hosts, "systemctl stop redis-sentinel redis-server");
    run_on(hosts, "systemctl start redis-server redis-sentinel");
}

pub(crate) fn run_on(hosts: &mut [Host], block: &str) {
    for host in hosts {
        host.run(block);
    }
}

/// These tests mostly wait, so they run on the servers side by side.
pub(crate) fn on_oldest_and_newest(test: fn(ServerKind)) {
    thread::scope(|scope| {
        for kind in [ServerKind::System].into_iter().chain(ServerKind::NEWEST) {
            thread::Builder::new().name(kind.to_string()).spawn_scoped(scope, move || test(kind)).unwrap();
        }
    });
}

/// The shipped file has the short timeout. An installation from 1.6.0 has the default, and needs the manual's command.
fn shorten_the_failover_timeout(steps: &Steps, hosts: &mut [Host]) {
    const IS_SAVED: &str = "grep -x 'sentinel failover-timeout mymaster 7000' /etc/redis/sentinel.conf";
    run_on(hosts, IS_SAVED);
    run_on(hosts, "redis-cli -e -p 26379 SENTINEL SET mymaster failover-timeout 180000");
    hosts[0].repeat(&format!("{{ {}\n}} | sed 's/.*: election: note: .*/noted/' # => noted", steps.doctor));
    run_on(hosts, &blocks("docs/recovery.md", "If the sentinels' vote is tied", "sh")[0]);
    run_on(hosts, IS_SAVED);
}

/// It adds 150 to a balance.
fn run_the_readmes_program(host: &Host) {
    let program = blocks("README.md", "Lock from your application", "python").remove(0);
    let alone = program.lines().find(|line| line.starts_with("locks = ")).unwrap();
    let program =
        program.replace(alone, &blocks("packaging/safe-setup/README.md", "Set up three hosts", "python")[0]);
    let libraries = env::join_paths([in_repository("clients/python"), client_library("python")]).unwrap();
    end(Command::new("python3").args(["-Bc", &host.localize(&program)]).env("PYTHONPATH", libraries)).code(0);
}

#[test]
fn a_password_that_would_ruin_the_files_is_reported_before_a_server_stops() {
    let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
    let mut host = Host::new(ServerKind::System, 1, &ports);
    for placeholder in ["FIRST-PASSWORD", "SECOND-PASSWORD"] {
        assert_eq!(host.run(&steps.variables.replace(placeholder, "0f3Ac9")).out, "");
        for password in ["Ab/c+d=", "ab&cd", "two words", "a:b", "a$b", ""] {
            host.run(&steps.variables.replace(placeholder, password)).prints("STOP");
        }
    }
}

#[test]
fn the_original_files_are_kept_if_the_step_that_replaces_them_is_repeated() {
    let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
    let mut hosts = [Host::new(ServerKind::System, 1, &ports)];
    hosts[0].write("/etc/redis/redis.conf", "databases 32\n");
    hosts[0].write("/etc/redis/sentinel.conf", "loglevel verbose\n");
    for ending in [".old", ".old.~1~", ".old.~1~"] {
        steps.configure(&mut hosts, "10.0.0.1");
        let kept = hosts[0].run(&format!("cd /etc/redis; cat redis.conf{ending} sentinel.conf{ending}"));
        assert_eq!(kept.out, "databases 32\nloglevel verbose\n");
    }
}

#[test]
#[ignore = "long: make test-all"]
fn three_empty_hosts_outlast_a_failover_and_a_restart() {
    on_oldest_and_newest(|kind| {
        let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
        let mut hosts = [1, 2, 3].map(|number| Host::new(kind, number, &ports));
        steps.configure(&mut hosts, "10.0.0.1");
        run_on(&mut hosts, &steps.start_server);
        steps.finish(&mut hosts);
        shorten_the_failover_timeout(&steps, &mut hosts);
        run_the_readmes_program(&hosts[0]);
        for command in ["SET {acct:42}:balance 0", "-p 26379 SENTINEL FAILOVER mymaster"] {
            hosts[0]
                .run(&format!("REDISCLI_AUTH=$worker redis-cli --user worker {command}"))
                .prints("NOPERM");
            hosts[0].run(&format!("unset REDISCLI_AUTH; redis-cli {command}")).prints("NOAUTH");
        }
        hosts[0].repeat("redis-cli -e LOCK.ACQUIRE lock:kept ann 3600000 && echo held # => held");

        crash_the_primary(&mut hosts);
        hosts[0].repeat(&steps.doctor);
        run_the_readmes_program(&hosts[0]);

        // The failover has rewritten all six files.
        restart_all(&mut hosts);
        hosts[0].repeat(&steps.doctor);
        run_the_readmes_program(&hosts[0]);
        for host in &hosts {
            host.repeat("redis-cli GET {acct:42}:balance # => 450\nredis-cli LOCK.INFO lock:kept # => held");
        }
    });
}

#[test]
#[ignore = "long: make test-all"]
fn a_server_that_has_data_becomes_the_primary() {
    const HAS_DATA: &str = "redis-cli -n 20 DBSIZE # => 1000";
    on_oldest_and_newest(|kind| {
        let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
        let mut hosts = [2, 1, 3].map(|number| Host::new(kind, number, &ports));
        let old = "bind 10.0.0.2\nport 6379\ndir /var/lib/redis/own\nlogfile /var/log/redis/old.log\ndatabases 32\n";
        hosts[0].write("/etc/redis/redis.conf", old);
        hosts[0].run("mkdir /var/lib/redis/own");
        hosts[0].run(&steps.start_server);
        hosts[0].run("redis-cli -e -n 20 MSET $(seq 2000); redis-cli -e CONFIG SET rdb-key-save-delay 1000");

        hosts[0].run(&turn_the_aof_on());
        steps.configure(&mut hosts, "10.0.0.2");
        run_on(&mut hosts, "echo databases 32 >>/etc/redis/redis.conf");
        // The operator forgets the folder at first.
        hosts[0].run(&steps.start_server);
        hosts[0].repeat("redis-cli -n 20 DBSIZE # => 0");
        hosts[0]
            .run("systemctl stop redis-server\ngrep ^dir /etc/redis/redis.conf.old >>/etc/redis/redis.conf");
        hosts[0].run(&steps.start_server);
        hosts[0].repeat(HAS_DATA);

        hosts[0].run("redis-cli -e CONFIG SET rdb-key-save-delay 8000"); // a full sync takes 8 s
        run_on(&mut hosts[1..], &steps.start_server);
        hosts[0].run("redis-cli -e SET meanwhile 1");
        steps.finish(&mut hosts);
        for host in &hosts {
            host.repeat(&format!("{HAS_DATA}\nredis-cli GET meanwhile # => 1"));
        }
    });
}
