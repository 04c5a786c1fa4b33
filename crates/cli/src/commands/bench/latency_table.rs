//! A table of latency quantiles, with a row for each phase.

use std::time::Duration;

use reeve_load_generator::tally::Tally;
use serde::Serialize;

use crate::output::{Page, table};

/// The latency quantiles of one phase.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) part: String,
    pub(super) count: u64,
    pub(super) p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

impl Row {
    pub(super) fn of(part: &str, tally: &Tally) -> Row {
        Row {
            part: part.to_owned(),
            count: tally.count(),
            p50_ms: tally.quantile_ms(0.5),
            p95_ms: tally.quantile_ms(0.95),
            p99_ms: tally.quantile_ms(0.99),
            max_ms: tally.max_ms(),
        }
    }
}

/// Lays out the rows as a table. `what` is the heading of the first column.
pub(super) fn shown(what: &'static str, rows: &[Row]) -> Page {
    let row = |row: &Row| {
        let times = [row.p50_ms, row.p95_ms, row.p99_ms, row.max_ms].map(written);
        let part = label(&row.part).to_owned();
        [vec![part, row.count.to_string()], times.to_vec()].concat()
    };
    table([what, "COUNT", "P50", "P95", "P99", "MAX"], rows.iter().map(row))
}

/// Translates a phase's name in the JSON output (`part`) to a clearer label for the table. The JSON names must not
/// change, because scripts use them to select rows.
fn label(part: &str) -> &str {
    match part {
        "whole" => "total",
        "beside the schema" => "total without the schema",
        "waited for its turn" => "queued",
        "found, asked of a node" => "resolve, uncached",
        "its password, asked of a node" => "fetch the password",
        "in, over TLS" => "connect with TLS",
        "next tenant, statement included" => "switch tenant and run a statement",
        other => other,
    }
}

/// Formats milliseconds, with two decimals below 10 ms.
fn written(ms: f64) -> String {
    match ms < 10.0 {
        true => format!("{ms:.2} ms"),
        false => format!("{ms:.0} ms"),
    }
}

/// Records the duration of a successful call.
pub(super) fn note(tally: &mut Tally, took: Duration) {
    tally.note(Duration::ZERO, took, Ok(()));
}
