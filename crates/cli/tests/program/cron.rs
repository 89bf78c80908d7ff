//! The cron line of the manual runs a job once on all machines.

use std::process::Command;

use lockfence_testkit::{Server, cmd, wait_until};

use crate::common::*;

const PAGE: &str = include_str!("../../../../docs/program.md");

/// With a shorter wait. `clients/conformance/test_examples.py` waits for the whole minute.
fn cron_line(text: &str, servers: &[Server], lock: &str, job: &str) -> Command {
    let line = text.lines().find(|line| line.contains("lockfence run") && line.contains("-E 0")).unwrap();
    let line = line.replace("./nightly.sh", "sh -c").replace("nightly", lock).replace(" 1m ", " 1s ");
    let mut command = lockfence(servers);
    command.args(line.split_whitespace().skip(1)).arg(job);
    command
}

#[test]
fn machines_that_start_together_or_later_run_the_job_once() {
    let (servers, help) = (three(), end(at("").args(["run", "--help"])).out);
    for (round, text) in [PAGE, &help].into_iter().enumerate() {
        for servers in [&servers[..1], &servers] {
            let mut line = cron_line(text, servers, &format!("job{round}:{}", servers.len()), "echo ran");
            let mut runs = [(); 6].map(|()| start(&mut line)).map(Running::end).to_vec();
            runs.push(end(&mut line));
            let printed: String = runs.iter().map(|run| run.code(0).out.clone() + &run.err).collect();
            assert_eq!(printed, "ran\n");
        }
    }
}

#[test]
fn a_job_that_fails_or_whose_host_crashes_is_not_repeated() {
    let servers = [server()];
    for (lock, job) in [("fails", "exit 3"), ("crashes", "kill -KILL $PPID")] {
        assert!(!cron_line(PAGE, &servers, lock, job).status().unwrap().success());
        assert!(info(&servers[0], &format!("lock:{lock}")).field("ttl-ms").int() > 120_000, "{lock}");
    }
}

#[test]
fn the_lease_stays_for_the_rest_of_the_time_with_any_ttl() {
    let (long, short) = (server(), server());
    end(&mut run_sh([&long], "--hold-at-least 1h", "exit 3")).code(3);
    assert!((3_000_000..3_700_000).contains(&info(&long, "lock").field("ttl-ms").int()));
    end(&mut run_sh([&short], "--ttl 1h --hold-at-least 10ms", "sleep 0.1")).code(0);
    assert!(is_free(&short));
    end(&mut run_sh([&short], "--ttl 1h --hold-at-least 300ms", "true")).code(0);
    wait_until("the lock to be free", LONG, || is_free(&short), |free| *free);
}

#[test]
fn a_job_that_cannot_start_is_left_to_the_next_machine() {
    let server = server();
    for (job, code) in [("no-such-command", 127), (server.dir().to_str().unwrap(), 126)] {
        end(lockfence([&server]).args(["run", "-l", "lock", "--hold-at-least", "1h", job])).code(code);
        assert!(is_free(&server), "{job}");
    }
    end(&mut run_sh([&server], "--hold-at-least 1h", "exit 127")).code(127);
    assert!(!is_free(&server));
}

#[test]
#[ignore = "long: make test-all"]
fn a_time_that_the_server_does_not_allow_is_reported() {
    let server = server();
    cmd!(server.connect(), "CONFIG", "SET", "lockfence.max-ttl-ms", 60_000).ok();
    end(&mut run_sh([&server], "-q --hold-at-least 1h", "true")).code(0).says("lockfence.max-ttl-ms");
}
