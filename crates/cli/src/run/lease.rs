//! Watches the lease, and remembers its end. After a loss, remaining leases or a quarantine may keep others out until then.

use std::cell::Cell;
use std::time::Duration;

use lockfence_client::Group;
use tokio::time::{Instant, sleep};

/// How often to compare the lease with the clock. Timers stop while the machine is suspended, leases do not.
pub(super) const CHECK: Duration = Duration::from_secs(1);
/// A short lease is read this often in each ttl, so that the remembered end is not much too early.
const CHECKS_PER_TTL: u32 = 10;

pub(super) struct Lease<'h> {
    pub(super) held: &'h Group,
    check_every: Duration,
    ends_at: Cell<Instant>,
}

impl<'h> Lease<'h> {
    pub(super) fn of(held: &'h Group, ttl: Duration) -> Self {
        let ends_at = Cell::new(Instant::now() + held.remaining());
        Self { held, check_every: CHECK.min(ttl / CHECKS_PER_TTL), ends_at }
    }

    /// The time until the lease ends, or would have ended without a loss.
    pub(super) fn left(&self) -> Duration {
        let (now, remaining) = (Instant::now(), self.held.remaining());
        if !remaining.is_zero() {
            self.ends_at.set(now + remaining);
        }
        self.ends_at.get().saturating_duration_since(now)
    }

    /// Waits until the lock is lost, or expires within `margin` because no server renews it.
    pub(super) async fn losing(&self, margin: Duration) {
        let expiring = async {
            while self.held.is_held() && self.left() > margin {
                sleep(self.left().saturating_sub(margin).min(self.check_every)).await;
            }
        };
        tokio::select! {
            _ = self.held.lost() => {}
            () = expiring => {}
        }
    }
}
