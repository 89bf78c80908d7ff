//! Go's requests in the first seconds after `New`, when the library still watches for connections that are older than its
//! hook. A warm-up would hide what that costs. `load.rs` describes the workers.

use std::io;
use std::iter::zip;

use lockfence_testkit::Server;

use super::load::{REQUEST, connected, run};
use super::pairing::{CONCURRENT, GO, ROUND};
use super::{Arena, FEW_ROUNDS};
use crate::limits::{Bounds, confirmed};
use crate::results::{Column, Part, Row};
use crate::rounds::in_turns;

/// Each pair of processes lives for about three seconds.
const PAIRS: usize = 3;
const BOUNDS: Bounds = Bounds::held(0.72);

impl Arena {
    pub(crate) fn startup(&mut self) -> io::Result<Vec<Column>> {
        let mut column = Column::new("one at a time");
        if self.includes(GO.language) {
            column.rows = confirmed(Part::Startup, || Ok(vec![self.first_requests()?]))?;
        }
        Ok(vec![column])
    }

    fn first_requests(&mut self) -> io::Result<Row> {
        let server = Server::start(self.kind);
        let program = self.programs.load_worker(GO.language, None)?;
        let start = |name| connected(&program, name, &[server.port()]);
        let length = self.effort.length(ROUND);
        let mut sides = [Vec::new(), Vec::new()];
        for _ in 0..self.effort.times(PAIRS) {
            let mut workers = [start(GO.driver)?, start(GO.peer)?];
            // This fills the pool, because the cost may grow with the number of connections.
            for worker in &mut workers {
                run(worker, REQUEST.times(CONCURRENT), length);
            }
            let rounds = in_turns(workers.len(), FEW_ROUNDS, |side| run(&mut workers[side], REQUEST, length));
            zip(&mut sides, rounds).for_each(|(side, rounds)| side.extend(rounds));
        }
        Ok(BOUNDS.on(GO.rate(&sides)))
    }
}
