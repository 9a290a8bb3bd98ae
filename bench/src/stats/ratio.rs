//! The ratio between two servers' results, as the median over pairs of measurements with a 95% confidence
//! interval.
//!
//! The two measurements of a pair are taken back to back, so a change in the machine's speed affects both.

use std::fmt;

use serde::Serialize;

/// The median of the pairs' ratios, and where it lies with 95 % confidence, whatever their distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Ratio {
    /// Not a number if there are no pairs.
    pub median: f64,
    /// The interval's least and greatest value. With fewer than six pairs these are those of all ratios, and
    /// less sure than that.
    pub interval: (f64, f64),
}

impl Ratio {
    /// Of one ratio for each pair.
    pub fn of(ratios: impl IntoIterator<Item = f64>) -> Self {
        let sorted = sorted(ratios);
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a few hundred pairs"
        )]
        // The ranks are those of the binomial distribution, by its normal approximation.
        let rank = (sorted.len() as f64 / 2.0 - 0.98 * (sorted.len() as f64).sqrt()).max(1.0) as usize;
        let at = |place: usize| sorted.get(place).copied().unwrap_or(f64::NAN);
        Self { median: middle(&sorted), interval: (at(rank - 1), at(sorted.len().saturating_sub(rank))) }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (least, most) = self.interval;
        write!(f, "{:.2}x ({least:.2} to {most:.2})", self.median)
    }
}

/// The median of these values. Not a number if there are none.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    middle(&sorted(values))
}

/// The median of values that are in order: the middle one, or between the two.
pub fn middle(sorted: &[f64]) -> f64 {
    let at = |place: usize| sorted.get(place).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(sorted.len().saturating_sub(1) / 2), at(sorted.len() / 2))
}

fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_a_hundred_lies_between_the_40th_and_the_61st() {
        let ratio = Ratio::of((1..=100).rev().map(f64::from));
        assert_eq!((ratio.median, ratio.interval), (50.5, (40.0, 61.0)));
        assert_eq!(Ratio::of([7.0]).interval, (7.0, 7.0));
        assert_eq!(Ratio::of([0.5, 2.0, 1.0]).to_string(), "1.00x (0.50 to 2.00)");
    }
}
