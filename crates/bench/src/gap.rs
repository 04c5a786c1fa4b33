//! Finds the longest gap between acknowledged calls, and quantiles of such gaps.

use std::time::Duration;

/// The longest time between two consecutive acknowledgements. Returns `None` if there are fewer than two.
pub fn longest(mut acknowledged: Vec<Duration>) -> Option<Duration> {
    acknowledged.sort_unstable();
    acknowledged.windows(2).map(|two| two[1] - two[0]).max()
}

/// Computes a quantile by the nearest-rank method. If there are only a few values, p99 is the largest value.
pub fn quantile(values: &[f64], part: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let rank = (part * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_is_found_in_unsorted_input() {
        let ms = |list: &[u64]| list.iter().copied().map(Duration::from_millis).collect::<Vec<_>>();
        let found = longest(ms(&[900, 10, 20, 30, 890]));
        assert_eq!(found, Some(Duration::from_millis(860)));
        assert_eq!(longest(ms(&[5])), None);
    }

    #[test]
    fn quantiles_are_not_interpolated() {
        let gaps = [0.9, 0.5, 0.7, 0.6];
        assert_eq!(quantile(&gaps, 0.5), Some(0.6));
        assert_eq!(quantile(&gaps, 0.99), Some(0.9));
        assert_eq!(quantile(&[], 0.5), None);
    }
}
