//! The whole request cycle without contention: lock, read, write and release. Our libraries read and write through the
//! fence, whereas their peers use plain `GET` and `SET`. `load.rs` describes the workers.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::Arena;
use super::load::{FarReplicas, REQUEST, delaying_proxy};
use super::pairing::{CONCURRENT, Pairing};
use crate::limits::confirmed;
use crate::results::{Column, Goal, Part, Row};
use crate::server::replicated::await_counted_replicas;

/// In each direction, as between availability zones.
const DELAY: Duration = Duration::from_micros(500);

impl Arena {
    pub(crate) fn cycle(&mut self) -> io::Result<Vec<Column>> {
        let mut columns = [
            Column::new("one at a time"),
            Column::new(format!("{CONCURRENT} at a time")),
            Column::new(format!("one at a time, {} ms delay", (2 * DELAY).as_millis())),
        ];
        let mut with_sentinels = [
            Column::new("Sentinel, one at a time"),
            Column::new(format!("Sentinel, {CONCURRENT} at a time")),
        ];
        for pairing in &self.pairings() {
            Column::extend_each(&mut columns, confirmed(Part::Cycle, || self.cycle_rows(pairing))?);
            if pairing.servers == 1 {
                Column::extend_each(&mut with_sentinels, self.rows_under_sentinel(pairing)?);
            }
        }
        Ok(columns.into_iter().chain(with_sentinels).collect())
    }

    /// Our grants and fenced commands wait for the replicas, whereas the peers' do not.
    fn rows_under_sentinel(&mut self, pairing: &Pairing) -> io::Result<Vec<Row>> {
        let servers = FarReplicas::start(self.kind, false);
        // A JIT compiler would see too few requests if they waited already.
        let mut workers = self.pair(pairing, &[servers.primary.port()], REQUEST)?;
        let _sentinels = servers.start_sentinels();
        await_counted_replicas(&servers.primary);
        let rate = |load| pairing.rate(&self.compare(workers.each_mut(), load));
        Ok([REQUEST, REQUEST.times(CONCURRENT)].map(rate).into())
    }

    fn cycle_rows(&mut self, pairing: &Pairing) -> io::Result<Vec<Row>> {
        let servers = self.servers_of(pairing);
        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let mut workers = self.pair(pairing, &ports, REQUEST)?;
        let serial = self.compare(workers.each_mut(), REQUEST);
        let concurrent = self.compare(workers.each_mut(), REQUEST.times(CONCURRENT));

        // Concurrent requests would mostly measure the proxy, which runs four threads per connection.
        let proxies: Vec<Proxy> = servers.iter().map(|server| delaying_proxy(server, DELAY)).collect();
        let ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
        let mut workers = self.pair(pairing, &ports, REQUEST)?;
        let delayed = self.compare(workers.each_mut(), REQUEST);
        // Advancing the fence on a separate data server takes a fifth round trip.
        let least_ratio = if pairing.servers > 1 { 0.7 } else { 0.8 };
        Ok(vec![
            pairing.request[0].on(pairing.rate(&serial)),
            pairing.request[1].on(pairing.rate(&concurrent)),
            pairing.rate(&delayed).goal(Goal::AtLeast(least_ratio)),
        ])
    }
}
