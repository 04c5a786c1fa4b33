//! Tests how a change of a group's primary affects operations, isolation findings, tenants' endpoints, placement and
//! alerts.

use reeve_domain::access::principal::JoinKind;
use reeve_domain::cluster::version::{RELEASE_0_3, RELEASE_0_4};
use reeve_domain::group::Endpoint;
use reeve_domain::group::replication::Transition;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::machine::operation::plan::{OperationDecision, Reason};
use reeve_domain::machine::operation::{self, Outcome};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::{AlertInputs, evaluate};
use reeve_domain::monitoring::health::AgeLimits;
use reeve_domain::tenant::isolation::{ObservedFinding, ReportFindings, Rule};
use reeve_domain::tenant::readiness::{self, Cause, ProbeOutcome};
use reeve_domain::tenant::{Create, Status, resolve};
use reeve_domain::{Applied, Command, Epoch, Event, Refusal, Resolution, Stamp, TenantId};

use crate::fixture::standbys::{elect, manage};
use crate::fixture::{TestCluster, name};

fn ordered(world: &TestCluster) -> Vec<&'static str> {
    let has_order = |agent: &&str| !operation::plan::orders_for(&world.state, &name(agent)).is_empty();
    ["vn-1", "vn-2", "vn-3"].into_iter().filter(has_order).collect()
}

fn is_fenced(applied: Applied) -> bool {
    matches!(applied.outcome, Err(Refusal::Fenced(_)))
}

#[test]
fn an_open_step_waits_for_the_election_and_continues_on_the_new_primary() {
    let mut world = TestCluster::hospital().with_standbys();
    world.create(4, "hue", "vn", None);
    let id = world.operation(4);
    let late = world.report_of(&id, Outcome::Done).unwrap();
    assert_eq!(ordered(&world), ["vn-1"]);

    world.advance(elect());
    world.now += 3_600_000;
    assert!(ordered(&world).is_empty());
    let (liveness, now) = (world.liveness_of(&["vn-1", "vn-2"]), Stamp(world.now));
    let decision = operation::plan::decide_next(&world.state, &world.state.operations[&id], &liveness, now);
    assert_eq!(decision, Some(OperationDecision::Wait(Reason::NoPrimary(name("vn-1")))));
    assert!(world.timeout(&id).unwrap().record.is_none());
    assert!(is_fenced(world.propose_report(late.clone())));
    assert!(is_fenced(world.report(&id, Outcome::Done).unwrap()));

    world.promote();
    assert_eq!(ordered(&world), ["vn-2"]);
    assert!(operation::plan::plan(&world.state, &liveness, now).is_empty(), "the step's timeout restarts");
    let step = &world.state.operations[&id].steps[0];
    assert_eq!((step.attempt, step.tries()), (2, 1));
    assert!(world.propose_report(late).record.is_none());
    let mut from_old_primary = world.report_of(&id, Outcome::Done).unwrap();
    from_old_primary.agent = name("vn-1");
    assert!(is_fenced(world.propose_report(from_old_primary)));
    for _ in 0..7 {
        world.report(&id, Outcome::Done).unwrap().outcome.unwrap();
    }
    assert_eq!(world.state.find_tenant("hue").unwrap().status, Status::Active);
}

#[test]
fn a_step_waits_up_to_40_seconds_for_a_new_primary_to_admit_tenants() {
    let milliseconds_until_failure = |version, code: &str| {
        let mut world = TestCluster::hospital().with_standbys();
        world.state.cluster.version = version;
        world.create(4, "hue", "vn", None);
        let id = world.operation(4);
        world.advance(elect());
        world.promote();
        let promoted = world.now;
        while world.state.operations[&id].status == operation::Status::Running {
            if let Some(operation::Wait::Until(until)) = world.state.operations[&id].wait {
                world.now = until.0;
            }
            let report =
                operation::Report { code: code.into(), ..world.report_of(&id, Outcome::Retry).unwrap() };
            world.propose_report(report).outcome.unwrap();
        }
        world.now - promoted
    };
    let waited = milliseconds_until_failure(RELEASE_0_4, "NOT_PRIMARY");
    assert!((39_000..41_000).contains(&waited), "{waited}");
    // Other errors keep the short limit, and so does a log that release 0.3 wrote.
    for (version, code) in [(RELEASE_0_4, "CONNECTION"), (RELEASE_0_3, "NOT_PRIMARY")] {
        let waited = milliseconds_until_failure(version, code);
        assert!((3_000..5_000).contains(&waited), "{version} {code}: {waited}");
    }
}

