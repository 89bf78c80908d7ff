//! The latency of a write that a failover cannot lose: with `lockfence.replica-wait-ms`, with `WAIT`, and in etcd.

use std::io;
use std::iter::zip;
use std::time::Duration;

use lockfence_testkit::ServerKind;

use super::Arena;
use super::etcd::Etcd;
use super::lineup::{DURABLE, ETCD, Lineup, QUORUM, Setting};
use super::team::{Team, Workload};
use crate::results::{Column, Goal, Row};
use crate::rounds::{in_turns, median_pair};
use crate::server::replicated::{Confirmation, Replicated};
use crate::server::title;

const ROUND: Workload = Workload { workers: 1, hold_ms: 0, length: Duration::from_millis(100) };
/// Under this name, etcd's worker keeps its lock, and counts writes in place of grants.
const ETCD_WRITER: &str = "etcd-txn";

impl Arena {
    pub(crate) fn confirmed(&mut self, kinds: &[ServerKind]) -> io::Result<Vec<Column>> {
        let column = |&kind| {
            let rows = [self.writes(kind, &QUORUM)?, self.writes(kind, &DURABLE)?].concat();
            Ok(Column { title: title(kind), rows })
        };
        kinds.iter().map(column).collect()
    }

    fn writes(&mut self, kind: ServerKind, lineup: &Lineup) -> io::Result<[Row; 3]> {
        let mut ours = [Confirmation::Setting, Confirmation::Wait, Confirmation::PipelinedWait]
            .map(|confirmation| Replicated::start(kind, lineup.fsync, confirmation));
        let etcd = Etcd::start(&self.programs.etcd()?, lineup)?;
        let mut writer = Team::start(&self.programs.worker(&ETCD)?, ETCD_WRITER, &etcd.ports(), 1)?;

        let times = in_turns(ours.len() + 1, self.effort.rounds(), |side| match ours.get_mut(side) {
            Some(replicated) => replicated.latency_us(ROUND.length),
            None => 1e6 / writer.round(ROUND, Setting::Default, &[]).per_second,
        });
        let row = |side: usize, other: &str| {
            let (confirmed, theirs) = median_pair(zip(times[0].clone(), times[side].clone()));
            let disk = if lineup.fsync { "with fsync" } else { "without fsync" };
            Row::new(format!("{disk}, compared with {other}"), "µs", confirmed, theirs)
        };
        Ok([
            row(1, "a write and then `WAIT 2`").goal(Goal::AtMost(1.2)),
            row(2, "both in one pipeline"),
            row(3, "etcd's `Txn`"),
        ])
    }
}
