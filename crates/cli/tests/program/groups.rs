//! `lockfence run` with several locks.

use lockfence_testkit::{Server, cmd};

use crate::common::*;

fn is_held(server: &Server, lock: &str) -> bool {
    let reply = info(server, lock);
    !reply.is_nil() && reply.field("state").text() == "held"
}

#[test]
fn the_command_gets_each_name_and_token_in_the_order_of_the_options() {
    let server = server();
    let script = "echo $LOCKFENCE_LOCK $LOCKFENCE_TOKEN; echo $LOCKFENCE_LOCK_1 $LOCKFENCE_TOKEN_1
        echo $LOCKFENCE_LOCK_2 $LOCKFENCE_TOKEN_2; echo $LOCKFENCE_LOCK_3 $LOCKFENCE_TOKEN_3; read x; exit 7";
    let run = start(&mut run_sh([&server], "--lock a -l lock", script));
    for lock in ["lock", "lock", "a", "lock"] {
        assert_eq!(run.line(), format!("{lock} {}", info(&server, lock).field("token").text()));
        assert!(is_held(&server, lock));
    }
    run.end().code(7);
    assert!(!is_held(&server, "a") && is_free(&server));
}

#[test]
fn a_nested_command_gets_only_the_locks_of_its_own_run() {
    let script = format!("{PROGRAM} run -l inner env | grep ^LOCKFENCE_LOCK | sort");
    let ended =
        end(run_sh([&server()], "-l a", &script).env("LOCKFENCE_LOCK_DIR", "kept").env("LC_ALL", "C"));
    assert_eq!(ended.code(0).out, "LOCKFENCE_LOCK=inner\nLOCKFENCE_LOCK_1=inner\nLOCKFENCE_LOCK_DIR=kept\n");
}

#[test]
fn a_run_takes_all_locks_or_none() {
    let server = server();
    take(&server, "build7/secret");
    for wait in ["--no-wait", "--wait 200ms"] {
        let ended = end(&mut run_sh([&server], &format!("-l a --hold-at-least 1h {wait}"), "echo ran"));
        assert_eq!(ended.code(117).says("lock group \"lock\", \"a\" is held by build7").out, "");
        assert!(!is_held(&server, "a"), "{wait}");
    }
    let run = start(&mut run_sh([&server], "-l a", "echo ran"));
    wait_waiters(&server, 1);
    cmd!(server.connect(), "LOCK.RELEASE", "lock", "build7/secret").no_err();
    run.end().code(0).prints("ran");
}

#[test]
fn runs_that_name_their_locks_in_opposite_orders_take_turns() {
    let (servers, folder) = (three(), tempfile::tempdir().unwrap());
    for servers in [&servers[..1], &servers] {
        let runs = ["-l a -l b", "-l b -l a"].repeat(2).into_iter().map(|locks| {
            let mut command = lockfence(servers);
            command.arg("run").args(locks.split(' ')).args([
                "sh",
                "-c",
                "mkdir in && sleep 0.05 && rmdir in",
            ]);
            start(command.current_dir(&folder))
        });
        for run in Vec::from_iter(runs) {
            run.end().code(0);
        }
    }
}

#[test]
fn the_loss_of_one_lock_stops_the_command_before_the_others_are_released() {
    let server = server();
    let run = start(&mut run_sh([&server], "-l a --ttl 10m --grace 1m", &slow_worker(&server)));
    run.line();
    cmd!(server.connect(), "LOCK.BREAK", "a").no_err();
    run.end().code(118).prints("stopped while held").says("was lost");
    assert!(is_free(&server));
}

#[test]
fn a_command_that_cannot_start_frees_all_locks() {
    let server = server();
    end(lockfence([&server]).args("run -l lock -l a --hold-at-least 1h ./missing".split(' '))).code(127);
    assert!(!is_held(&server, "a") && is_free(&server));
}
