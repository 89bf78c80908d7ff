//! Acquiring and releasing a free lock, with each library and its peer. `load.rs` describes the workers.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::batch::{DELAY, round_trip};
use super::load::{LOCK_ONLY, Tally, run, set_delay, warm_up};
use super::pairing::{CONCURRENT, Pairing};
use super::team::Worker;
use super::{Arena, FEW_ROUNDS};
use crate::limits::confirmed;
use crate::results::{Column, Goal, Part, ROUND_TRIPS, Row};
use crate::rounds::median;

const TIMED: Duration = Duration::from_millis(150);

impl Arena {
    pub(crate) fn lock(&mut self) -> io::Result<Vec<Column>> {
        let mut columns = [
            Column::new(ROUND_TRIPS),
            Column::new("client CPU"),
            Column::new("throughput, one at a time"),
            Column::new(format!("throughput, {CONCURRENT} at a time")),
        ];
        for pairing in &self.pairings() {
            Column::extend_each(&mut columns, confirmed(Part::Lock, || self.lock_rows(pairing))?);
        }
        Ok(columns.into())
    }

    fn lock_rows(&mut self, pairing: &Pairing) -> io::Result<Vec<Row>> {
        let servers = self.servers_of(pairing);
        let ours = self.round_trips(pairing, pairing.driver, &servers)?;
        let theirs = self.round_trips(pairing, pairing.peer, &servers)?;

        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let mut workers = self.pair(pairing, &ports, LOCK_ONLY)?;
        let serial = self.compare(workers.each_mut(), LOCK_ONLY);
        let concurrent = self.compare(workers.each_mut(), LOCK_ONLY.times(CONCURRENT));
        Ok(vec![
            Row::new(pairing.title, ROUND_TRIPS, ours, theirs).goal(Goal::AtMost(1.05)),
            Row::of_sides(pairing.title, "µs", &serial, Tally::cpu_us_per_cycle),
            pairing.lock[0].on(pairing.rate(&serial)),
            pairing.lock[1].on(pairing.rate(&concurrent)),
        ])
    }

    /// The time of one acquire and release over a slow network, in round trips. A count of requests would include those that
    /// the caller does not wait for.
    fn round_trips(&mut self, pairing: &Pairing, name: &str, servers: &[Server]) -> io::Result<f64> {
        let proxies: Vec<Proxy> = servers.iter().map(Proxy::to).collect();
        let ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
        let mut worker = Worker::start(&self.programs.load_worker(pairing.language, None)?, name, &ports)?;
        // The first round connects, which can take all of its time.
        for _ in 0..2 {
            run(&mut worker, LOCK_ONLY, self.effort.length(warm_up(pairing.language) / 4));
        }
        for proxy in &proxies {
            set_delay(proxy, DELAY);
        }
        let rate = median((0..FEW_ROUNDS).map(|_| run(&mut worker, LOCK_ONLY, TIMED).per_second()));
        Ok(1.0 / rate / round_trip(&proxies[0]))
    }
}
