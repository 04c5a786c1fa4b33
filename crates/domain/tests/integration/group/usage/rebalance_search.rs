//! Tests the search that chooses which tenants a rebalance moves. The tests use plain numbers instead of `State`.

use std::collections::BTreeSet;

use proptest::prelude::*;
use reeve_domain::relocation::rebalance::search::{Group, Limits, SearchResult, Tenant, Usage, search};
use reeve_domain::values::Name;

use super::GIB;
use crate::fixture::name;

const NO_LIMIT: Limits = Limits { tolerance_percent: 20, min_size_gap_bytes: GIB, max_moves: 1_000 };

fn group(region: &Name) -> Group<'_> {
    Group {
        region,
        disk_bytes: Some(1_000 * GIB),
        room_bytes: u64::MAX,
        room_databases: usize::MAX,
        is_load_settled: true,
    }
}

fn tenant(group: usize, regions: &[Name], gib: u64, load_ms: u64) -> Tenant<'_> {
    let bytes = gib * GIB;
    let usage = Usage { bytes, load_ms };
    Tenant { group, regions, usage, is_preferred: false }
}

/// Parses a fleet such as `10 5/2000 | 20`. `|` separates groups, and each word is a tenant: `GiB` or `GiB/load`.
fn tenants<'a>(fleet: &str, regions: &'a [Name]) -> Vec<Tenant<'a>> {
    let mut all = Vec::new();
    for (group, words) in fleet.split('|').enumerate() {
        for word in words.split_whitespace() {
            let (gib, load) = word.split_once('/').unwrap_or((word, "0"));
            all.push(tenant(group, regions, gib.parse().unwrap(), load.parse().unwrap()));
        }
    }
    all
}

/// Plans a rebalance of `fleet`, and writes each move as `GiB>index of the target group`.
fn moves(fleet: &str, change: fn(&mut [Group<'_>])) -> String {
    let regions = [name("vn")];
    let mut groups = vec![group(&regions[0]); fleet.split('|').count()];
    change(&mut groups);
    let tenants = tenants(fleet, &regions);
    let found = search(&groups, &tenants, NO_LIMIT, &mut |_, _| Ok(()));
    let moves = found.moves.iter();
    let moves = moves.map(|step| format!("{}>{}", tenants[step.tenant].usage.bytes / GIB, step.to));
    moves.collect::<Vec<_>>().join(" ")
}

fn after<'a>(tenants: &[Tenant<'a>], found: &SearchResult) -> Vec<Tenant<'a>> {
    let mut moved = tenants.to_vec();
    for step in &found.moves {
        moved[step.tenant].group = step.to;
    }
    moved
}

#[test]
fn size_and_load_are_balanced_with_few_moves() {
    for (why, fleet, expected) in [
        ("the groups are already even", "10 10 | 20", ""),
        ("the difference is within the tolerance", "50 45 5 | 85", ""),
        ("the difference does not exceed the minimum size gap", "1 |", ""),
        ("one large move is preferred to many small moves", "5 5 5 5 5 5 30 |", "30>1"),
        ("each empty group gets one tenant", "10 10 10 | |", "10>1 10>2"),
        ("moving the only tenant would just move the imbalance", "100 |", ""),
        ("moving the small tenants would not offset the huge tenant", "100 2 2 2 2 |", ""),
        ("the sizes are even, but the load is not", "1/2000 2/2000 10 | 13", "1>1"),
        ("the load is too low to justify a move", "5/100 5/100 | 10", ""),
        ("a move that evens out both size and load is preferred", "21/1000 20 9/1000 | 10", "21>1"),
        ("the fleet has no tenants", "", ""),
    ] {
        assert_eq!(moves(fleet, |_| {}), expected, "{why}");
    }
}

