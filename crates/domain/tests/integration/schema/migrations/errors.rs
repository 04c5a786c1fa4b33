//! Tests a rollout that watches the errors of the tenants that it has migrated.

use reeve_domain::schema::migration::plan::{Decision, Reason};
use reeve_domain::schema::migration::rollout::{Action, Canary, Move, Start, Status};
use reeve_domain::tenant::errors::{Cause, ErrorCount, ErrorKind, TenantErrors};
use reeve_domain::{OperationId, Stamp};

use super::fixture::*;
use crate::fixture::{TestCluster, name};

const SOAK_MS: u64 = 60_000;

/// A cluster whose rollout has migrated its canary, and allows five new errors.
fn soaking() -> TestCluster {
    let mut world = cluster();
    let canary = Canary::Tenants(vec![tenant(5)]);
    start(&mut world, Start { canary, soak_ms: SOAK_MS, max_errors: Some(5), ..one_wave() }).outcome.unwrap();
    round(&mut world);
    succeed(&mut world, &tenant(5));
    round(&mut world);
    world
}

fn errors(cause: Cause, before: u64, since: u64) -> TenantErrors {
    let kind = ErrorKind { cause, sqlstate: "42703".to_owned(), object: "column t.c".to_owned() };
    let counts =
        |count| vec![ErrorCount { kind: kind.clone(), count, last: Stamp(0), statements: Vec::new() }];
    TenantErrors {
        since: counts(since),
        before: counts(before),
        counted_from: Some(Stamp(0)),
        ..TenantErrors::default()
    }
}

/// The decision `after_ms` after the canary's wave has ended.
fn judge(world: &TestCluster, errors: &TenantErrors, after_ms: u64) -> Option<Move> {
    let rollout = latest(world);
    let now = Stamp(rollout.wave_opens.0 - SOAK_MS + after_ms);
    let watched = rollout.watched_before_wave(&world.state);
    assert_eq!((watched.len(), rollout.watched_canaries(&world.state).len()), (1, 1));
    rollout.decide_on_errors(&[watched[0].compare(errors, now)], now)
}

#[test]
fn new_errors_and_missing_counts_pause_a_rollout() {
    let world = soaking();
    let silent =
        || TenantErrors { not_checked: vec![(name("eu-1"), "silent")], ..errors(Cause::Schema, 0, 0) };
    let restarted = TenantErrors { counted_from: Some(Stamp(u64::MAX)), ..errors(Cause::Schema, 0, 0) };
    for (errors, after_ms, expected) in [
        (errors(Cause::Schema, 0, 5), 1_000, "waits"),
        (errors(Cause::Schema, 0, 5), SOAK_MS, "goes on"),
        (
            errors(Cause::Schema, 0, 6),
            1_000,
            "6 new errors since its migration, 5 allowed (42703 missing column",
        ),
        (errors(Cause::Constraint, 100, 200), SOAK_MS, "goes on"),
        (errors(Cause::Constraint, 100, 201), SOAK_MS, "see `reeve tenant errors t_"),
        (errors(Cause::PersonalLogin, 0, 100), SOAK_MS, "goes on"),
        (silent(), SOAK_MS, "waits"),
        (silent(), 2 * SOAK_MS, "were not checked: eu-1: silent"),
        (restarted, 2 * SOAK_MS, "an agent has restarted"),
        (errors(Cause::Schema, 0, 0), 13 * 3_600_000, "over 12 hours ago"),
    ] {
        let found = match judge(&world, &errors, after_ms) {
            Some(Move::ErrorsChecked { problem, .. }) => problem.unwrap_or_else(|| "goes on".to_owned()),
            _ => "waits".to_owned(),
        };
        assert!(found.contains(expected), "{found}, expected {expected}");
    }
}

#[test]
fn the_next_wave_starts_only_after_the_check_or_after_a_resume_of_its_pause() {
    let mut world = soaking();
    manage(&mut world, Action::Pause);
    manage(&mut world, Action::Resume { skip_failed: false, max_failures: None });
    assert_eq!(decide(&world, &AGENTS), Decision::Wait(Reason::ErrorCheck), "a resume skips no check");
    advance(&mut world, Move::Migrate { tenant: tenant(1), operation: OperationId::from_random(99) });
    advance(&mut world, Move::ErrorsChecked { wave: 0, problem: None });
    assert_eq!(world.state.open_operations().count(), 0);
    assert!(latest(&world).awaits_error_check, "the check of another wave has no effect");

    let mut passed = world.clone();
    advance(&mut passed, Move::ErrorsChecked { wave: 1, problem: None });
    run_to_end(&mut passed);

    advance(&mut world, Move::ErrorsChecked { wave: 1, problem: Some("new errors".to_owned()) });
    assert_eq!((latest(&world).status, latest(&world).detail.as_str()), (Status::Halted, "new errors"));
    manage(&mut world, Action::Resume { skip_failed: false, max_failures: None });
    run_to_end(&mut world);
}
