//! A finding is a violation of tenant isolation that an agent has reported. These tests check how findings are opened
//! and closed, and which findings block a tenant. They also check that scans are read-only.

use reeve_domain::machine::frozen_text::ORPHANED;
use reeve_domain::machine::operation::{Goal, Outcome, SchedulingOptions, Status};
use reeve_domain::tenant::isolation::{
    self, CLOSED_MAX, OPEN_MAX, ObservedFinding, ReportFindings, Rule, Scan, Severity,
};
use reeve_domain::tenant::{self, resolve};
use reeve_domain::values::Slug;
use reeve_domain::{Actor, Command, OperationId, Refusal, TenantId};

use crate::fixture::{TestCluster, name};

fn id(serial: u64) -> TenantId {
    TenantId::from_random(serial)
}

fn found(rule: Rule, tenant: Option<u64>, subject: &str) -> ObservedFinding {
    ObservedFinding { rule, tenant: tenant.map(id), subject: subject.to_owned(), detail: String::new() }
}

/// Two active tenants on one instance.
fn two() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    for (serial, slug) in [(1, "cho-ray"), (2, "bach-mai")] {
        world.create(serial, slug, "vn", None);
        while world.report(&world.operation(serial), Outcome::Done).is_some() {}
        assert_eq!(world.state.tenants[&id(serial)].status, tenant::Status::Active);
    }
    world
}

fn say(world: &mut TestCluster, agent: &str, command: ReportFindings) -> reeve_domain::Applied {
    let actor = Actor::Principal(format!("spiffe://hospital/agent/{agent}"));
    world.propose_as(actor, Command::ReportFindings(command))
}

fn scan(world: &mut TestCluster, serial: u64, operation: u64) -> reeve_domain::Applied {
    world.propose(Command::ScanTenant(Scan {
        tenant: id(serial),
        operation: OperationId::from_random(operation),
        turn: SchedulingOptions::default(),
    }))
}

#[test]
fn a_closed_finding_reopens_under_the_same_id() {
    let mut world = two();
    let grant = found(Rule::Grant, Some(1), "database t_000000000001: CONNECT to t_000000000002_a");
    let report = world.find("vn-1", vec![grant.clone()]).unwrap();
    let shown = reeve_domain::audit::decode(&report.record.unwrap().canonical).unwrap();
    let known = world.state.findings.values().next().unwrap().clone();
    assert_eq!(
        (shown.action.as_str(), shown.resource.as_str(), shown.reason),
        ("isolation.report", "isolation/vn-1", format!("opened {} F1 {}", known.id, grant.subject))
    );
    assert!(known.is_open() && known.times == 1 && known.group == name("vn-1"));
    assert_eq!(world.find("vn-1", vec![grant.clone()]), None, "the finding is already open");

    world.now += 60_000;
    world.find("vn-1", vec![]).unwrap();
    let closed = &world.state.findings[&known.id];
    assert_eq!(closed.closed.map(|at| at.0), Some(world.now));
    assert_eq!(world.find("vn-1", vec![]), None);

    world.now += 60_000;
    world.find("vn-1", vec![grant]).unwrap();
    let again = &world.state.findings[&known.id];
    assert!(again.is_open() && again.times == 2 && again.opened.0 == world.now);
    assert_eq!(world.state.findings.len(), 1);
}

#[test]
fn a_report_that_comes_twice_or_late_changes_nothing() {
    let mut world = two();
    let grant = found(Rule::Grant, Some(1), "x");
    let order =
        isolation::delta(&world.state, &name("vn-1"), vec![grant], &isolation::CheckCoverage::default())
            .unwrap();
    assert!(say(&mut world, "vn-1", order.clone()).record.is_some());
    let before = world.state.findings.clone();
    let twice = say(&mut world, "vn-1", order.clone());
    assert!(twice.outcome.is_ok() && twice.record.is_none());
    let gone = ReportFindings {
        agent: name("vn-1"),
        opened: vec![],
        closed: vec![order.opened[0].id(&name("vn-1")), reeve_domain::ids::FindingId::from_random(9)],
    };
    assert_eq!(world.state.findings, before);
    assert!(say(&mut world, "vn-1", gone.clone()).record.is_some());
    assert!(say(&mut world, "vn-1", gone).record.is_none());
}

#[test]
fn an_agent_cannot_close_another_agents_finding() {
    let mut world = two();
    world.enrol("eu-1", "vn");
    world.up("eu-1", true);
    world.find("vn-1", vec![found(Rule::Hba, None, "open")]).unwrap();
    let theirs = world.state.findings.keys().next().unwrap().clone();
    let command = ReportFindings { agent: name("eu-1"), opened: vec![], closed: vec![theirs] };
    let refused = say(&mut world, "eu-1", command);
    assert!(matches!(refused.outcome, Err(Refusal::Fenced(_))), "{refused:?}");
    assert_eq!(
        world.find("eu-1", vec![]),
        None,
        "another agent's clean check must not close the finding either"
    );
    // The same violation on another instance is a separate finding.
    world.find("eu-1", vec![found(Rule::Hba, None, "open")]).unwrap();
    assert_eq!(world.state.findings.len(), 2);
}

