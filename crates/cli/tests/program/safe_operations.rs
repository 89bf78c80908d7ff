//! Follows docs/operations.md and docs/administration.md on the three hosts of the safe setup, which have data and have had a
//! backup and a failover.

use std::thread;

use lockfence_testkit::{PortLease, ServerKind};

use crate::common::*;
use crate::host::Host;
use crate::pages::{planned_scripts, recovery_scripts, scripts, turn_the_aof_on};
use crate::safe_setup::{Steps, crash_the_primary, on_oldest_and_newest, restart_all, run_on};

const SENTINELS: &str = "10.0.0.1:26379,10.0.0.2:26379,10.0.0.3:26379";
const HAS_DATA: &str = "redis-cli -n 1 DBSIZE # => 1000";
const HAS_LOCK: &str = "redis-cli LOCK.INFO lock:kept # => held";
const IS_LINKED: &str = "redis-cli INFO replication # => master_link_status:up";
/// With the data, a full sync then takes 4 s.
const SLOW_DOWN: &str = "redis-cli -e CONFIG SET rdb-key-save-delay 4000";

/// One test, so that the procedures wait side by side.
#[test]
#[ignore = "long: make test-all"]
fn the_procedures_work_on_the_shipped_files() {
    thread::scope(|scope| {
        for procedure in [
            new_passwords_end_no_lock_and_outlast_a_restart_and_a_failover,
            the_last_replica_goes_on_alone_and_gets_two_hosts_again,
            repairs_outlast_a_restart_and_the_module_is_removed,
        ] {
            scope.spawn(move || on_oldest_and_newest(procedure));
        }
        the_primary_goes_on_alone_and_gets_two_hosts_again(ServerKind::System);
    });
}

/// The first host has the primary.
fn hosts_in_use(kind: ServerKind, ports: &[PortLease; 2]) -> [Host; 3] {
    let steps = Steps::read();
    let mut hosts = [1, 2, 3].map(|number| Host::new(kind, number, ports));
    steps.configure(&mut hosts, "10.0.0.1");
    run_on(&mut hosts, &steps.start_server);
    steps.finish(&mut hosts);
    hosts[0].run("redis-cli -e -n 1 MSET $(seq 2000)");
    hosts[0].repeat(&format!("redis-cli -e LOCK.ACQUIRE lock:kept ann 3600000\n{HAS_LOCK}"));
    let [back_up] = planned_scripts("Backups");
    hosts[0].run(&back_up);
    crash_the_primary(&mut hosts);
    hosts[0].repeat(&steps.doctor);
    put_primary_first(&mut hosts);
    hosts
}

fn put_primary_first(hosts: &mut [Host]) {
    let primary = hosts.iter_mut().position(|host| host.run("redis-cli ROLE").out.starts_with("master"));
    hosts.swap(0, primary.unwrap());
}

/// A worker finds the primary through the sentinels, and runs a command under a lock.
fn as_worker(command: &str) -> String {
    format!("sentinels={SENTINELS}\n{}", Steps::read().lock.replace("echo locked", command))
}

/// A worker that holds its lock until its input ends.
fn holder(host: &Host) -> Running {
    let holder = host.spawn(&as_worker("sh -c 'echo locked; cat'").replace("--lock", "--ttl 60s --lock"));
    assert_eq!(holder.line(), "locked");
    holder
}

#[track_caller]
fn assert_all_ok(ended: &Ended) {
    assert!(ended.prints("OK").out.lines().all(|reply| reply == "OK") && ended.err.is_empty(), "{ended:?}");
}

/// Logs in as both users, at the server and at the sentinel. The passwords begin with `prefix`.
fn assert_logins(host: &Host, prefix: &str, reply: &str) {
    host.repeat(&format!(
        "unset REDISCLI_AUTH
        for port in 6379 26379; do
          redis-cli -p $port AUTH default {prefix}FIRST-PASSWORD
          redis-cli -p $port AUTH worker {prefix}SECOND-PASSWORD
        done | grep -c ^{reply} # => 4"
    ));
}

fn new_passwords_end_no_lock_and_outlast_a_restart_and_a_failover(kind: ServerKind) {
    let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
    let mut hosts = hosts_in_use(kind, &ports);
    let [prepare, add_new, use_new, remove_old] = planned_scripts("Change the passwords");

    let old_holder = holder(&hosts[0]);
    assert_all_ok(&hosts[0].run(&format!("{prepare}\n{add_new}")));
    assert_all_ok(&hosts[0].run(&format!("{prepare}\n{use_new}")));
    restart_all(&mut hosts[2..]);
    for host in &mut hosts {
        assert_logins(host, "", "OK");
        host.variables = format!("{prepare}\nexport REDISCLI_AUTH=$admin");
    }
    hosts[0].repeat(&steps.doctor);
    old_holder.end().code(0);

    let new_holder = holder(&hosts[0]);
    assert_all_ok(&hosts[0].run(&remove_old));
    hosts.iter().for_each(|host| assert_logins(host, "", "WRONGPASS"));
    new_holder.end().code(0);

    restart_all(&mut hosts);
    hosts[0].repeat(&steps.doctor);
    put_primary_first(&mut hosts);
    crash_the_primary(&mut hosts);
    hosts[0].repeat(&format!("{}\n{}\n{HAS_LOCK}", steps.doctor, steps.lock));
    for host in &hosts {
        assert_logins(host, "", "WRONGPASS");
        assert_logins(host, "NEW-", "OK");
    }
}

