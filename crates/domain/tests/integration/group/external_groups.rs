//! Tests external groups, whose PostgreSQL server is run by a provider instead of by Reeve. Covers enrolment,
//! handovers to spare agents, server outages, tenant resolution and registry restores.

use reeve_domain::cluster::agent_record::{Statement, of_group, of_tenant, state_to};
use reeve_domain::cluster::registry_restore::RestoreOutcome;
use reeve_domain::group::external::handover::{self, GRACE_MS, REPEAT_MS, ReportedRole, Roles};
use reeve_domain::group::external::{CA_BYTES_MAX, CA_ONLY_LINE, ProviderCa, features};
use reeve_domain::group::replication::commands::{Action, Manage};
use reeve_domain::group::replication::{Advance, Cause, Role, Transition};
use reeve_domain::group::{Facts, Group, silence};
use reeve_domain::machine::operation::plan::{OperationDecision, decide_next, orders_for};
use reeve_domain::machine::operation::{self, Outcome};
use reeve_domain::tenant::resolve;
use reeve_domain::{Actor, Applied, Command, Epoch, Event, Resolution, Stamp, State, TenantId};

use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::external::{PROVIDER_CA, endpoint, mint, redeem, server};
use crate::fixture::standbys::confirm_admission;
use crate::fixture::{TestCluster, name};

/// A cluster with two groups: Reeve runs eu-1 itself, and rds is external.
/// The external group holds tenant 1. Its "acting" agent rds-1 manages the server, and the spare agent rds-2 can take
/// over.
fn fleet() -> TestCluster {
    let mut world = founded();
    world.add_external("rds-1", "rds", "vn");
    world.add_external("rds-2", "rds", "vn");
    world.create(1, "cho-ray", "vn", None).outcome.unwrap();
    finish(&mut world, 1);
    world
}

fn founded() -> TestCluster {
    let mut world = TestCluster::default();
    world.found(&["vn", "eu"]);
    world.enrol("eu-1", "eu");
    world.up("eu-1", true);
    world
}

fn finish(world: &mut TestCluster, serial: u64) {
    let id = world.operation(serial);
    while let Some(applied) = world.report(&id, Outcome::Done) {
        applied.outcome.unwrap();
    }
    assert_eq!(world.state.operations[&id].status, operation::Status::Done);
}

fn rds(state: &State) -> &Group {
    &state.groups[&name("rds")]
}

fn resolution(state: &State, serial: u64) -> Resolution {
    resolve::of(state, &state.tenants[&TenantId::from_random(serial)])
}

#[track_caller]
fn assert_refused(applied: Applied, words: &str) {
    let why = applied.outcome.unwrap_err().to_string();
    assert!(why.contains(words), "{why}");
}

fn manage(world: &mut TestCluster, action: Action) -> Applied {
    world.propose(Command::ManageReplication(Manage {
        group: name("rds"),
        action,
        reason: "new host".into(),
    }))
}

fn switch_to(world: &mut TestCluster, target: &str) -> Applied {
    let target = name(target);
    manage(world, Action::Switchover { target })
}

fn silence(world: &mut TestCluster, agent: &str) {
    let report = silence::Report { began: vec![name(agent)], ended: Vec::new() };
    world.propose_as(Actor::Controller, Command::ReportSilence(report));
}

fn plan(world: &TestCluster, reported: &[(&str, Role, u64)]) -> Option<Transition> {
    let role = |&(agent, role, for_ms): &(&str, Role, u64)| (name(agent), ReportedRole { role, for_ms });
    let roles: Roles = reported.iter().map(role).collect();
    handover::plan(&world.state, rds(&world.state), &roles, Stamp(world.now))
}

fn commit(world: &mut TestCluster, transition: Transition) -> Applied {
    let command = Advance {
        group: name("rds"),
        planned_at: rds(&world.state).modified,
        transition,
        unlogged_loss: None,
    };
    world.propose_as(Actor::Controller, Command::AdvanceReplication(command))
}

fn hand_over(to: &str, cause: Cause) -> Transition {
    Transition::HandOver { to: name(to), cause }
}

