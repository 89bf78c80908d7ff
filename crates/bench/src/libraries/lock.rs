//! Acquiring and releasing a free lock, with each library and its peer. `load.rs` describes the workers.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::batch::{DELAY, round_trip};
use super::load::{LOCK_ONLY, Tally, run, set_delay, warm_up};
use super::pairing::{CONCURRENT, Pairing};
use super::team::Worker;
use super::{Arena, FEW_ROUNDS};
use crate::results::{Column, Goal, ROUND_TRIPS, Row};
use crate::rounds::median;

const TIMED: Duration = Duration::from_millis(150);

impl Arena {
    pub(crate) fn lock(&mut self) -> io::Result<Vec<Column>> {
        let mut trips = Column::new(ROUND_TRIPS);
        let mut cpu = Column::new("client CPU");
        let mut serial = Column::new("throughput, one at a time");
        let mut concurrent = Column::new(format!("throughput, {CONCURRENT} at a time"));
        for pairing in &self.pairings() {
            let servers = self.servers_of(pairing);
            let ours = self.round_trips(pairing, pairing.driver, &servers)?;
            let theirs = self.round_trips(pairing, pairing.peer, &servers)?;
            trips.rows.push(Row::new(pairing.title, ROUND_TRIPS, ours, theirs).goal(Goal::AtMost(1.05)));

            let ports: Vec<u16> = servers.iter().map(Server::port).collect();
            let mut workers = self.pair(pairing, &ports, LOCK_ONLY)?;
            let rate = |rounds: &[Vec<Tally>]| {
                Row::of_sides(pairing.title, "/s", rounds, Tally::per_second).goal(Goal::AtLeast(0.8))
            };
            let rounds = self.compare(&mut workers, LOCK_ONLY);
            cpu.rows.push(Row::of_sides(pairing.title, "µs", &rounds, Tally::cpu_us_per_cycle));
            serial.rows.push(rate(&rounds));
            concurrent.rows.push(rate(&self.compare(&mut workers, LOCK_ONLY.times(CONCURRENT))));
        }
        Ok(vec![trips, cpu, serial, concurrent])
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
