//! Tests the plots of a complete run and of a partial one.

use serde_json::{Map, Value, json};

use super::*;
use crate::summary::KEYS;

/// Returns the results of a run that has every row except the row named `without`. All rows have the same values.
fn seen(without: &str) -> StoredResults {
    let settings = json!({"commit": "abc", "etcd": "3.4.23", "cores": 2, "nodes": 3, "quick": false, "rounds": 2,
        "seconds": 5, "kills": 20, "rates": [700, 350]});
    let keys = KEYS.iter().filter(|key| **key != without);
    let rows: Map<String, Value> = keys
        .clone()
        .map(|key| ((*key).to_owned(), json!({"ours": 3.5, "peer": 2.0, "settings": settings})))
        .collect();
    let rounds: Map<String, Value> =
        keys.map(|key| ((*key).to_owned(), json!({"ours": [3.0, 4.0], "peer": [2.0, 1.0]}))).collect();
    let text = |map: Map<String, Value>| Value::from(map).to_string();
    StoredResults::parse(&text(rows), Some(&text(rounds))).unwrap()
}

#[test]
fn full_run_gives_every_plot_with_its_title_and_settings() {
    let plots = all(&seen("nothing"));
    for plot in &plots {
        let svg = plot.drawn.as_ref().unwrap();
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"), "{}", plot.name);
        for part in [plot.title, "etcd", "commit abc", "on 2 cores", "fill=\"#FFFFFF\""] {
            assert!(svg.contains(part), "{part} is missing in {}: {svg}", plot.name);
        }
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{}", plot.name);
    }
    let page = markdown(&plots);
    assert_eq!(page.matches("](benchmarks/").count(), plots.len(), "{page}");
    assert!(page.contains("(benchmarks/leader-kills.svg)"), "{page}");
}

#[test]
fn axes_name_their_units_and_scale() {
    let drawn = all(&seen("nothing")).map(|plot| plot.drawn.unwrap());
    let wanted = [
        "calls per second",
        "milliseconds (log scale)",
        "(log scale)",
        "milliseconds (log scale)",
        "longest gap between",
    ];
    for (svg, unit) in drawn.iter().zip(wanted) {
        assert!(svg.contains(unit), "{unit}: {svg}");
    }
    assert!(drawn[2].contains("bounded / etcd: 2.75"), "{}", drawn[2]);
    assert!(drawn[3].contains("resolve 700 and 350"), "{}", drawn[3]);
    assert!(drawn[4].contains("longest 4.00 s"), "{}", drawn[4]);
}

#[test]
fn plot_with_a_missing_row_is_skipped_and_names_the_row() {
    let plots = all(&seen("write_64_p99_ms"));
    let without: Vec<_> = plots.iter().filter(|plot| plot.drawn.is_err()).collect();
    let message = without[0].drawn.as_ref().unwrap_err().to_string();
    assert_eq!((without.len(), without[0].name), (1, "write-latency"));
    assert_eq!(message, "the row write_64_p99_ms is missing");
    assert!(!markdown(&plots).contains("write-latency"));
}

#[test]
fn plots_of_a_partial_summary_report_the_missing_row_or_rounds() {
    let rows = r#"{"write_1_vs_etcd": {"ours": 1, "peer": 1, "settings":
        {"commit": "", "etcd": "", "cores": 1, "nodes": 3, "quick": true}}}"#;
    let plots = all(&StoredResults::parse(rows, None).unwrap());
    let reasons = plots.map(|plot| plot.drawn.unwrap_err().to_string());
    assert!(reasons[0].contains("write_16_vs_etcd"), "{reasons:?}");
    assert!(reasons[4].contains("rounds of leader_kill_gap_p50_s"), "{reasons:?}");
}