fn read_only(facts: &mut Facts) {
    facts.postgres_up = false;
    facts.system_identifier.clear();
    server(facts).problem = "it is read-only".into();
}

#[test]
fn the_first_agent_determines_whether_a_group_is_external() {
    let mut world = founded();
    // An external agent is refused if its token was created without `--external`. That token stays unused, and does
    // not stop the agent from joining with a correct token.
    world.propose(mint(1, "rds-1", "rds", "vn", false)).outcome.unwrap();
    assert_refused(world.propose_as(Actor::Joiner, redeem(1, true)), "a token with --external");
    world.propose(mint(2, "rds-1", "rds", "vn", true)).outcome.unwrap();
    assert_refused(world.propose_as(Actor::Joiner, redeem(2, false)), "postgres.mode");
    world.propose_as(Actor::Joiner, redeem(2, true)).outcome.unwrap();
    assert!(world.state.is_external(&name("rds")) && !world.state.is_external(&name("eu-1")));

    assert_refused(world.propose_as(Actor::Joiner, redeem(1, false)), "rds is external");
    assert_refused(world.propose(mint(3, "rds-2", "rds", "vn", false)), "rds is external");
    assert_refused(world.propose(mint(4, "eu-2", "eu-1", "eu", true)), "eu-1 runs its own");
    assert_refused(world.up("rds-1", true), "rds is external");
    assert_refused(world.report_external("eu-1", |_| {}), "eu-1 runs its own");
    assert_refused(world.enrol_external("rds-9", "rds", "eu"), "is in region vn");
    for spare in ["rds-2", "rds-3", "rds-4", "rds-5"] {
        world.add_external(spare, "rds", "vn");
    }
    assert_refused(world.enrol_external("rds-6", "rds", "vn"), "already has 5 agents");
    assert!(world.state.replication.is_empty() && world.state.encryption.unproven.is_empty());
}

#[test]
fn a_tenant_resolves_to_the_providers_endpoints_and_ca() {
    let mut world = fleet();
    world.create(2, "charite", "eu", None);
    let (external, own) = (resolution(&world.state, 1), resolution(&world.state, 2));
    assert_eq!(external.trust.pem(&world.state), PROVIDER_CA);
    assert_eq!(own.trust.pem(&world.state), "root");
    assert_eq!(*external.write, [endpoint("writer.example")]);
    let replicas = external.replicas.unwrap();
    assert_eq!(replicas.read, [endpoint("reader.example")]);
    assert!(replicas.members.is_empty());

    // A report that omits the CA or repeats the known CA changes nothing.
    let revision = world.state.revision;
    world.report_external("rds-1", |facts| server(facts).server_ca_pem.clear());
    world.report_external("rds-1", |_| {});
    assert_eq!(world.state.revision, revision);

    world.report_external("rds-2", |facts| server(facts).server_ca_pem = "next".into());
    assert_eq!(resolution(&world.state, 1).trust.pem(&world.state), PROVIDER_CA);
    let applied = world.report_external("rds-1", |facts| server(facts).server_ca_pem = "next".into());
    let changed = resolution(&world.state, 1);
    assert_eq!((changed.trust.pem(&world.state), changed.epoch), ("next", Epoch(2)));
    assert!(applied.events.contains(&Event::Resolves(Box::new(changed))));
}

#[test]
fn the_epoch_rises_only_when_the_acting_agent_reports_a_new_server_incarnation() {
    let mut world = fleet();
    for (agent, incarnation, is_up, epoch) in [
        ("rds-2", "2", true, 1),
        ("rds-1", "", true, 1),
        ("rds-1", "1", true, 1),
        ("rds-1", "2", false, 1),
        ("rds-1", "2", true, 2),
        ("rds-1", "2", true, 2),
    ] {
        world.report_external(agent, |facts| {
            facts.postgres_up = is_up;
            server(facts).incarnation = incarnation.into();
        });
        assert_eq!(rds(&world.state).epoch, Epoch(epoch), "{agent} {incarnation} {is_up}");
    }
}