#[test]
fn a_suspended_tenant_resumes_only_without_findings_of_its_own() {
    let mut world = two();
    for serial in [1, 2] {
        let command = Command::SuspendTenant { tenant: id(serial), etag: String::new() };
        assert!(world.propose(command).outcome.is_ok());
    }
    let resume = |world: &mut TestCluster, serial: u64| {
        let tenant = id(serial);
        world.propose(Command::ResumeTenant { tenant, etag: String::new() })
    };
    let own = found(Rule::Object, Some(1), "extension dblink in t_000000000001");
    world.find("vn-1", vec![own.clone()]).unwrap();
    let before = world.state.clone();
    let refused = resume(&mut world, 1).outcome.unwrap_err();
    assert!(matches!(&refused, Refusal::NotIsolated { tenant, .. } if *tenant == id(1)));
    assert!(refused.to_string().contains("F13: extension dblink"), "{refused}");
    assert_eq!(world.state, before);
    assert!(resume(&mut world, 2).outcome.is_ok(), "another tenant's finding does not block the resume");

    world.find("vn-1", vec![]).unwrap();
    assert!(resume(&mut world, 1).outcome.is_ok(), "the finding is closed");
}

#[test]
fn an_instance_wide_finding_blocks_tenants_only_if_it_is_critical() {
    for rule in Rule::ALL {
        let everybodys = found(rule, None, "x");
        assert_eq!(everybodys.bars(&id(1)), rule.severity() == Severity::Critical, "{rule}");
        let own = found(rule, Some(1), "x");
        assert_eq!(
            [own.bars(&id(1)), own.bars(&id(2))],
            [!matches!(rule, Rule::OldLogin | Rule::Inherited), false],
            "{rule}"
        );
        assert_eq!(Rule::parse(rule.code()), Some(rule));
    }
    let codes: std::collections::BTreeSet<_> = Rule::ALL.map(Rule::code).into();
    assert_eq!(codes.len(), 19);
}

#[test]
fn a_tenant_created_during_a_check_is_not_reported_as_unknown() {
    let mut world = two();
    let unknown =
        |serial: u64| found(Rule::Unknown, Some(serial), &format!("{ORPHANED}role t_{serial:012x}"));
    assert_eq!(world.find("vn-1", vec![unknown(1), unknown(2)]), None);
    world.find("vn-1", vec![unknown(1), unknown(3)]).unwrap();
    let open: Vec<_> = world.state.findings.values().map(|f| f.tenant.clone()).collect();
    assert_eq!(open, [Some(id(3))]);
    // The node that forwards a report may not know a new tenant yet. If the leader knows the tenant, no finding opens.
    let command = ReportFindings { agent: name("vn-1"), opened: vec![unknown(2)], closed: vec![] };
    assert!(say(&mut world, "vn-1", command).record.is_none());
    // A wrong owner is a finding even if the tenant is known.
    let owner = found(Rule::Unknown, Some(1), "owner of database t_000000000001: somebody");
    world.find("vn-1", vec![owner, unknown(3)]).unwrap();
    assert_eq!(world.state.findings.len(), 2);
}

#[test]
fn unlisted_findings_stay_open_only_for_the_tenant_and_rule_whose_list_was_truncated() {
    let mut world = two();
    let setting = |of, n| found(Rule::RoleSetting, Some(of), &format!("role {of}: setting {n}"));
    let more = |of| ObservedFinding::more(Rule::RoleSetting, Some(id(of)));
    let all = [setting(1, 1), setting(1, 2), setting(2, 1), more(1), more(2)];
    world.find("vn-1", all.to_vec()).unwrap();
    let open = |world: &TestCluster, of| {
        let all = world.state.findings.values();
        all.filter(|one| one.is_open() && one.tenant == Some(id(of))).count()
    };
    assert_eq!((open(&world, 1), open(&world, 2)), (3, 2));

    // Tenant 1's list is truncated, so its unlisted findings stay open. Tenant 2's findings are gone, so they close.
    world.find("vn-1", vec![setting(1, 3), more(1)]).unwrap();
    assert_eq!((open(&world, 1), open(&world, 2)), (4, 0));
    let other_rule = found(Rule::Grant, Some(1), "x");
    world.find("vn-1", vec![other_rule, more(1)]).unwrap();
    world.find("vn-1", vec![more(1)]).unwrap();
    assert_eq!(open(&world, 1), 4, "the other rule's list is complete, so its finding closes");
    world.find("vn-1", vec![]).unwrap();
    assert_eq!(open(&world, 1), 0);
}

