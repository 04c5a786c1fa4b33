//! Builds the chart for each plot from the rows of a benchmark's summary.

use anyhow::{Result, ensure};
use plotters::style::RGBColor;

use super::chart::{BAR_WIDTH, Chart, Mark, Series};
use super::results::{StoredResults, ValueWithRange};
use crate::gap::quantile;
use crate::pairing::median;

/// The plots use blue and orange, because colour-blind readers can tell them apart.
const BLUE: RGBColor = RGBColor(0, 90, 181);
const ORANGE: RGBColor = RGBColor(214, 94, 0);
const GREY: RGBColor = RGBColor(96, 96, 96);
const SIDES: [(&str, RGBColor); 2] = [("Reeve", BLUE), ("etcd", ORANGE)];
const IN_FLIGHT: [&str; 5] = ["1", "16", "64", "256", "1024"];
const MEDIANS: &str = "medians, with the range of the rounds";

pub(super) fn write_throughput(seen: &StoredResults) -> Result<Chart> {
    let keys = IN_FLIGHT.map(|count| format!("write_{count}_vs_etcd"));
    Ok(Chart {
        series: compare(seen, &keys, "", Mark::Bars, BAR_WIDTH)?,
        subtitle: seen.row(&keys[0])?.settings.line(),
        note: MEDIANS,
        x_label: "concurrent calls".into(),
        categories: IN_FLIGHT.map(String::from).into(),
        y_label: "calls per second",
        log_y: false,
    })
}

pub(super) fn write_latency(seen: &StoredResults) -> Result<Chart> {
    let mut series = Vec::new();
    for (quantile, mark) in [("p50", Mark::LineWithDots), ("p99", Mark::LineWithRings)] {
        let keys = IN_FLIGHT.map(|count| format!("write_{count}_{quantile}_ms"));
        series.extend(compare(seen, &keys, &format!(" {quantile}"), mark, 0.12)?);
    }
    Ok(Chart {
        series,
        subtitle: seen.row("write_1_p50_ms")?.settings.line(),
        note: MEDIANS,
        x_label: "concurrent calls".into(),
        categories: IN_FLIGHT.map(String::from).into(),
        y_label: "milliseconds (log scale)",
        log_y: true,
    })
}

pub(super) fn resolve_ratios(seen: &StoredResults) -> Result<Chart> {
    // Each tuple holds a row's key, its category on the x axis, its legend entry and its colour.
    const ROWS: [(&str, &str, &str, RGBColor); 4] = [
        ("resolve_bounded_vs_empty", "bounded / empty", "against an empty call", GREY),
        ("resolve_linearizable_vs_empty", "linearizable / empty", "", GREY),
        ("resolve_bounded_vs_etcd", "bounded / etcd", "against etcd", ORANGE),
        ("resolve_linearizable_vs_etcd", "linearizable / etcd", "", ORANGE),
    ];
    let mut series = vec![plain("", GREY, Mark::Line, [(-0.5, 1.0), (3.5, 1.0)])];
    let mut categories = Vec::new();
    for (x, (key, category, name, colour)) in (0u8..).map(f64::from).zip(ROWS) {
        let ratios = seen.rounds(key)?.ratios();
        ensure!(!ratios.is_empty(), "{key} has no values");
        let median = median(&ratios);
        let step = 0.6 / ratios.len() as f64;
        let positions = (0u32..).map(|round| x - 0.3 + step * (f64::from(round) + 0.5));
        series.push(plain("", colour, Mark::Line, [(x - 0.3, median), (x + 0.3, median)]));
        series.push(plain(name, colour, Mark::Dots, positions.zip(ratios)));
        categories.push(format!("{category}: {median:.2}"));
    }
    Ok(Chart {
        series,
        subtitle: seen.row(ROWS[0].0)?.settings.line(),
        note: "one dot per round, in order; the line is the median; a ratio above 1 means Reeve is faster",
        x_label: "read level / baseline: median ratio; 256 concurrent calls".into(),
        categories,
        y_label: "calls per second: Reeve / baseline (log scale)",
        log_y: true,
    })
}

pub(super) fn open_loop_latency(seen: &StoredResults) -> Result<Chart> {
    let (mut keys, mut categories) = (Vec::new(), Vec::new());
    let mut x_label = String::from("calls per second of Reeve and of etcd");
    for call in ["resolve", "write"] {
        for (quantile, shown) in [("p50", "p50"), ("p99", "p99"), ("p999", "p99.9")] {
            keys.push(format!("open_loop_{call}_70_{quantile}_ms"));
            categories.push(format!("{call} {shown}"));
        }
        if let Some([ours, peer]) = seen.row(&format!("open_loop_{call}_70_p50_ms"))?.settings.rates {
            x_label += &format!("; {call} {ours} and {peer}");
        }
    }
    Ok(Chart {
        series: compare(seen, &keys, "", Mark::LabelledDots, 0.36)?,
        subtitle: seen.row(&keys[0])?.settings.line(),
        note: MEDIANS,
        x_label,
        categories,
        y_label: "milliseconds (log scale)",
        log_y: true,
    })
}

/// The cumulative distribution of the time without an acknowledged write after each kill of the leader.
pub(super) fn leader_kills(seen: &StoredResults) -> Result<Chart> {
    const KEY: &str = "leader_kill_gap_p50_s";
    let trials = seen.rounds(KEY)?;
    let mut series = Vec::new();
    for ((name, colour), gaps) in SIDES.into_iter().zip([&trials.ours, &trials.peer]) {
        ensure!(!gaps.is_empty(), "{KEY} has no values");
        let mut gaps = gaps.clone();
        gaps.sort_unstable_by(f64::total_cmp);
        let [p50, longest] = [0.5, 1.0].map(|part| quantile(&gaps, part).unwrap_or_default());
        let name = format!("{name}: p50 {p50:.2} s, longest {longest:.2} s");
        let step = 100.0 / gaps.len() as f64;
        let dots = gaps.into_iter().zip((1u32..).map(|kills| f64::from(kills) * step));
        let steps = dots.clone().flat_map(|(x, y)| [(x, y - step), (x, y)]);
        series.push(plain("", colour, Mark::Line, steps));
        series.push(plain(&name, colour, Mark::Dots, dots));
    }
    Ok(Chart {
        series,
        subtitle: seen.row(KEY)?.settings.line(),
        note: "one dot per kill",
        x_label: "longest gap between two acknowledged writes, in seconds".into(),
        categories: Vec::new(),
        y_label: "cumulative share of kills, in %",
        log_y: false,
    })
}

/// Returns one series for Reeve and one for etcd. Each key is a category on the x axis. Within a category, the two
/// series are drawn `gap` apart.
fn compare(seen: &StoredResults, keys: &[String], suffix: &str, mark: Mark, gap: f64) -> Result<Vec<Series>> {
    let rows: Vec<_> = keys.iter().map(|key| seen.sides(key)).collect::<Result<_>>()?;
    let series = SIDES.into_iter().enumerate().map(|(side, (name, colour))| {
        let positions = (0u8..).map(|x| f64::from(x) + gap * (side as f64 - 0.5));
        Series {
            name: format!("{name}{suffix}"),
            colour,
            mark,
            points: positions.zip(rows.iter().map(|row| row[side])).collect(),
        }
    });
    Ok(series.collect())
}

/// A series without error bars.
fn plain(name: &str, colour: RGBColor, mark: Mark, points: impl IntoIterator<Item = (f64, f64)>) -> Series {
    let point = |(x, value)| (x, ValueWithRange { value, range: None });
    Series { name: name.to_owned(), colour, mark, points: points.into_iter().map(point).collect() }
}