fn the_last_replica_goes_on_alone_and_gets_two_hosts_again(kind: ServerKind) {
    go_on_with_one_host(kind, 2);
}

fn the_primary_goes_on_alone_and_gets_two_hosts_again(kind: ServerKind) {
    go_on_with_one_host(kind, 0);
}

fn go_on_with_one_host(kind: ServerKind, survivor: usize) {
    const HAS_LATER_WRITE: &str = "redis-cli GET {report}:text # => alone";
    let (steps, ports) = (Steps::read(), [PortLease::take(), PortLease::take()]);
    let mut hosts = hosts_in_use(kind, &ports);
    let [promote, wait_for_replicas] = recovery_scripts("Only one replica is left");
    hosts.swap(0, survivor);
    hosts[1..].iter_mut().for_each(Host::crash);
    let address = hosts[0].address.clone();

    assert_all_ok(&hosts[0].run(&promote.replace("10.0.0.3", &address)));
    hosts[0].repeat(&as_worker(
        "sh -c 'redis-cli -e FENCE.WRITE lock:{report} $LOCKFENCE_TOKEN {report}:text alone && echo locked'",
    ));
    restart_all(&mut hosts[..1]);
    hosts[0].repeat(&as_worker("echo locked"));

    // The old hosts return by accident, and their two sentinels must not bring the old primary back.
    run_on(&mut hosts[1..], "systemctl start redis-server redis-sentinel");
    for host in &hosts {
        let ask = "redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
        host.repeat(&format!("{ask} # => {}", host.localize(&address)));
    }

    steps.configure(&mut hosts[1..], &address);
    hosts[0].run(SLOW_DOWN);
    run_on(&mut hosts[1..], &steps.start_server);
    hosts[1..].iter().for_each(|host| host.repeat(IS_LINKED));
    assert_all_ok(&hosts[0].run(&wait_for_replicas));
    hosts[0].run("grep -x 'lockfence.replica-wait-ms 15000' /etc/redis/redis.conf");
    steps.finish(&mut hosts);
    crash_the_primary(&mut hosts);
    hosts.iter().for_each(|host| host.repeat(&[HAS_DATA, HAS_LOCK, HAS_LATER_WRITE].join("\n")));
}

fn repairs_outlast_a_restart_and_the_module_is_removed(kind: ServerKind) {
    let ports = [PortLease::take(), PortLease::take()];
    let mut hosts = hosts_in_use(kind, &ports);
    replace_a_high_fence(&hosts[0]);
    change_a_limit_and_a_user(&mut hosts);
    remove_the_module(&mut hosts);
}

fn replace_a_high_fence(primary: &Host) {
    let ([address], [replace]) = (scripts("Before you start"), recovery_scripts("A fence is too high"));
    primary.repeat("redis-cli FENCE.ADVANCE fence:lock:{report} $((2 ** 52)) # => 4503599627370496");
    let advance = "sh -c 'redis-cli -e FENCE.ADVANCE fence:lock:{report} $LOCKFENCE_TOKEN && echo locked'";
    primary.repeat(&[address, replace, as_worker(advance)].join("\n"));
}

fn change_a_limit_and_a_user(hosts: &mut [Host]) {
    let ([_, allow_more], [take_rights]) =
        (scripts("A queue grows"), planned_scripts("Revoke a user's permissions"));
    run_on(hosts, &allow_more);
    run_on(hosts, &take_rights);
    restart_all(hosts);
    hosts[0].repeat(&Steps::read().doctor);
    for host in &mut *hosts {
        host.run("redis-cli CONFIG GET lockfence.max-waiters").prints("25000");
        host.run("redis-cli AUTH worker $worker").prints("WRONGPASS");
        // The removal must meet a user that has commands of the module.
        host.run("redis-cli -e ACL SETUSER worker +lock.acquire +fence.call; redis-cli -e CONFIG REWRITE");
    }
    put_primary_first(hosts);
}

fn remove_the_module(hosts: &mut [Host]) {
    const EDIT: &str =
        r"sed -Ei '/^(loadmodule|lockfence\.)/d; s/ \+(lock|fence)\.\w+//gi' /etc/redis/redis.conf";
    let [delete, turn_the_aof_off] = planned_scripts("Remove the module");
    hosts[0].run(&delete).prints("done");
    run_on(hosts, "systemctl stop redis-sentinel");
    run_on(&mut hosts[1..], "systemctl stop redis-server");
    run_on(hosts, EDIT);
    hosts[0].run("systemctl stop redis-server\nsystemctl start redis-server");
    hosts[0].repeat(HAS_DATA);
    run_on(&mut hosts[1..], "rm -rf /var/lib/redis/{dump.rdb,appendonlydir}\nsystemctl start redis-server");
    hosts[1..].iter().for_each(|host| host.repeat(IS_LINKED));
    run_on(hosts, "systemctl start redis-sentinel");

    for (block, value) in [(turn_the_aof_off, "without"), (turn_the_aof_on(), "with")] {
        run_on(&mut hosts[1..], &block);
        hosts[0].run(&format!("{block}\nredis-cli -e SET later {value}"));
        restart_all(hosts);
        hosts.iter().for_each(|host| host.repeat(&format!("{HAS_DATA}\nredis-cli GET later # => {value}")));
    }
}
