//! The whole request cycle without contention: lock, read, write and release. Our libraries read and write through the
//! fence, whereas their peers use plain `GET` and `SET`. `load.rs` describes the workers.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::Arena;
use super::load::{REQUEST, Tally, delaying_proxy};
use super::pairing::{CONCURRENT, Pairing};
use crate::results::{Column, Goal, Row};

/// In each direction, as between availability zones.
const DELAY: Duration = Duration::from_micros(500);

impl Arena {
    pub(crate) fn cycle(&mut self) -> io::Result<Vec<Column>> {
        let mut serial = Column::new("one at a time");
        let mut concurrent = Column::new(format!("{CONCURRENT} at a time"));
        let mut delayed = Column::new(format!("one at a time, {} ms delay", (2 * DELAY).as_millis()));
        for pairing in &self.pairings() {
            let servers = self.servers_of(pairing);
            let ports: Vec<u16> = servers.iter().map(Server::port).collect();
            let mut workers = self.pair(pairing, &ports, REQUEST)?;
            serial.rows.push(row(pairing, &self.compare(&mut workers, REQUEST)));
            concurrent.rows.push(row(pairing, &self.compare(&mut workers, REQUEST.times(CONCURRENT))));

            // Concurrent requests would mostly measure the proxy, which runs four threads per connection.
            let proxies: Vec<Proxy> = servers.iter().map(|server| delaying_proxy(server, DELAY)).collect();
            let ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
            let mut workers = self.pair(pairing, &ports, REQUEST)?;
            delayed.rows.push(row(pairing, &self.compare(&mut workers, REQUEST)));
        }
        Ok(vec![serial, concurrent, delayed])
    }
}

fn row(pairing: &Pairing, rounds: &[Vec<Tally>]) -> Row {
    // Advancing the fence on a separate data server takes a fifth round trip.
    let least_ratio = if pairing.servers > 1 { 0.7 } else { 0.8 };
    Row::of_sides(pairing.title, "/s", rounds, Tally::per_second).goal(Goal::AtLeast(least_ratio))
}
