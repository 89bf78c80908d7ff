//! How durations are distributed, in the form that Prometheus expects.

/// The upper bounds of the buckets.
const BOUNDS_MS: [u64; 7] = [1, 10, 100, 1_000, 10_000, 60_000, 600_000];

/// Counts durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [u64; BOUNDS_MS.len()],
    count: u64,
    sum_us: u64,
}

impl Histogram {
    /// Counts one duration.
    pub fn record(&mut self, us: u64) {
        let index = BOUNDS_MS.iter().position(|ms| us <= ms * 1000);
        if let Some(bucket) = index.and_then(|index| self.buckets.get_mut(index)) {
            *bucket += 1;
        }
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Each bound in ms, and how many durations were at most that long.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        BOUNDS_MS.into_iter().zip(self.buckets).scan(0, |total, (ms, count)| {
            *total += count;
            Some((ms, *total))
        })
    }

    /// The number of all durations.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// The sum of all durations.
    #[must_use]
    pub const fn sum_ms(&self) -> u64 {
        self.sum_us / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound_and_all_below() {
        let mut histogram = Histogram::default();
        for us in [999, 1_000, 1_001, 600_000_000, 700_000_000] {
            histogram.record(us);
        }
        assert!(histogram.cumulative().map(|(_, count)| count).eq([2, 3, 3, 3, 3, 3, 4]));
        assert_eq!((histogram.count(), histogram.sum_ms()), (5, 1_300_003));
    }
}