#[test]
fn a_spare_takes_over_from_an_agent_that_is_silent_or_cannot_use_the_server() {
    use Role::{Primary, Standby, Stopped};
    let mut world = fleet();
    let stopped = Some(hand_over("rds-2", Cause::PrimaryStopped));
    for (acting, spare, expected) in [
        ((Primary, GRACE_MS), (Standby, GRACE_MS), None),
        ((Stopped, GRACE_MS), (Stopped, GRACE_MS), None),
        ((Stopped, 500), (Standby, GRACE_MS), None),
        // The server was down and is up again. The spare merely noticed this before the acting agent did, so the
        // spare must not take over.
        ((Stopped, 600_000), (Standby, 500), None),
        ((Stopped, GRACE_MS), (Standby, GRACE_MS), stopped),
    ] {
        let roles = [("rds-1", acting.0, acting.1), ("rds-2", spare.0, spare.1)];
        assert_eq!(plan(&world, &roles), expected, "{roles:?}");
    }
    commit(&mut world, hand_over("rds-2", Cause::PrimaryStopped)).outcome.unwrap();
    let back = [("rds-2", Stopped, GRACE_MS), ("rds-1", Standby, GRACE_MS)];
    assert_eq!(plan(&world, &back), None);

    let mut later = world.clone();
    later.now += REPEAT_MS;
    assert_eq!(plan(&later, &back), Some(hand_over("rds-1", Cause::PrimaryStopped)));

    silence(&mut world, "rds-2");
    assert_eq!(plan(&world, &[]), None);
    let lost = Some(hand_over("rds-1", Cause::PrimaryLost));
    assert_eq!(plan(&world, &[("rds-1", Standby, 0)]), lost);
}

#[test]
fn a_spare_on_another_server_never_takes_over() {
    type Change = fn(&mut Facts);
    let cases: [(Change, &str); 4] = [
        (|facts| facts.system_identifier = "9".into(), "another server"),
        (|facts| facts.system_identifier.clear(), "another server"),
        (|facts| server(facts).server_ca_pem = "other".into(), "another CA"),
        (read_only, "it is read-only"),
    ];
    for (change, why) in cases {
        let mut world = fleet();
        // This report from rds-1 has no system identifier. The spare's identifier must therefore be compared with the
        // identifier that rds-1 reported earlier.
        world.report_external("rds-1", read_only);
        silence(&mut world, "rds-1");
        world.report_external("rds-2", change);
        assert_eq!(plan(&world, &[("rds-2", Role::Standby, GRACE_MS)]), None, "{why}");
        assert_refused(switch_to(&mut world, "rds-2"), why);
        assert_refused(commit(&mut world, hand_over("rds-2", Cause::PrimaryLost)), why);
    }
}

#[test]
fn a_running_spare_that_cannot_take_over_raises_an_alert_with_the_reason() {
    use reeve_domain::monitoring::alert::Kind;
    use reeve_domain::monitoring::alert_rules::{AlertInputs, evaluate};
    use reeve_domain::monitoring::health::AgeLimits;
    use reeve_domain::tenant::counts::TenantCounts;

    type Change = fn(&mut Facts);
    let same: Change = |_| {};
    let ca_only: Change = |facts| server(facts).server_ca_pem.push_str("Verify: ca\n");
    let other_ca: Change = |facts| server(facts).server_ca_pem = "other".into();
    let cases: [(Change, Change, Option<&str>); 6] = [
        (same, same, None),
        (other_ca, other_ca, None),
        (same, ca_only, Some("server_verify = \"ca\", and the acting agent rds-1 has \"full\"")),
        (ca_only, same, Some("server_verify = \"full\", and the acting agent rds-1 has \"ca\"")),
        (same, other_ca, Some("another CA")),
        (same, |facts| facts.system_identifier = "9".into(), Some("another server")),
    ];
    for (acting, spare, why) in cases {
        let mut world = fleet();
        world.report_external("rds-1", acting).outcome.unwrap();
        world.report_external("rds-2", spare).outcome.unwrap();
        let inputs = AlertInputs {
            liveness: &world.liveness_of(&["eu-1", "rds-1", "rds-2"]),
            stats: &Default::default(),
            tenant_counts: &TenantCounts::of(&world.state),
        };
        let found = evaluate(&world.state, inputs, AgeLimits { credential_ms: 0 }, Stamp(world.now)).wrong;
        let alert = found.into_values().find(|alert| alert.kind == Kind::SpareAgentDown);
        let detail = alert.map(|alert| alert.detail);
        assert_eq!(detail.is_some(), why.is_some(), "{detail:?}");
        assert!(detail.unwrap_or_default().contains(why.unwrap_or_default()), "{why:?}");
    }
}

