//! Names a server that the module reports as slow. Stopping that server helps only if the others are healthy.

use super::remark::{Problem, Remark, Verdict};
use super::setup::{Server, Setup};

pub(super) const SLOW: &str = "slow";

const STOP_REPLICA: &str = "stop this server, and keep it stopped until its disk or network is repaired. Leave any sentinels running";
const STOP_PRIMARY: &str = "stop this server, unless slow commands (see SLOWLOG GET) or large transactions cause the stalls. \
                            Keep it stopped until its disk or host is repaired. Leave any sentinels running";
const SEVERAL: &str = "do not stop any server, because more than one is affected. Throttle bulk writes, and check the disks \
                       and the primary's network";
const NO_SPARE: &str = "do not stop any server until two others are up and have caught up. Throttle bulk writes, and check \
                        this server's disk and network";
const FIND_CAUSE: &str = "check this server's disk and load, and look for slow commands with SLOWLOG GET";
const PROCEDURE: &str = "See \"A server is slow\" in operations.md";

/// A replica that has recently paused locking.
struct Lagging<'a> {
    address: &'a str,
    pauses: &'a str,
    is_slow: bool,
}

/// A replica's finding comes from its primary, because a slow replica may not have answered.
pub(super) fn remarks<'a>(primary: &Server<'a>, setup: &Setup<'a>) -> Vec<Remark<'a>> {
    let slow = lagging(primary).filter(|replica| replica.is_slow);
    let mut remarks = Vec::from_iter(slow.map(|replica| of_replica(&replica, primary)));
    if is_stalling(primary) && primary.info("role").is_ok_and(|role| role == "master") {
        remarks.push(of_primary(primary, setup));
    }
    remarks
}

/// Replaces the usual advice about a missing replica, which is to wait for it or to start it.
pub(super) fn remedy_or(primary: &Server, replica: &str, usual: &'static str) -> &'static str {
    if lagging(primary).any(|other| other.is_slow && other.address == replica) {
        "follow the remedy of the \"slow\" finding"
    } else {
        usual
    }
}

fn of_replica<'a>(replica: &Lagging<'a>, primary: &Server) -> Remark<'a> {
    let advice = if lagging(primary).count() > 1 || is_stalling(primary) {
        SEVERAL
    } else if primary.replicas_in_state("counted").all(|other| other == replica.address) {
        NO_SPARE
    } else {
        STOP_REPLICA
    };
    let message = format!("this replica has paused locking {} times in quick succession", replica.pauses);
    remark(replica.address, Verdict::Finding, message, advice)
}

fn of_primary<'a>(primary: &Server<'a>, setup: &Setup<'a>) -> Remark<'a> {
    let (verdict, advice) = if primary.replica_wait_ms() == 0 {
        (Verdict::Note, FIND_CAUSE)
    } else if lagging(primary).next().is_some() || setup.replicas_of(primary).any(is_stalling) {
        (Verdict::Finding, SEVERAL)
    } else if primary.replicas_in_state("counted").count() < 2 {
        (Verdict::Finding, NO_SPARE)
    } else {
        (Verdict::Finding, STOP_PRIMARY)
    };
    remark(
        primary.address,
        verdict,
        "this primary repeatedly stalls for more than a second".to_owned(),
        advice,
    )
}

fn remark<'a>(server: &'a str, verdict: Verdict, message: String, advice: &str) -> Remark<'a> {
    let remedy = format!("{advice}. {PROCEDURE}").into();
    Remark { server, check: SLOW, problem: Problem { verdict, message, remedy } }
}

/// Older modules have neither this field nor those of [`lagging`].
fn is_stalling(server: &Server) -> bool {
    server.info("lockfence_stalling").is_ok_and(|flag| flag == "1")
}

fn lagging<'a>(primary: &Server<'a>) -> impl Iterator<Item = Lagging<'a>> {
    primary.numbered("lockfence_lagging_replica").filter_map(|line| {
        let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
        Some(Lagging { address: part("addr=")?, pauses: part("pauses=")?, is_slow: part("slow=")? == "1" })
    })
}