#[test]
fn a_step_interrupted_by_a_switchover_does_not_count_as_failed() {
    let mut world = TestCluster::hospital().with_standbys();
    world.create(4, "hue", "vn", None);
    let id = world.operation(4);
    world.propose(manage(Action::Switchover { target: name("vn-2") }));
    assert!(ordered(&world).is_empty());
    world.report(&id, Outcome::Done).unwrap().outcome.unwrap();
    assert!(is_fenced(world.report(&id, Outcome::Failed).unwrap()));

    world.advance(Transition::CancelSwitchover);
    let orders = operation::plan::orders_for(&world.state, &name("vn-1"));
    assert_eq!((orders[0].step, orders[0].attempt), (1, 2));
}

#[test]
fn watchers_are_notified_when_readable_standbys_change_and_during_a_failover() {
    fn first(applied: &Applied) -> Resolution {
        let mut resolutions = applied.events.iter().filter_map(|event| match event {
            Event::Resolves(resolution) => Some(Resolution::clone(resolution)),
            _ => None,
        });
        resolutions.next().unwrap()
    }
    let hosts = |all: &[Endpoint]| all.iter().map(|e| e.host.as_str()).collect::<Vec<_>>().join(" ");
    let mut world = TestCluster::hospital().with_standbys();

    let readable = first(&world.advance(Transition::SetReadable([name("vn-3")].into())));
    assert_eq!((hosts(&readable.write), readable.epoch), ("vn-1.db".into(), Epoch(1)));
    assert_eq!(hosts(&readable.replicas.unwrap().read), "vn-3.db");
    let down = first(&world.report_member("vn-3", |facts| facts.postgres_up = false));
    assert!(down.serves() && down.replicas.unwrap().read.is_empty());

    let electing = first(&world.advance(elect()));
    assert!(electing.write.is_empty() && electing.is_changing_primary());
    assert_eq!(hosts(&electing.replicas.unwrap().members), "vn-1.db vn-2.db vn-3.db");
    assert!(resolve::explain(&world.state, &electing.claims[0]).concat().contains("NO PRIMARY"));

    let promoted = first(&world.promote());
    assert_eq!((hosts(&promoted.write), promoted.epoch), ("vn-2.db".into(), Epoch(2)));
    let fenced = first(&world.propose(Command::FenceGroup { group: name("vn-1") }));
    assert!(fenced.write.is_empty() && fenced.replicas.is_none());
}

#[test]
fn only_the_current_primary_reports_readiness_and_opens_or_closes_findings() {
    let mut world = TestCluster::hospital().with_standbys();
    let tenant = TenantId::from_random(1);
    let found = vec![ObservedFinding {
        rule: Rule::Grant,
        tenant: Some(tenant.clone()),
        subject: format!("database {tenant}: CONNECT to role other"),
        detail: String::new(),
    }];
    assert!(world.find("vn-2", found.clone()).is_none());
    let from_standby = ReportFindings { agent: name("vn-2"), opened: found.clone(), closed: Vec::new() };
    assert!(is_fenced(world.propose(Command::ReportFindings(from_standby))));
    let full = || vec![(tenant.clone(), ProbeOutcome::Not(Cause::Full, String::new()))];
    assert_eq!(readiness::delta(&world.state, &name("vn-2"), Epoch(1), full()), None);
    let mut readiness = readiness::delta(&world.state, &name("vn-1"), Epoch(1), full()).unwrap();
    readiness.agent = name("vn-2");
    assert!(is_fenced(world.propose(Command::ReportReadiness(readiness))));

    let open = |world: &TestCluster| {
        let open = world.state.findings.values().filter(|finding| finding.is_open());
        open.map(|finding| finding.agent.to_string()).collect::<Vec<_>>()
    };
    world.find("vn-1", found.clone());
    world.advance(elect());
    world.promote();
    assert_eq!(open(&world), ["vn-1"]);
    world.find("vn-2", found);
    assert_eq!(open(&world), ["vn-2"]);
}

