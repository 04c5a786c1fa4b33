//! Compares Reeve with a peer, which is a baseline such as etcd. Only values from the same round are compared, because
//! the machine's speed varies over time.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// Series of values by name, with one value for each round.
#[derive(Debug, Default)]
pub struct Samples {
    series: BTreeMap<String, Vec<f64>>,
}

impl Samples {
    /// Adds this round's value.
    pub fn push(&mut self, series: &str, value: f64) {
        self.series.entry(series.to_owned()).or_default().push(value);
    }

    /// The values of one series.
    pub fn of(&self, series: &str) -> &[f64] {
        self.series.get(series).map_or(&[], Vec::as_slice)
    }

    /// Compares two series round by round.
    pub fn pair(&self, ours: &str, peer: &str) -> Result<Comparison> {
        Comparison::of(self.of(ours), self.of(peer))
    }
}

/// A comparison of Reeve with its peer.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    /// The median of Reeve's values over all rounds. `peer` is the median of the peer's values.
    pub ours: f64,
    pub peer: f64,
    /// The median of the per-round ratios. It can differ from `ours / peer`.
    pub ratio: f64,
    /// The lowest and the highest ratio of any round.
    pub range: [f64; 2],
    /// The values that the comparison was computed from.
    pub rounds: Rounds,
}

/// Reeve's and the peer's values, in round order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rounds {
    pub ours: Vec<f64>,
    pub peer: Vec<f64>,
}

impl Rounds {
    /// Reeve's value divided by the peer's, for each round.
    pub fn ratios(&self) -> Vec<f64> {
        let sides = self.ours.iter().zip(&self.peer);
        sides.map(|(ours, peer)| ours / peer).collect()
    }
}

impl Comparison {
    /// Compares each value in `ours` with the value at the same index in `peer`.
    pub fn of(ours: &[f64], peer: &[f64]) -> Result<Comparison> {
        ensure!(
            !ours.is_empty() && ours.len() == peer.len(),
            "Reeve has {} rounds, but the peer has {}",
            ours.len(),
            peer.len()
        );
        ensure!(peer.iter().all(|value| *value > 0.0), "no ratio can be computed: the peer has {peer:?}");
        let rounds = Rounds { ours: ours.to_vec(), peer: peer.to_vec() };
        let ratios = rounds.ratios();
        let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
        let greatest = ratios.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        Ok(Comparison {
            ours: median(ours),
            peer: median(peer),
            ratio: median(&ratios),
            range: [least, greatest],
            rounds,
        })
    }
}

/// Returns the larger of `value` and `floor`. `floor` is the measurement's resolution. A ratio computed from smaller
/// values would be meaningless.
pub fn no_finer_than(floor: f64, value: f64) -> f64 {
    value.max(floor)
}

/// The median; 0 for an empty slice.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        even if even % 2 == 0 => (sorted[middle - 1] + sorted[middle]) / 2.0,
        _ => sorted[middle],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_the_median_of_the_per_round_ratios() {
        let mut samples = Samples::default();
        // The machine becomes ten times slower halfway, which does not affect the ratios.
        for (ours, peer) in [(300.0, 100.0), (220.0, 100.0), (26.0, 10.0), (20.0, 10.0)] {
            samples.push("ours", ours);
            samples.push("peer", peer);
        }
        let pairing = samples.pair("ours", "peer").unwrap();
        assert!((pairing.ratio - 2.4).abs() < 1e-9, "{pairing:?}");
        assert_eq!(pairing.range, [2.0, 3.0]);
        assert_eq!((pairing.ours, pairing.peer), (123.0, 55.0));
        let ratios = pairing.rounds.ratios();
        assert_eq!(ratios[..2], [3.0, 2.2], "each round's ratio is kept");
    }

    #[test]
    fn values_below_the_resolution_have_a_ratio_of_one() {
        let floored = |values: [f64; 2]| values.map(|value| no_finer_than(1.0, value));
        let pairing = Comparison::of(&floored([0.4, 9.0]), &floored([0.0, 3.0])).unwrap();
        assert_eq!(pairing.range, [1.0, 3.0]);
    }

    #[test]
    fn comparison_fails_for_unequal_lengths_no_values_or_a_peer_value_of_zero() {
        assert!(Comparison::of(&[1.0, 2.0], &[1.0]).is_err());
        assert!(Comparison::of(&[], &[]).is_err());
        let nothing = Comparison::of(&[1.0], &[0.0]).unwrap_err();
        assert!(nothing.to_string().contains("no ratio"), "{nothing}");
    }

    #[test]
    fn median_handles_odd_even_and_empty_input() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&[]), 0.0);
    }
}
