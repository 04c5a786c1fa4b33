//! Tests how a rollout with default options chooses its canary, and when the canary's errors pause it.

use reeve_domain::Stamp;
use reeve_domain::ids::RolloutId;
use reeve_domain::schema::migration::plan::{Decision, Reason};
use reeve_domain::schema::migration::rollout::{Action, Busy, Canary, Move, Start, Watch, WaveRule};
use reeve_domain::tenant::errors::{Cause, ErrorCount, ErrorKind, TenantErrors};
use reeve_domain::tenant::traffic::{Interval, Traffic};

use super::fixture::*;
use crate::fixture::TestCluster;

const WATCH_MS: u64 = 30_000;

/// A rollout with one canary, in which these tenants have traffic.
fn with_traffic(busy: &[u64]) -> Start {
    let watch = Watch::of(WATCH_MS, Vec::new(), busy.iter().copied().map(tenant).collect());
    Start { canary: Canary::Count(1), watch, ..one_wave() }
}

/// Starts the rollout, and migrates its first wave.
fn after_first_wave(mut world: TestCluster, command: Start) -> TestCluster {
    start(&mut world, command).outcome.unwrap();
    for started in round(&mut world) {
        succeed(&mut world, &started);
    }
    round(&mut world);
    world
}

/// When the canary was migrated.
fn migrated(world: &TestCluster) -> Stamp {
    latest(world).watched_before_wave(&world.state)[0].migrated
}

/// The decision at the end of the watch.
fn judge(world: &TestCluster, errors: TenantErrors) -> String {
    let (rollout, errors) = (latest(world), TenantErrors { counted_from: Some(Stamp(0)), ..errors });
    let now = rollout.wave_opens;
    let compared = rollout.watched_before_wave(&world.state)[0].compare(&errors, now);
    match rollout.decide_on_errors(&[compared], now) {
        Some(Move::ErrorsChecked { problem, .. }) => problem.unwrap_or_else(|| "goes on".to_owned()),
        _ => "waits".to_owned(),
    }
}

fn counts(cause: Cause, count: u64, last: Stamp) -> Vec<ErrorCount> {
    let kind = ErrorKind { cause, sqlstate: "42703".to_owned(), object: "column t.c".to_owned() };
    vec![ErrorCount { kind, count, last, statements: Vec::new() }]
}

#[test]
fn the_best_canary_is_the_busiest_small_tenant_that_is_in_use() {
    let busy = |number, idle_ms, transactions, size_bytes| Busy {
        tenant: tenant(number),
        traffic: Traffic { idle_ms, transactions },
        size_bytes,
    };
    let all = vec![busy(1, 0, 9_000, 900), busy(2, 60_000, 800, 10), busy(3, 0, 50, 10), busy(4, 0, 700, 15)];
    let watch = Watch::of(WATCH_MS, all, vec![tenant(5)]).unwrap();
    assert_eq!(watch.busy, [4, 3, 1, 2, 5].map(tenant));
    assert_eq!(Watch::of(WATCH_MS, Vec::new(), Vec::new()), None);
}

#[test]
fn traffic_matters_unless_all_tenants_go_at_once() {
    let mut world = cluster();
    assert_eq!(with_traffic(&[]).watchable(&world.state).len(), 6);
    let all_at_once = Start { waves: vec![WaveRule::Percent(100)], ..one_wave() };
    assert!(all_at_once.watchable(&world.state).is_empty());
    start(&mut world, all_at_once).outcome.unwrap();
    run_to_end(&mut world);
    assert!(with_traffic(&[]).watchable(&world.state).is_empty(), "every tenant is up to date");
}

#[test]
fn only_a_wave_with_traffic_is_watched() {
    let idle = after_first_wave(cluster(), with_traffic(&[]));
    assert!(matches!(decide(&idle, &AGENTS), Decision::Migrate(_)));

    let busy = after_first_wave(cluster(), with_traffic(&[5, 2]));
    assert_eq!(versions(&busy), [6, 6, 6, 6, 7, 6]);
    assert!(matches!(decide(&busy, &AGENTS), Decision::Wait(Reason::Watch { .. })));
}

#[test]
fn an_idle_canary_is_followed_by_one_busy_tenant() {
    let command = Start { canary: Canary::Tenants(vec![tenant(1)]), ..with_traffic(&[5, 2]) };
    let mut world = after_first_wave(cluster(), command);
    assert_eq!(latest(&world).waves, ["canary", "busy canary", "rest"]);
    assert_eq!(round(&mut world), [tenant(5)]);
    succeed(&mut world, &tenant(5));
    round(&mut world);
    assert!(latest(&world).awaits_error_check);
}

