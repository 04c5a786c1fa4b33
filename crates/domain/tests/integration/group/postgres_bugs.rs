//! Tests the table of PostgreSQL's known bugs.

use reeve_domain::group::updates::bugs::{BUGS, MAJORS, Release, can_share_standby_snapshot};

#[test]
fn a_standby_shares_snapshots_only_on_a_release_that_is_known_to_have_the_fix() {
    for version in ["15.20", "15.21", "16.16", "17.12", "18.7", "18.10"] {
        assert!(can_share_standby_snapshot(version), "{version}");
        assert_eq!(Release::parse(version).unwrap().bugs().count(), 0, "{version}");
    }
    for version in ["15.19", "15.3", "16.15", "17.11", "18.6", "18beta7", "18", "14.30", "19.0", "", "é"] {
        assert!(!can_share_standby_snapshot(version), "{version}");
    }
}

#[test]
fn the_manual_lists_every_bug() {
    let mut rows = String::new();
    for bug in &BUGS {
        let cells =
            MAJORS.iter().zip(&bug.minors).map(|(major, minors)| match (minors.start, minors.len()) {
                (_, 0) => String::new(),
                (0, _) => format!("before {major}.{}", minors.end),
                (first, 1) => format!("{major}.{first}"),
                (first, _) => format!("{major}.{first} to {major}.{}", minors.end - 1),
            });
        let (first, rest) = bug.effect.split_at(1);
        rows += &format!("| {}{rest} | {} |\n", first.to_uppercase(), cells.collect::<Vec<_>>().join(" | "));
    }
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/minor-updates.md");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains(&format!("|---|\n{rows}\n")), "the table must have these rows:\n{rows}");
}