#[test]
fn moves_respect_the_targets_capacity() {
    type Change = fn(&mut [Group<'_>]);
    let cases: [(&str, Change, &str); 5] = [
        ("10 10 10 10 |", |groups| groups[1].room_databases = 1, "10>1"),
        ("30 10 10 10 |", |groups| groups[1].room_bytes = 25 * GIB, "10>1 10>1"),
        ("10 10 10 | 10", |groups| groups[0].disk_bytes = Some(3_000 * GIB), ""),
        ("10 10 10 | 10", |groups| groups[1].disk_bytes = None, "10>1"),
        ("1/2000 1/2000 | 2", |groups| groups[0].is_load_settled = false, ""),
    ];
    for (fleet, change, expected) in cases {
        assert_eq!(moves(fleet, change), expected, "{fleet}");
    }
}

#[test]
fn a_plan_reports_that_max_moves_cut_it_short() {
    let regions = [name("vn")];
    let (groups, tenants) = (vec![group(&regions[0]); 2], tenants("9 9 9 9 |", &regions));
    for (max_moves, is_limited) in [(1, true), (2, false)] {
        let found = search(&groups, &tenants, Limits { max_moves, ..NO_LIMIT }, &mut |_, _| Ok(()));
        assert_eq!((found.moves.len(), found.is_limited), (max_moves, is_limited));
    }
}

/// The callback that checks a move reads much of State, so its calls dominate the cost of a plan.
/// Checking every pair of tenant and group would take a million calls.
#[test]
fn ten_thousand_tenants_need_few_checks() {
    let regions = [name("vn")];
    let groups = vec![group(&regions[0]); 100];
    let spread = |n: u64| tenant((n % 95) as usize, &regions, 1 + n * 7_919 % 40, n * 104_729 % 50);
    let tenants: Vec<_> = (0..10_000).map(spread).collect();
    let mut checks = 0;
    let found = search(&groups, &tenants, NO_LIMIT, &mut |_, _| {
        checks += 1;
        Ok(())
    });
    assert_eq!((found.is_limited, &found.uneven), (false, &Vec::new()));
    // Filling the five empty groups with average tenants would take 500 moves, so the plan must pick large tenants.
    assert!(found.moves.len() < 400, "{} moves", found.moves.len());
    assert!(checks < 50_000, "{checks} checks");
}

proptest! {
    #[test]
    fn a_plan_obeys_every_rule_and_a_second_plan_is_empty(
        disks in prop::collection::vec((0..2_usize, prop::option::of(1..4_u64)), 1..6),
        rows in prop::collection::vec((0..6_usize, 0..50_u64, 0..2_000_u64, any::<bool>(), 0..5_u8), 0..40),
        room in prop::option::of((0..4_usize, 0..100_u64)),
    ) {
        let regions = [name("vn"), name("eu")];
        let (room_databases, room_bytes) = room.map_or((usize::MAX, u64::MAX), |(n, gib)| (n, gib * GIB));
        let groups: Vec<_> = disks.iter().map(|(region, disk)| Group {
            disk_bytes: disk.map(|size| size * 1_000 * GIB),
            room_databases,
            room_bytes,
            ..group(&regions[*region])
        }).collect();
        let tenants: Vec<_> = rows.iter().map(|(at, gib, load, is_free, _)| {
            let (at, home) = (at % groups.len(), disks[at % groups.len()].0);
            tenant(at, if *is_free { &regions } else { &regions[home..=home] }, *gib, *load)
        }).collect();
        let mut check = |tenant: usize, _: usize| if rows[tenant].4 == 0 { Err("busy".to_owned()) } else { Ok(()) };

        let found = search(&groups, &tenants, NO_LIMIT, &mut check);
        prop_assert!(!found.is_limited);
        let moved: BTreeSet<_> = found.moves.iter().map(|step| step.tenant).collect();
        prop_assert_eq!(moved.len(), found.moves.len());
        for step in &found.moves {
            let tenant = &tenants[step.tenant];
            prop_assert!(tenant.group != step.to && tenant.regions.contains(groups[step.to].region));
            prop_assert!(check(step.tenant, step.to).is_ok());
            let arriving = || found.moves.iter().filter(|other| other.to == step.to);
            prop_assert!(arriving().count() <= room_databases);
            prop_assert!(arriving().map(|other| tenants[other.tenant].usage.bytes).sum::<u64>() <= room_bytes);
        }
        // Expect an empty second plan only if the groups' capacity is unlimited. Otherwise the first plan's moves
        // free up capacity that a second plan may use.
        if room.is_none() {
            prop_assert_eq!(search(&groups, &after(&tenants, &found), NO_LIMIT, &mut check).moves, vec![]);
        }
    }
}