#[test]
fn a_canary_is_watched_even_if_no_wave_follows() {
    let command = Start { canary: Canary::Count(6), per_instance: 6, ..with_traffic(&[5]) };
    let mut world = after_first_wave(cluster(), command);
    assert_eq!(versions(&world), [7; 6]);
    assert!(matches!(decide(&world, &AGENTS), Decision::Wait(Reason::Watch { .. })));
    advance(&mut world, Move::EndWave);
    assert!(latest(&world).is_open());
    advance(&mut world, Move::ErrorsChecked { wave: 1, problem: None });
    advance(&mut world, Move::EndWave);
    assert!(!latest(&world).is_open());
}

#[test]
fn a_long_soak_time_is_watched_only_at_its_start() {
    let world = after_first_wave(cluster(), Start { soak_ms: 24 * 3_600_000, ..with_traffic(&[5]) });
    let checked = latest(&world).decide_on_errors(&[], Stamp(world.now + 2 * WATCH_MS));
    assert_eq!(checked, Some(Move::ErrorsChecked { wave: 1, problem: None }));
}

#[test]
fn only_errors_that_the_application_did_not_have_before_pause_a_rollout() {
    let world = after_first_wave(cluster(), with_traffic(&[5]));
    let at = migrated(&world);
    for (cause, had_it, count, expected) in [
        (Cause::Schema, false, 1, "has new errors since its migration (42703 missing column: column t.c)"),
        (Cause::Schema, true, 900, "goes on"),
        (Cause::Constraint, false, 5, "goes on"),
        (Cause::Constraint, false, 6, "6 new errors since its migration, 5 allowed"),
        (Cause::Constraint, true, 900, "goes on"),
        (Cause::Login, false, 900, "goes on"),
        (Cause::PersonalLogin, false, 900, "goes on"),
    ] {
        let earlier = if had_it { counts(cause, 0, at) } else { Vec::new() };
        let found =
            judge(&world, TenantErrors { since: counts(cause, count, at), earlier, ..Default::default() });
        assert!(found.contains(expected), "{cause:?} {had_it} {count}: {found}");
    }
}

#[test]
fn the_errors_of_a_rollout_that_was_rolled_back_are_new_again() {
    let mut world = cluster();
    start(&mut world, with_traffic(&[5])).outcome.unwrap();
    let broken = Stamp(world.now - 1);
    manage(&mut world, Action::Rollback).outcome.unwrap();
    run_to_end(&mut world);

    let world = after_first_wave(world, Start { id: RolloutId::from_random(2), ..with_traffic(&[5]) });
    let (since, earlier) = (counts(Cause::Schema, 1, migrated(&world)), counts(Cause::Schema, 0, broken));
    let found = judge(&world, TenantErrors { since, earlier, ..Default::default() });
    assert!(found.contains("has new errors"), "{found}");
}

#[test]
fn an_external_servers_counters_pause_a_rollout() {
    let world = after_first_wave(cluster(), with_traffic(&[5]));
    let at = migrated(&world);
    // Each case has the commits and rollbacks of one interval before the migration, and of six since.
    for (before, since, expected) in [
        ((100, 0), (100, 0), "goes on"),
        ((100, 0), (90, 10), "rolled back far more often"),
        ((100, 0), (100, 1), "goes on"),
        ((20, 80), (40, 400), "goes on"),
        ((20, 80), (0, 100), "rolled back far more often"),
        ((100, 0), (0, 0), "PostgreSQL counts no transaction"),
        ((0, 0), (0, 0), "goes on"),
    ] {
        let interval = |number: u64| {
            let (commits, rollbacks) = if number == 0 { before } else { since };
            let unreported = u32::from(commits + rollbacks == 0);
            Interval { end: at.plus_millis(number * 5_000), commits, rollbacks, active: 1, unreported }
        };
        let intervals = Some((0..7).map(interval).collect());
        let found = judge(&world, TenantErrors { intervals, ..Default::default() });
        assert!(found.contains(expected), "{before:?} {since:?}: {found}");
    }
    assert_eq!(judge(&world, TenantErrors { intervals: Some(Vec::new()), ..Default::default() }), "waits");
}
