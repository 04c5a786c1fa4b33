//! Tests which tenants a group admits, that is, which tenants have HBA rules, at each step of an operation.

use reeve_domain::group::admission::{self, VersionCache};
use reeve_domain::machine::operation::Outcome;
use reeve_domain::tenant::allowlist::SetAllowlist;
use reeve_domain::values::Cidr;
use reeve_domain::{Command, State, TenantId, apply};

use crate::fixture::{TestCluster, name};
use crate::full_log;

fn shown(world: &TestCluster) -> String {
    let tenants = admission::tenants(&world.state, &name("vn-1")).map(|one| {
        let list: Vec<String> = one.allowlist.iter().map(Cidr::to_string).collect();
        let blocked = if one.blocked { " blocked" } else { "" };
        format!("[{}]{blocked}{}", list.join(" "), if one.changing { " changing" } else { "" })
    });
    tenants.collect()
}

/// Reports the outcomes one by one, each for the step that the operation has reached. Returns the admitted tenants
/// after each report.
fn after(world: &mut TestCluster, serial: u64, outcomes: &[Outcome]) -> Vec<String> {
    let report = |outcome: &Outcome| {
        world.report(&world.operation(serial), *outcome).unwrap();
        shown(world)
    };
    outcomes.iter().map(report).collect()
}

#[test]
fn a_tenant_has_hba_rules_from_the_step_that_adds_them_to_the_step_that_removes_them() {
    use Outcome::{Done, Failed};
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "undone", "vn", None);
    assert_eq!(after(&mut world, 1, &[Done, Done, Done, Failed]), ["", "[]", "[]", ""]);

    world.create(2, "cho-ray", "vn", None);
    assert_eq!(after(&mut world, 2, &[Done; 7]), ["", "[]", "[]", "[]", "[]", "[]", "[]"]);
    let tenant = TenantId::from_random(2);
    for (serial, outcomes, expected) in [(3, &[Failed, Done][..], "[]"), (4, &[Done], "[10.0.0.0/8]")] {
        world.propose(Command::SetAllowlist(SetAllowlist {
            tenant: tenant.clone(),
            operation: world.operation(serial),
            etag: String::new(),
            allowlist: vec![Cidr::parse("10.0.0.0/8").unwrap()],
            turn: Default::default(),
            ends_all: false,
        }));
        assert_eq!(shown(&world), "[10.0.0.0/8] changing");
        assert_eq!(after(&mut world, serial, outcomes), vec![expected; outcomes.len()]);
    }
    let etag = String::new();
    world.propose(Command::SuspendTenant { tenant, etag });
    assert_eq!(shown(&world), "[10.0.0.0/8] blocked");
    world.delete(5, "cho-ray", "cho-ray");
    assert_eq!(shown(&world), "");
}

#[test]
fn the_admission_version_changes_exactly_when_the_admission_changes_with_or_without_the_cache() {
    let (mut state, mut cache, mut changes) = (State::default(), VersionCache::default(), 0);
    for entry in full_log::entries() {
        let before = state.clone();
        apply(&mut state, &entry);
        for (name, old) in &before.groups {
            let new = &state.groups[name];
            let is_same = old.fenced == new.fenced
                && admission::tenants(&before, name).eq(admission::tenants(&state, name));
            let versions = (admission::version(&before, old), admission::version(&state, new));
            assert_eq!(versions.0 == versions.1, is_same, "{:?}", entry.command);
            // The cache must also return the right version when it is given an older State after a newer State.
            assert_eq!(cache.version(&state, new), versions.1);
            assert_eq!(cache.version(&before, old), versions.0);
            changes += usize::from(!is_same);
        }
    }
    assert!(changes >= 5, "the log changes admissions only {changes} times");
}

#[test]
fn a_suspended_tenant_stays_blocked_while_its_deletion_is_undone() {
    use reeve_domain::machine::operation::Goal;

    let mut world = crate::backup::fixture::cluster();
    let tenant = crate::backup::fixture::tenant(1);
    world.propose(Command::SuspendTenant { tenant: tenant.clone(), etag: String::new() }).outcome.unwrap();
    let deletion = world.start_delete(1, false).unwrap();
    world.run_until(&deletion, Goal::TakeBackup);
    world.cancel(&deletion).outcome.unwrap();
    let mut blocked = Vec::new();
    while let Some(report) = world.step_report(&deletion, Outcome::Done) {
        let own = admission::tenants(&world.state, &name("vn-1")).find(|one| *one.tenant == tenant);
        blocked.extend(own.map(|one| one.blocked));
        world.propose_report(report).outcome.unwrap();
    }
    assert_eq!(blocked, [true]);
}
