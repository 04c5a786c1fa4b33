//! Draws the stored results of a benchmark run as SVG plots. A plot is left out if its data is missing from the
//! results.

mod chart;
mod figures;
mod results;

#[cfg(test)]
mod tests;

use anyhow::Result;

use self::chart::Chart;
pub use self::results::StoredResults;

/// A plot, or the reason why it could not be drawn.
pub struct Plot {
    /// The file name without its extension.
    pub name: &'static str,
    pub title: &'static str,
    pub drawn: Result<String>,
}

/// Returns all plots, in the order in which they are shown.
pub fn all(seen: &StoredResults) -> [Plot; 5] {
    let plot = |name, title, chart: fn(&StoredResults) -> Result<Chart>| Plot {
        name,
        title,
        drawn: chart(seen).and_then(|chart| chart.svg(title)),
    };
    [
        plot("writes", "Write throughput by concurrency", figures::write_throughput),
        plot("write-latency", "Write latency by concurrency", figures::write_latency),
        plot(
            "resolve-ratios",
            "Resolve throughput relative to an empty call and to etcd",
            figures::resolve_ratios,
        ),
        plot(
            "open-loop-latency",
            "Open-loop latency at 70% of maximum throughput",
            figures::open_loop_latency,
        ),
        plot(
            "leader-kills",
            "Time without an acknowledged write when the leader is killed",
            figures::leader_kills,
        ),
    ]
}

/// The Markdown that embeds the drawn plots.
pub fn markdown(plots: &[Plot]) -> String {
    let drawn = plots.iter().filter(|plot| plot.drawn.is_ok());
    drawn.map(|plot| format!("![{}](benchmarks/{}.svg)\n\n", plot.title, plot.name)).collect()
}