#[test]
fn stored_findings_are_bounded() {
    let mut world = two();
    let many = |from: usize, to: usize| -> Vec<ObservedFinding> {
        let one = |i: usize| found(Rule::Unknown, None, &format!("role {i}"));
        (from..to).map(one).collect()
    };
    let order = isolation::delta(
        &world.state,
        &name("vn-1"),
        many(0, 2 * OPEN_MAX + 1),
        &isolation::CheckCoverage::default(),
    )
    .unwrap();
    let refused = say(&mut world, "vn-1", order);
    assert!(matches!(refused.outcome, Err(Refusal::BadField { .. })), "{refused:?}");
    for round in 0..5 {
        world.now += 1;
        world.find("vn-1", many(round * OPEN_MAX, (round + 1) * OPEN_MAX)).unwrap();
    }
    let closed = world.state.findings.values().filter(|f| !f.is_open()).count();
    assert_eq!((world.state.findings.len() - closed, closed), (OPEN_MAX, CLOSED_MAX));
    let oldest = world.state.findings.values().filter_map(|f| f.closed).min().unwrap();
    assert_eq!(oldest.0, world.now - 1, "the oldest are dropped first");
    let long = ReportFindings {
        agent: name("vn-1"),
        opened: vec![found(Rule::Hba, None, &"x".repeat(241))],
        closed: vec![],
    };
    let refused = say(&mut world, "vn-1", long);
    assert!(refused.outcome.unwrap_err().to_string().contains("subject"));
    let report = ReportFindings { agent: name("vn-1"), opened: many(0, 400), closed: vec![] };
    let line = report.summary();
    assert!(line.len() < 4_100 && line.ends_with(" more"), "{line}");
}

#[test]
fn a_scan_is_read_only_and_the_tenant_is_served_meanwhile() {
    let mut world = two();
    let serves = |world: &TestCluster| {
        let slug = Slug::parse("cho-ray").unwrap();
        let tenant = world.state.find_tenant(slug.as_str()).unwrap();
        resolve::of(&world.state, tenant).status == tenant::Status::Active
    };
    assert!(scan(&mut world, 1, 7).outcome.is_ok());
    let goals: Vec<Goal> =
        world.state.operations[&world.operation(7)].steps.iter().map(|step| step.goal).collect();
    assert_eq!(goals, [Goal::Audit, Goal::Probe]);
    assert!(serves(&world));
    let refused = scan(&mut world, 1, 8).outcome.unwrap_err();
    assert!(matches!(refused, Refusal::OperationInProgress { .. }), "{refused}");
    while world.report(&world.operation(7), Outcome::Done).is_some() {}
    assert_eq!(world.state.operations[&world.operation(7)].status, Status::Done);
    assert_eq!(world.state.tenants[&id(1)].operation, None);

    // A failed or cancelled scan has nothing to undo, needs no operator, and leaves the tenant unchanged.
    for (operation, how) in [(9, Outcome::Failed), (10, Outcome::Done)] {
        assert!(scan(&mut world, 1, operation).outcome.is_ok());
        world.report(&world.operation(operation), how);
        if how == Outcome::Done {
            world.cancel(&world.operation(operation));
        }
        let ended = &world.state.operations[&world.operation(operation)];
        assert_eq!((ended.status, ended.has_ended()), (Status::Undone, true));
        let tenant = &world.state.tenants[&id(1)];
        assert_eq!((tenant.status, tenant.operation.clone()), (tenant::Status::Active, None));
        assert!(serves(&world));
    }
    assert!(matches!(scan(&mut world, 3, 11).outcome, Err(Refusal::TenantNotFound(_))));
}

#[test]
fn only_a_finding_that_could_expose_another_tenant_stops_a_restore() {
    for (rule, of, has_hba, stops) in [
        (Rule::RoleSetting, Some(1), true, false),
        (Rule::RoleSetting, Some(1), false, false),
        (Rule::Object, Some(1), true, false),
        (Rule::Attribute, Some(1), true, true),
        (Rule::Membership, Some(1), true, true),
        (Rule::Grant, Some(1), true, true),
        (Rule::Attribute, Some(2), true, false),
        (Rule::Attribute, None, true, false),
        (Rule::Membership, None, true, false),
        (Rule::Membership, None, false, true),
        (Rule::Hba, None, true, true),
        (Rule::Setting, None, true, true),
    ] {
        assert_eq!(found(rule, of, "x").bars_restore(&id(1), has_hba), stops, "{rule} {of:?} {has_hba}");
    }
}