#[test]
fn placement_skips_a_group_that_has_a_standby_in_a_disallowed_region_or_has_no_primary() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]).with_standbys();
    world.add_standby("eu-2", "eu");
    let refused = world.create(1, "cho-ray", "vn", None).outcome.unwrap_err();
    assert!(refused.to_string().contains("standby eu-2 in region eu"), "{refused}");
    let in_both = |world: &mut TestCluster, serial, slug| {
        let regions = vec![name("vn"), name("eu")];
        let order = world.order(serial, slug, "vn", None);
        world.propose(Command::CreateTenant(Create { regions, ..order })).outcome
    };
    in_both(&mut world, 2, "hue").unwrap();
    world.advance(elect());
    assert!(matches!(in_both(&mut world, 3, "vinh"), Err(Refusal::NoCapacity { .. })));
}

#[test]
fn a_removed_member_loses_its_rights_and_its_tokens() {
    let mut world = TestCluster::hospital().with_standbys();
    let (own, other) = (world.mint_standby("vn-3", "vn"), world.mint_standby("vn-4", "vn"));
    let removed = world.propose(manage(Action::RemoveMember(name("vn-3"))));
    let principal = "spiffe://hospital/agent/vn-3";
    assert!(removed.events.contains(&Event::Access(principal.into())));
    assert!(world.state.principals[principal].revoked);
    assert_eq!(world.redeem(&own, 9, 1, JoinKind::Agent).outcome, Err(Refusal::TokenInvalid));
    world.redeem(&other, 9, 1, JoinKind::Agent).outcome.unwrap();
}

#[test]
fn the_audit_record_covers_the_replication_state() {
    let world = TestCluster::hospital().with_standbys();
    let [short, long] = [1_000, 2_000].map(|duration_ms| {
        let paused = world.clone().propose(manage(Action::Pause { duration_ms }));
        reeve_domain::audit::decode(&paused.record.unwrap().canonical).unwrap()
    });
    assert_eq!(short.before, long.before);
    assert_ne!(short.after, long.after);
}

#[test]
fn a_standby_that_is_down_raises_no_critical_alert() {
    let alerts = |world: &TestCluster, agents: &[&str]| {
        let mut liveness = world.liveness_of(agents);
        liveness.agents.get_mut(&name("vn-1")).unwrap().audited = Some(Stamp(world.now));
        let seen = AlertInputs {
            liveness: &liveness,
            stats: &Default::default(),
            tenant_counts: &Default::default(),
        };
        let found = evaluate(&world.state, seen, AgeLimits { credential_ms: 0 }, Stamp(world.now));
        let mut kinds: Vec<Kind> = found.wrong.values().map(|alert| alert.kind).collect();
        kinds.retain(|kind| *kind != Kind::BackupStoreMissing);
        kinds.sort();
        kinds
    };
    let all = ["vn-1", "vn-2", "vn-3"];
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    assert_eq!(alerts(&world, &all), []);
    let mut updated = world.clone();
    updated.report_member("vn-2", |facts| facts.config.as_mut().unwrap().programs_replaced = true);
    assert_eq!(alerts(&updated, &all), [Kind::RestartPending]);
    assert_eq!(alerts(&world, &all[..2]), [Kind::NoSafeStandby, Kind::StandbyDown]);
    world.propose(manage(Action::Pause { duration_ms: 60_000 }));
    world.report_member("vn-2", |facts| facts.postgres_up = false);
    assert_eq!(alerts(&world, &all), [Kind::StandbyDown]);
    world.advance(elect());
    assert_eq!(alerts(&world, &all), [Kind::GroupWithoutPrimary, Kind::StandbyDown]);
}
