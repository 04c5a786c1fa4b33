//! Turns a time series into SVG paths. The series has one entry per interval, and each interval is one
//! unit wide on the x axis. The y axis points down: y = 100 is the bottom edge, where the value is zero, and y = 0 is
//! the top edge.

use reeve_domain::monitoring::history::{Figure, Metric};

/// The paths of one chart. `peaks` and `means` are interrupted wherever an interval has no value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plot {
    pub width: usize,
    /// An area up to each interval's peak.
    pub peaks: String,
    /// A line at each interval's mean.
    pub means: String,
    /// A full-height area that covers each interval that has no value.
    pub gaps: String,
}

impl Plot {
    /// `top` is the value at the upper edge.
    pub(super) fn of(series: &[Option<Figure>], top: f32) -> Plot {
        let height = |value: f32| 100 - (value / top * 100.0).round().clamp(0.0, 100.0) as u8;
        let mut plot = Plot { width: series.len(), ..Plot::default() };
        let mut left = 0;
        for run in series.chunk_by(|one, next| one.is_some() == next.is_some()) {
            let heights = |of: fn(&Figure) -> f32| -> Vec<u8> {
                run.iter().flatten().map(|figure| height(of(figure))).collect()
            };
            let (means, peaks) = (heights(|figure| figure.mean), heights(|figure| figure.peak));
            match means.first() {
                Some(first) => {
                    plot.means += &format!("M{left} {first}{}", steps(&means));
                    plot.peaks += &format!("M{left} 100{}V100Z", steps(&peaks));
                }
                None => plot.gaps += &format!("M{left} 0h{}V100H{left}Z", run.len()),
            }
            left += run.len();
        }
        plot
    }
}

fn steps(heights: &[u8]) -> String {
    let level = heights.chunk_by(|one, next| one == next);
    let steps: Vec<String> = level.map(|level| format!("V{}h{}", level[0], level.len())).collect();
    steps.concat()
}

/// Returns the value at the chart's upper edge, which is a round number at or above the peak. Each metric has a
/// minimum for this value, so that the tiny fluctuations of an idle tenant are not scaled up to fill the chart.
pub(super) fn top(metric: Metric, peak: f32) -> f32 {
    let peak = peak.max(match metric {
        Metric::QueryTime | Metric::Lag => 0.1,
        Metric::Transactions | Metric::Connections | Metric::LockWaits | Metric::Size => 5.0,
    });
    if metric == Metric::Size {
        return peak.log2().ceil().exp2();
    }
    let unit = 10_f32.powf(peak.log10().floor());
    let mut round = [1.0_f32, 2.0, 5.0].into_iter().map(|factor| factor * unit);
    // Compare with a tolerance, because floating point cannot represent 0.1 exactly.
    round.find(|top| *top * 1.001 >= peak).unwrap_or(10.0 * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_not_drawn_as_zero_or_bridged_by_a_line() {
        let figure = |mean, peak| Some(Figure { mean, peak });
        let series = [None, figure(0.0, 0.0), figure(0.0, 10.0), None, None, figure(5.0, 5.0)];
        assert_eq!(
            Plot::of(&series, 10.0),
            Plot {
                width: 6,
                peaks: "M1 100V100h1V0h1V100ZM5 100V50h1V100Z".to_owned(),
                means: "M1 100V100h2M5 50V50h1".to_owned(),
                gaps: "M0 0h1V100H0ZM3 0h2V100H3Z".to_owned(),
            }
        );
    }

    #[test]
    fn the_upper_edge_is_a_round_value_at_or_above_the_peak() {
        for (metric, peak, expected) in [
            (Metric::QueryTime, 0.0, "10 %"),
            (Metric::QueryTime, 1.3, "200 %"),
            (Metric::Connections, 20.0, "20"),
            (Metric::Connections, 51.0, "100"),
            (Metric::Lag, 0.3, "500 ms"),
            (Metric::Size, 9_000.0, "16.0 KiB"),
        ] {
            assert_eq!(metric.text(top(metric, peak)), expected);
        }
    }
}
