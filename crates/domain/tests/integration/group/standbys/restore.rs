//! Restoring a registry whose groups have standbys.

use reeve_domain::State;
use reeve_domain::cluster::agent_record::{Statement, of_group, of_tenant, state_to};
use reeve_domain::cluster::registry_restore::RestoreOutcome;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::failover::can_fail_over;
use reeve_domain::machine::operation::plan::orders_for;
use reeve_domain::tenant::resolve;

use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::standbys::{elect, manage};
use crate::fixture::{TestCluster, name};

/// Returns the records of group vn-1 and its tenants that the registry would send to the agent of `member`. A restore
/// merges the agents' records into the snapshot.
fn records(state: &State, member: &str) -> Vec<Statement> {
    let group = &state.groups[&name("vn-1")];
    let tenants = state.placed[&group.name].iter().filter_map(|id| of_tenant(state, &group.name, id));
    let all = of_group(state, group).into_iter().chain(tenants);
    all.map(|record| state_to(state, &name(member), state.clock, record)).collect()
}

fn is_safe(state: &State) -> bool {
    let group = &state.groups[&name("vn-1")];
    can_fail_over(group, &state.replication_of(group), |_| true, state.clock)
}

#[test]
fn after_a_restore_no_standby_is_safe_until_the_primary_confirms_its_quorum() {
    let snapshot = TestCluster::hospital().with_standbys().state;
    let (state, restored) = merged(&snapshot, records(&snapshot, "vn-3"));
    assert!(is_safe(&snapshot) && !is_safe(&state));
    assert_eq!((restored.verdicts.len(), restored.without_records), (0, 1));
}

#[test]
fn a_restore_learns_of_a_failover_after_the_snapshot_from_the_agents_records() {
    let mut world = TestCluster::hospital();
    world.create(4, "hue", "vn", None);
    let single = world.state.clone();
    let mut world = world.with_standbys();
    let replicated = world.state.clone();
    // The old primary is lost here, so its records are from before the failover.
    let mut held = records(&world.state, "vn-1");
    world.advance(elect());
    world.promote();
    world.propose(manage(Action::RemoveMember(name("vn-1"))));
    held.extend(["vn-2", "vn-3"].map(|member| records(&world.state, member)).concat());

    for snapshot in [single, replicated] {
        let (state, restored) = merged(&snapshot, held.clone());
        let fates: Vec<_> = restored.verdicts.iter().map(|(verdict, _)| verdict.fate).collect();
        assert_eq!(fates, [RestoreOutcome::Updated]);
        let resolution = resolve::of(&state, state.find_tenant("cho-ray").unwrap());
        assert_eq!(resolution.write[0].host, "vn-2.db");
        assert_eq!(orders_for(&state, &name("vn-2")).len(), 1);
        let is_revoked = |agent| state.principals[&format!("spiffe://hospital/agent/{agent}")].revoked;
        assert_eq!(["vn-1", "vn-2", "vn-3"].map(is_revoked), [true, false, false]);
        assert!(!is_safe(&state));
    }
}
