//! How often a measurement is repeated, in which order, and which of its rounds counts.

use std::time::Duration;

pub(crate) const DEFAULT_ROUNDS: u16 = 36;

/// The option `--rounds`, which scales all measurements.
#[derive(Clone, Copy)]
pub(crate) struct Effort(pub(crate) u16);

impl Effort {
    pub(crate) fn rounds(self) -> usize {
        self.0.into()
    }

    /// How often to do what a default run does `usual` times.
    pub(crate) fn times(self, usual: usize) -> usize {
        (usual * self.rounds()).div_ceil(DEFAULT_ROUNDS.into())
    }

    /// The length of a round. It limits the longest wait, so only a trial run changes it.
    pub(crate) fn length(self, usual: Duration) -> Duration {
        const TRIAL: Duration = Duration::from_millis(100);
        if self.rounds() == 1 { TRIAL } else { usual }
    }

    /// Runs each side for `usual` in all, in turns. Node workers that idle through another side's whole warm-up are a
    /// quarter slower for several seconds afterwards.
    pub(crate) fn warm_up<T>(self, sides: &mut [T], usual: Duration, mut run: impl FnMut(&mut T, Duration)) {
        const TURNS: u32 = 6;
        let turn = self.length(usual / TURNS);
        in_turns(sides.len(), self.times(TURNS as usize), |side| run(&mut sides[side], turn));
    }
}

/// Runs each of `sides` once in each round, and returns the results of each side. The sides take turns at being first.
pub(crate) fn in_turns<T>(sides: usize, rounds: usize, mut run: impl FnMut(usize) -> T) -> Vec<Vec<T>> {
    let mut results: Vec<Vec<T>> = (0..sides).map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for side in (0..sides).cycle().skip(round).take(sides) {
            results[side].push(run(side));
        }
    }
    results
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { (values[middle - 1] + values[middle]) / 2.0 }
}

/// Of figures that were measured side by side, the pair with the median ratio. A shared machine changes its speed between
/// rounds, so the medians of two sides may come from a fast and a slow time.
pub(crate) fn median_pair(pairs: impl IntoIterator<Item = (f64, f64)>) -> (f64, f64) {
    let mut pairs: Vec<(f64, f64)> = pairs.into_iter().collect();
    let ratio = |(ours, theirs): &(f64, f64)| ours / theirs;
    pairs.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
    pairs[pairs.len() / 2]
}

/// The lower and the upper quartile of the ratios of such figures.
pub(crate) fn quartiles(pairs: impl IntoIterator<Item = (f64, f64)>) -> (f64, f64) {
    let mut ratios: Vec<f64> = pairs.into_iter().map(|(ours, theirs)| ours / theirs).collect();
    ratios.sort_by(f64::total_cmp);
    let outer = ratios.len() / 4;
    (ratios[outer], ratios[ratios.len() - 1 - outer])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{DEFAULT_ROUNDS, Effort, in_turns, median, median_pair, quartiles};

    #[test]
    fn a_machine_that_slows_down_does_not_change_the_ratio() {
        let (ours, theirs) = median_pair([(18.0, 20.0), (18.0, 10.0), (9.0, 10.0)]);
        assert_eq!(ours / theirs, 0.9);
    }

    #[test]
    fn the_quartiles_leave_out_a_quarter_at_each_end() {
        assert_eq!(quartiles([90.0, 2.0, 3.0, 1.0, 4.0].map(|ours| (ours, 2.0))), (1.0, 2.0));
        assert_eq!(quartiles([(1.0, 2.0)]), (0.5, 0.5));
    }

    #[test]
    fn each_side_is_first_in_turn() {
        let mut clock = 0..;
        assert_eq!(in_turns(3, 3, |_| clock.next().unwrap()), [[0, 5, 7], [1, 3, 8], [2, 4, 6]]);
    }

    #[test]
    fn no_side_idles_through_the_warm_up_of_another() {
        let mut sides = [Duration::ZERO; 2];
        let mut totals = Vec::new();
        Effort(DEFAULT_ROUNDS).warm_up(&mut sides, Duration::from_secs(6), |total, turn| {
            *total += turn;
            totals.push(total.as_secs());
        });
        assert_eq!(totals, [1, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6, 6]);
    }

    #[test]
    fn the_median_ignores_outliers() {
        assert_eq!(median([900.0, 1.0, 2.0]), 2.0);
        assert_eq!(median([900.0, 1.0, 4.0, 2.0]), 3.0);
    }
}