#[test]
fn open_steps_resume_on_the_new_acting_agent() {
    let mut world = fleet();
    world.create(2, "bach-mai", "vn", None);
    let id = world.operation(2);
    world.report(&id, Outcome::Done);
    let late = world.report_of(&id, Outcome::Failed).unwrap();
    switch_to(&mut world, "rds-2").outcome.unwrap();

    assert!(orders_for(&world.state, &name("rds-1")).is_empty());
    let orders = orders_for(&world.state, &name("rds-2"));
    assert_eq!((orders[0].step, orders[0].epoch), (1, Epoch(2)));
    assert!(resolution(&world.state, 1).serves());
    world.propose_report(late);
    finish(&mut world, 2);

    assert_refused(switch_to(&mut world, "rds-2"), "is the acting agent");
    assert_refused(manage(&mut world, Action::RemoveMember(name("rds-2"))), "is the acting agent");
    assert_refused(manage(&mut world, Action::Reinit(name("rds-1"))), "the provider's");
    manage(&mut world, Action::RemoveMember(name("rds-1"))).outcome.unwrap();
    assert_eq!(rds(&world.state).members.len(), 1);
    assert!(world.state.principals["spiffe://hospital/agent/rds-1"].revoked);
    assert!(world.state.replication.is_empty());
}

#[test]
fn an_operation_outlasts_an_outage_of_the_server() {
    let mut world = fleet();
    world.create(2, "bach-mai", "vn", None);
    let id = world.operation(2);
    // The server is down, but the agent has not reported that yet, so its step keeps being retried.
    for _ in 0..7 {
        let mut report = world.report_of(&id, Outcome::Retry).unwrap();
        report.code = "NOT_PRIMARY".into();
        world.propose_report(report).outcome.unwrap();
    }
    world.report_external("rds-1", read_only);
    let tries = |world: &TestCluster| world.state.operations[&id].steps[0].tries();
    assert_eq!(tries(&world), 8);
    for _ in 0..30 {
        world.now += 60_000;
        assert_refused(world.report(&id, Outcome::Failed).unwrap(), "is back");
        world.timeout(&id);
    }
    assert!(orders_for(&world.state, &name("rds-1")).is_empty());
    let (operation, liveness) = (&world.state.operations[&id], world.liveness_of(&["rds-1"]));
    let Some(OperationDecision::Wait(reason)) =
        decide_next(&world.state, operation, &liveness, Stamp(world.now))
    else {
        panic!("the operation should wait")
    };
    assert_eq!(reason.to_string(), "the external server of group rds: it is read-only");
    assert_refused(world.create(3, "hue", "vn", None), "vn");

    world.report_external("rds-1", |_| {});
    assert_eq!(tries(&world), 8);
    assert_eq!(orders_for(&world.state, &name("rds-1"))[0].attempt, 9);
    finish(&mut world, 2);
}

#[test]
fn a_resumed_tenant_waits_for_confirmation_from_the_current_acting_agent() {
    let mut world = fleet();
    let revision = world.suspend_and_resume(1).revision;
    switch_to(&mut world, "rds-2");
    assert!(resolution(&world.state, 1).is_changing_primary());
    let former = world.propose_as(Actor::Controller, confirm_admission("rds-1", revision));
    assert!(former.outcome.is_err() && !resolution(&world.state, 1).serves());
    world.propose_as(Actor::Controller, confirm_admission("rds-2", revision));
    assert!(resolution(&world.state, 1).serves());
}

