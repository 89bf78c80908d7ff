//! The cron line of the manual runs a job once on all machines.

use std::process::Command;

use lockfence_testkit::{Server, cmd, wait_until};

use crate::common::*;

const PAGE: &str = include_str!("../../../../docs/program.md");

/// With a shorter wait. `clients/conformance/test_examples.py` waits for the whole minute.
fn cron_line(text: &str, servers: &[Server], lock: &str, job: &str) -> Command {
    let line = text.lines().find(|line| line.contains("lockfence run") && line.contains("-E 0")).unwrap();
    let line = line.split_once(" ./").expect(line).0.replace("nightly", lock).replace(" 1m ", " 1s ");
    let mut command = lockfence(servers);
    command.args(line.split_whitespace().skip(1)).args(["sh", "-c", job]);
    command
}

/// The page's cron line, in which the inline code that begins with `advice` replaces `part`.
fn variant(part: &str, advice: &str) -> String {
    let line = PAGE.lines().find(|line| line.ends_with("-E 0 -- ./nightly.sh")).unwrap();
    let advice = PAGE.split('`').find(|code| code.starts_with(advice)).expect(advice);
    assert!(line.contains(part), "{line}");
    line.replace(part, advice)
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
    let kill_lockfence = "kill -KILL $(cut -d' ' -f4 /proc/$PPID/stat)";
    for (lock, job) in [("fails", "exit 3"), ("crashes", kill_lockfence)] {
        assert!(!cron_line(PAGE, &servers, lock, job).status().unwrap().success());
        assert!(info(&servers[0], &format!("lock:{lock}")).field("ttl-ms").int() > 120_000, "{lock}");
    }
}

#[test]
fn a_quorum_that_limits_the_ttl_runs_the_job_once_with_the_shorter_times() {
    let servers = three();
    for server in &servers {
        cmd!(server.connect(), "CONFIG", "SET", "lockfence.max-ttl-ms", 60_000).ok();
    }
    end(&mut cron_line(PAGE, &servers, "job", "echo ran")).code(125).says("ERR ttl-ms must be");

    let line = variant("--wait 1m --ttl 6m --hold-at-least 5m", "--wait 20s");
    let first = end(&mut cron_line(&line, &servers, "job", "echo ran"));
    let second = end(&mut cron_line(&line.replace(" 20s ", " 1s "), &servers, "job", "echo ran"));
    let printed = [first, second].map(|run| run.code(0).out.clone() + &run.err);
    assert_eq!(printed, ["ran\n", ""]);
}

#[test]
fn a_job_that_hangs_is_stopped_and_reported() {
    let page = PAGE.replace("--max-hold 1h", "--max-hold 2s");
    end(&mut cron_line(&page, &[server()], "job", "exec sleep 100")).code(118).says("--max-hold");
}

#[test]
fn only_a_host_whose_job_succeeds_pings_the_monitor() {
    let line = variant("-- ./nightly.sh", "-- sh -c").replace(" 1m ", " 1s ");
    let line = line.replacen("lockfence", "\"$0\"", 1);
    for (job, code, pings) in [("true", 0, "ping\n"), ("exit 3", 3, "")] {
        let server = server();
        let create = format!("echo {job} >nightly.sh; echo echo ping >ping-monitor.sh; chmod +x *.sh");
        end(Command::new("sh").args(["-c", &create]).current_dir(server.dir())).code(0);
        let mut host = with_usual_signals("sh");
        host.args(["-c", &line, PROGRAM]).env("LOCKFENCE_NODES", server.url()).current_dir(server.dir());
        assert_eq!(end(&mut host).code(code).out, pings);
        assert_eq!(end(&mut host).code(0).out, "", "the second host skips the job");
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
fn a_finished_job_does_not_look_like_a_crashed_one() {
    let servers = three();
    for servers in [&servers[..1], &servers] {
        let lock = format!("job{}", servers.len());
        let line =
            format!("run -l {lock}:a -l {lock}:b --name cron1 --hold-at-least 1h -- {PROGRAM} ls {lock}:*");
        assert!(
            !end(lockfence(servers).args(line.split(' '))).code(0).prints("cron1").out.contains("finished")
        );
        let listed = end(lockfence(servers).args(["ls", "--json", &format!("{lock}:*")])).json();
        for lock in [0, 1].map(|at| &listed["locks"][at]) {
            assert!(lock["state"] == "held" && lock["holder"] == "finished:cron1", "{lock}");
            assert!((3_000_000..3_700_000).contains(&lock["ttl_ms"].as_u64().unwrap()), "{lock}");
        }
    }
}

#[test]
fn the_longest_name_is_shortened_to_make_room_for_the_mark() {
    const LONGEST_NAME: usize = 479;
    let (server, name) = (server(), "n".repeat(LONGEST_NAME));
    assert_eq!(
        end(&mut run_sh([&server], &format!("--name {name} --hold-at-least 1h"), "true")).code(0).err,
        ""
    );
    let lock = info(&server, "lock");
    let marked = format!("finished:{}/", &name["finished:".len()..]);
    assert!(lock.field("owner").text().starts_with(&marked) && lock.field("ttl-ms").int() > 3_000_000);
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
fn a_time_that_the_server_does_not_allow_is_reported() {
    let server = server();
    cmd!(server.connect(), "CONFIG", "SET", "lockfence.max-ttl-ms", 60_000).ok();
    let ended = end(&mut run_sh([&server], "-q -E 0 --hold-at-least 1h", "echo ran"));
    ended.code(125).says("minimum hold time: ERR ttl-ms must be");
    assert_eq!(ended.out, "");
}
