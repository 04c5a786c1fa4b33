//! What a registry that is restored from an older backup learns about adoptions from the agents' records.

use reeve_domain::cluster::agent_record::{self, Statement, StatementBody};
use reeve_domain::tenant::{self, resolve};

use super::*;
use crate::backup::fixture::assert_refused;
use crate::cluster::registry_restore::agent_records::merged;

/// The agent's current record of tenant 1.
fn record(state: &State) -> Statement {
    let body = agent_record::of_tenant(state, &name("rds"), &tenant(1)).unwrap();
    agent_record::state_to(state, &name("rds-1"), state.clock, body)
}

fn restored(snapshot: &TestCluster, records: Vec<Statement>) -> TestCluster {
    TestCluster { state: merged(&snapshot.state, records).0, ..snapshot.clone() }
}

#[test]
fn a_later_adoption_and_a_later_sealing_come_back() {
    let mut world = cluster();
    let before = world.clone();
    let operation = adopt(&mut world, 1, DATABASE).unwrap();
    let during = world.clone();
    world.finish(&operation);
    let open = world.clone();
    seal(&mut world);
    for snapshot in [before, during, open] {
        let state = restored(&snapshot, vec![record(&world.state)]).state;
        assert_eq!(state.adoptions, world.state.adoptions);
        let resolution = resolve::of(&state, first(&state));
        assert!(resolution.serves() && resolution.database() == DATABASE, "{resolution:?}");
    }
}

#[test]
fn a_conflict_closes_only_a_sealed_database_and_prevents_a_deletion() {
    for is_sealed in [false, true] {
        let mut world = adopted();
        if is_sealed {
            seal(&mut world);
        }
        // The agent has a later record, but none of tenant 1.
        let body = (world.state.revision.next(), StatementBody::Gone(tenant(77)));
        let other = agent_record::state_to(&world.state, &name("rds-1"), world.state.clock, body);
        let mut world = restored(&world, vec![other]);
        assert!(first(&world.state).dispute.is_some());
        assert_eq!(is_admitted(&world.state), !is_sealed);
        assert_refused(world.start_delete(1, true), "resume the tenant");
        resume(&mut world).unwrap();
        assert!(is_admitted(&world.state));
    }
}

#[test]
fn a_database_that_may_have_been_given_back_can_only_be_released() {
    let mut world = adopted();
    seal(&mut world);
    let sealed = world.clone();
    let mut deleting = world.clone();
    deleting.start_delete(1, false).unwrap();
    let operation = start_release(&mut world, 1).unwrap();
    let (releasing, begun) = (world.clone(), record(&world.state));
    world.finish(&operation);
    let gone = record(&world.state);
    let mut adopting = cluster();
    adopt(&mut adopting, 1, DATABASE).unwrap();

    for (snapshot, records) in [
        (&sealed, vec![begun]),
        (&sealed, vec![gone.clone()]),
        (&deleting, vec![gone.clone()]),
        (&releasing, vec![gone]),
        (&releasing, Vec::new()),
        (&adopting, Vec::new()),
    ] {
        let mut world = restored(snapshot, records);
        assert!(is_admitted(&world.state) && world.state.open.is_empty());
        assert!(!matches!(first(&world.state).status, tenant::Status::Active | tenant::Status::Suspended));
        assert_refused(world.start_delete(1, true), "reeve tenant release shop-1");
        assert_refused(resume(&mut world), "reeve tenant release shop-1");
        release(&mut world);
        adopt(&mut world, 2, DATABASE).unwrap();
    }
}