fn records(state: &State, agent: &str) -> Vec<Statement> {
    let group = rds(state);
    let tenants = state.placed[&group.name].iter();
    let tenants = tenants.filter_map(|id| of_tenant(state, &group.name, id));
    let all = of_group(state, group).into_iter().chain(tenants);
    all.map(|record| state_to(state, &name(agent), state.clock, record)).collect()
}

#[test]
fn after_a_restore_of_the_registry_external_groups_keep_the_old_cluster_id() {
    let mut world = fleet();
    let with_group = world.state.clone();
    switch_to(&mut world, "rds-2").outcome.unwrap();
    let held = records(&world.state, "rds-2");
    assert!(!format!("{held:?}").contains(PROVIDER_CA));

    for (snapshot, statements, acting, has_ca) in [
        (&with_group, Vec::new(), "rds-1", true),
        (&with_group, held.clone(), "rds-2", true),
        (&founded().state, held, "rds-2", false),
    ] {
        let (state, restored) = merged(snapshot, statements);
        let mut fates = restored.verdicts.iter().map(|(verdict, _)| verdict.fate);
        assert!(fates.all(|fate| fate != RestoreOutcome::Fenced));
        assert_eq!(rds(&state).primary, name(acting));
        assert!(rds(&state).epoch > rds(&world.state).epoch && state.replication.is_empty());
        assert_eq!(resolution(&state, 1).serves(), has_ca);

        let mut next = TestCluster { state, ..TestCluster::default() };
        next.report_external(acting, |_| {}).outcome.unwrap();
        let served = resolution(&next.state, 1);
        assert!(served.serves() && served.trust.pem(&next.state) == PROVIDER_CA);
        next.add_external("azure-1", "azure", "eu");
        let marks: Vec<_> = next.state.external_groups.values().map(|e| &e.cluster_id).collect();
        assert_eq!(marks, ["c-1", "c-1"]);
        assert_ne!(next.state.cluster.id, "c-1");
    }
}

#[test]
fn an_external_group_is_read_as_it_was_written() {
    let mut world = fleet();
    switch_to(&mut world, "rds-2").outcome.unwrap();
    let stored = (world.state.external_groups, world.state.groups);
    crate::gold::check("state.v11/external_groups", &stored);
}

#[test]
fn no_feature_is_shown_as_working_while_the_account_lacks_admin_option() {
    let mut world = fleet();
    let has_usable =
        |state: &State| features::of_group(state, rds(state)).iter().any(|row| row.level.is_usable());
    assert!(has_usable(&world.state));
    world.report_external("rds-1", |facts| {
        server(facts).capabilities.insert(features::LACKS_ADMIN_OPTION.to_owned());
    });
    assert!(!has_usable(&world.state));
}

#[test]
fn a_ca_bundle_is_reduced_to_its_certificates() {
    let block = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
    let (a, b) = (block("QUFB"), block("QkI="));
    let key = block("S0VZ").replace("CERTIFICATE", "PRIVATE KEY");
    let saved = format!("\u{feff}# roots\n{b}{key}{a}{b}").replace('\n', "\r\n");
    assert_eq!(ProviderCa::parse(&saved).unwrap().pem, format!("{a}{b}"));
    assert_eq!(
        ProviderCa::parse(&format!("{b}{a}{CA_ONLY_LINE}")).unwrap().pem,
        format!("{a}{b}Verify: ca\n")
    );
    assert_eq!(ProviderCa::parse(&format!("{CA_ONLY_LINE}{a}")).unwrap().pem, a);
    for (text, why) in [
        (key, "no certificate"),
        (block("QUF"), "damaged"),
        (block("QU=B"), "damaged"),
        (a.replace("END", ""), "damaged"),
        (block(&"A".repeat(CA_BYTES_MAX)), "at most 262144"),
    ] {
        assert!(ProviderCa::parse(&text).unwrap_err().contains(why), "{why}");
    }
}
