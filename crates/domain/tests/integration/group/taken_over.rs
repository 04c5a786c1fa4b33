//! Tests groups whose server Reeve has taken over: enrolment, the conversion of an external group, the certificate
//! that clients trust, consequences, and restores of the registry.

use std::sync::Arc;

use reeve_domain::access::principal::{MintToken, RedeemToken};
use reeve_domain::cluster::agent_record::{of_group, of_tenant, state_to};
use reeve_domain::cluster::registry_restore::RestoreOutcome;
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::group::config::{SettingState, SettingStatus};
use reeve_domain::group::external::ProviderCa;
use reeve_domain::group::primary_opening;
use reeve_domain::group::replication::Durability;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::taken_over::{self, Server, TakenOver};
use reeve_domain::machine::operation::Outcome;
use reeve_domain::relocation::server_settings;
use reeve_domain::tenant::resolve;
use reeve_domain::{Actor, Applied, Command, Event, Resolution, State, TenantId, digest};

use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::external::{self, PROVIDER_CA};
use crate::fixture::standbys::{confirm_admission, elect, manage};
use crate::fixture::{TestCluster, name};

const GROUP: &str = "vn-1";

/// The server that the external fixture describes, with this CA.
pub fn server(ca: Option<&str>) -> Server {
    let ca = ca.map(|pem| ProviderCa { sha256: digest::of_bytes(&[pem.as_bytes()]), pem: pem.to_owned() });
    Server { system_identifier: "7301".into(), ca: ca.map(Arc::new) }
}

fn mint(serial: u64, agent: &str, group: &str, region: &str, take_over: bool) -> Command {
    let Command::MintToken(token) = external::mint(serial, agent, group, region, false) else {
        panic!("the fixture builds another command");
    };
    Command::MintToken(MintToken { take_over, ..token })
}

fn redeem(serial: u64, take_over: Option<Server>) -> Command {
    let Command::RedeemToken(token) = external::redeem(serial, false) else {
        panic!("the fixture builds another command");
    };
    Command::RedeemToken(RedeemToken { take_over, ..token })
}

/// A sample of each field that takeovers add to the log.
pub fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("MintToken.take_over", mint(1, "vn-1", GROUP, "vn", true)),
        ("RedeemToken.take_over", redeem(1, Some(server(Some(PROVIDER_CA))))),
    ]
}

/// Invites an agent in the region vn, and lets it join. Returns the first refusal, if any.
fn join(
    world: &mut TestCluster,
    agent: &str,
    group: &str,
    take_over: bool,
    server: Option<Server>,
) -> Applied {
    let serial = world.serial;
    let minted = world.propose(mint(serial, agent, group, "vn", take_over));
    if minted.outcome.is_err() {
        return minted;
    }
    world.propose_as(Actor::Joiner, redeem(serial, server))
}

pub fn take_over(world: &mut TestCluster, agent: &str, group: &str, ca: Option<&str>) -> Applied {
    join(world, agent, group, true, Some(server(ca)))
}

/// Makes an ordinary group count as taken over.
pub fn mark_taken_over(world: &mut TestCluster, group: &str) {
    let record = TakenOver {
        cluster_id: world.state.cluster.id.clone(),
        system_identifier: "1".into(),
        agent: world.state.groups[&name(group)].primary.clone(),
        ca: None,
        client_epoch_offset: 0,
    };
    world.state.taken_over.insert(name(group), record);
}

fn founded() -> TestCluster {
    let mut world = TestCluster::default();
    world.found(&["vn", "eu"]);
    world.enrol("eu-1", "eu");
    world.up("eu-1", true);
    world
}

fn with_tenant(mut world: TestCluster) -> TestCluster {
    world.create(1, "cho-ray", "vn", None).outcome.unwrap();
    let id = world.operation(1);
    while let Some(applied) = world.report(&id, Outcome::Done) {
        applied.outcome.unwrap();
    }
    world
}

/// An external group with one tenant. Its agent old-2 has taken over from old-1.
fn external_group() -> TestCluster {
    let mut world = founded();
    world.add_external("old-1", GROUP, "vn");
    world.add_external("old-2", GROUP, "vn");
    world.propose(manage(Action::Switchover { target: name("old-2") })).outcome.unwrap();
    with_tenant(world)
}

/// A taken-over group with one tenant, whose agent can confirm and can have standbys.
fn taken(ca: Option<&str>) -> TestCluster {
    let mut world = founded();
    take_over(&mut world, "vn-1", GROUP, ca).outcome.unwrap();
    world.up("vn-1", true);
    let mut world = with_tenant(world);
    world.announce_current_agents();
    world
}

fn resolution(state: &State) -> Resolution {
    resolve::of(state, &state.tenants[&TenantId::from_random(1)])
}

fn trusted(state: &State) -> String {
    resolution(state).trust.pem(state).to_owned()
}

fn confirm(world: &mut TestCluster, agent: &str) {
    let command = confirm_admission(agent, world.state.revision);
    world.propose_as(Actor::Controller, command).outcome.unwrap();
}

#[track_caller]
fn assert_refused(applied: Applied, words: &str) {
    let why = applied.outcome.unwrap_err().to_string();
    assert!(why.contains(words), "{why}");
}

#[test]
fn a_takeover_needs_a_matching_token_group_and_server() {
    let mut world = taken(None);
    world.add_external("rds-1", "rds", "vn");
    world.enrol_external("new-1", "unreached", "vn").outcome.unwrap();
    world.add_external("far-1", "far", "eu");
    let same = || Some(server(None));
    let other = || Some(Server { system_identifier: "9".into(), ca: None });
    for (agent, group, has_flag, server, words) in [
        ("db", "db", true, None, "join with --take-over"),
        ("db", "db", false, same(), "create a token with --take-over"),
        ("db", GROUP, false, same(), "create a token with --take-over"),
        ("db", GROUP, true, same(), "vn-1 has already taken over"),
        ("db", "eu-1", true, same(), "runs its own PostgreSQL"),
        ("eu-1", "db", true, same(), "in group eu-1"),
        ("db", "unreached", true, same(), "has reached its server"),
        ("db", "far", true, same(), "is in region eu"),
        ("db", "rds", true, other(), "has another server"),
        ("vn-1", GROUP, true, other(), "has another server"),
    ] {
        let before = (world.state.groups.clone(), world.state.taken_over.clone());
        assert_refused(join(&mut world, agent, group, has_flag, server), words);
        assert_eq!((world.state.groups.clone(), world.state.taken_over.clone()), before, "{words}");
    }
    let state = &world.state;
    let kinds =
        [GROUP, "rds", "eu-1"].map(name).map(|group| (state.is_taken_over(&group), state.is_shared(&group)));
    assert_eq!(kinds, [(true, true), (false, true), (false, false)]);
}

#[test]
fn a_token_from_before_the_takeover_adds_no_standby() {
    let mut world = founded();
    world.propose(mint(900, "vn-2", GROUP, "vn", false)).outcome.unwrap();
    take_over(&mut world, "vn-1", GROUP, None).outcome.unwrap();
    world.announce_current_agents();
    assert!(world.propose_as(Actor::Joiner, redeem(900, None)).outcome.is_err());
    assert_eq!(world.state.groups[&name(GROUP)].members.len(), 1);
}

#[test]
fn a_conversion_replaces_the_agents_and_does_not_disturb_clients() {
    for agent in ["db", "old-2"] {
        let mut world = external_group();
        world.report_external("old-2", |facts| {
            external::server(facts).settings.insert("timezone".into(), "Asia/Ho_Chi_Minh".into());
        });
        let (before, epoch) = (resolution(&world.state), world.state.groups[&name(GROUP)].epoch);
        let applied = take_over(&mut world, agent, GROUP, Some(PROVIDER_CA));
        assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);

        let (state, after) = (&world.state, resolution(&world.state));
        let group = &state.groups[&name(GROUP)];
        assert_eq!((group.primary.as_str(), group.members.len()), (agent, 1));
        assert!(group.epoch > epoch && !state.is_external(&group.name) && after.serves());
        assert_eq!((after.epoch, after.write, after.trust), (before.epoch, before.write, before.trust));
        let tenant = &state.tenants[&TenantId::from_random(1)];
        assert_eq!(server_settings::of_tenant(state, tenant, "timezone"), Some("Asia/Ho_Chi_Minh"));
        for former in ["old-1", "old-2"] {
            let principal = &state.principals[&format!("spiffe://hospital/agent/{former}")];
            assert_eq!(
                (principal.revoked, principal.reenrolled_at.is_some()),
                (former != agent, former == agent)
            );
            assert!(applied.events.contains(&Event::Access(principal.id.clone())));
        }
        assert_refused(world.report_external(agent, |_| {}), "runs its own");
    }
}

#[test]
fn a_conversion_waits_for_operations_and_keeps_its_token() {
    let mut world = external_group();
    world.propose(mint(900, "db", GROUP, "vn", true)).outcome.unwrap();
    world.create(2, "bach-mai", "vn", None).outcome.unwrap();
    let id = world.operation(2);
    assert_refused(world.propose(mint(901, "db", GROUP, "vn", true)), id.as_str());
    assert_refused(world.propose_as(Actor::Joiner, redeem(900, Some(server(None)))), id.as_str());
    while world.report(&id, Outcome::Done).is_some() {}
    world.propose_as(Actor::Joiner, redeem(900, Some(server(None)))).outcome.unwrap();
}

#[test]
fn after_a_conversion_clients_wait_only_for_another_certificate_or_a_pending_resume() {
    for (ca, is_resumed, serves, is_new_epoch) in [
        (Some(PROVIDER_CA), true, false, false),
        (Some("another root of the same certificate"), false, true, true),
        (None, false, false, true),
    ] {
        let mut world = external_group();
        if is_resumed {
            world.suspend_and_resume(1).outcome.unwrap();
        }
        let before = resolution(&world.state).epoch;
        take_over(&mut world, "db", GROUP, ca).outcome.unwrap();
        let after = resolution(&world.state);
        assert_eq!((after.serves(), after.is_changing_primary()), (serves, !serves), "{ca:?}");
        assert_eq!(after.epoch.0, before.0 + u64::from(is_new_epoch), "{ca:?}");
        confirm(&mut world, "db");
        assert!(resolution(&world.state).serves());
        assert_eq!(trusted(&world.state), ca.unwrap_or("root"));
    }
}

#[test]
fn each_change_of_certificate_gives_clients_a_new_epoch() {
    type Change = fn(&mut TestCluster) -> Applied;
    let changes: [(Change, &str, bool); 7] = [
        (|world| join(world, "vn-2", GROUP, false, None), "root", true),
        (|world| join(world, "vn-3", GROUP, false, None), "root", false),
        (|world| world.propose(manage(Action::RemoveMember(name("vn-3")))), "root", false),
        (|world| world.propose(manage(Action::RemoveMember(name("vn-2")))), "kept", true),
        (|world| take_over(world, "vn-1", GROUP, Some("kept")), "kept", false),
        (|world| join(world, "vn-1", GROUP, false, Some(server(Some("renewed")))), "renewed", true),
        (|world| join(world, "vn-1", GROUP, false, None), "root", true),
    ];
    let mut world = taken(Some("kept"));
    let group_epoch = world.state.groups[&name(GROUP)].epoch;
    for (index, (change, ca, is_new_epoch)) in changes.into_iter().enumerate() {
        let (before, was_reeves) = (resolution(&world.state).epoch, trusted(&world.state) == "root");
        let applied = change(&mut world);
        assert!(applied.outcome.is_ok(), "{index}: {:?}", applied.outcome);
        let after = resolution(&world.state);
        assert_eq!((trusted(&world.state).as_str(), after.epoch > before), (ca, is_new_epoch), "{index}");
        assert!(applied.events.contains(&Event::Resolves(Box::new(after.clone()))), "{index}");
        let group = &world.state.groups[&name(GROUP)];
        let is_awaited = primary_opening::is_awaited(&world.state, group, &after.tenant);
        assert_eq!((is_awaited, group.epoch), (was_reeves != (ca == "root"), group_epoch), "{index}");
        confirm(&mut world, "vn-1");
    }
}

#[test]
fn another_host_never_counts_as_having_the_kept_certificate() {
    let mut world = taken(Some("kept")).with_standbys();
    world.advance(elect());
    world.promote().outcome.unwrap();
    world.propose(manage(Action::SetDurability(Some(Durability::Available)))).outcome.unwrap();
    for standby in ["vn-1", "vn-3"] {
        world.propose(manage(Action::RemoveMember(name(standby)))).outcome.unwrap();
    }
    assert_eq!(world.state.groups[&name(GROUP)].members.len(), 1);
    assert_eq!(trusted(&world.state), "root");
}

#[test]
fn a_first_standby_and_leaving_the_old_host_have_consequences() {
    fn kinds(all: impl IntoIterator<Item = Consequence>) -> Vec<Kind> {
        all.into_iter().map(|one| one.kind).collect()
    }
    let invited = |world: &TestCluster, group: &str, agent: &str| {
        kinds(taken_over::invitation_consequences(&world.state, &name(group), &name(agent)))
    };
    let of = |world: &TestCluster, action: Action| {
        kinds(taken_over::consequence(&world.state, &world.state.groups[&name(GROUP)], &action))
    };
    let switchover = || Action::Switchover { target: name("vn-2") };
    let removal = || Action::RemoveMember(name("vn-2"));
    for (ca, certificate) in [(None, vec![]), (Some("kept"), vec![Kind::ServerCertificate])] {
        let mut world = taken(ca);
        assert_eq!(invited(&world, GROUP, "vn-2"), [vec![Kind::OldUrls], certificate.clone()].concat());
        assert!(invited(&world, GROUP, "vn-1").is_empty() && invited(&world, "eu-1", "eu-2").is_empty());
        assert!(of(&world, switchover()).is_empty());

        world.add_standby("vn-2", "vn");
        assert!(invited(&world, GROUP, "vn-3").is_empty() && of(&world, Action::Resume).is_empty());
        assert_eq!(of(&world, switchover()), [Kind::OldUrls]);
        assert_eq!(of(&world, Action::Failover { target: None, accept_data_loss: true }), [Kind::OldUrls]);
        assert_eq!(of(&world, removal()), certificate);

        world.add_standby("vn-3", "vn");
        assert!(of(&world, removal()).is_empty());
        world.advance(elect());
        world.promote().outcome.unwrap();
        assert!(of(&world, Action::Switchover { target: name("vn-1") }).is_empty());
    }
}

#[test]
fn a_setting_that_the_agent_has_not_reported_is_unknown_and_not_reeves_default() {
    let mut world = taken(None);
    world.report_member("vn-1", |facts| {
        let status =
            SettingStatus { state: SettingState::Applied, running: "CET".into(), message: String::new() };
        facts.config.as_mut().unwrap().settings.insert("timezone".into(), status);
    });
    let tenant = &world.state.tenants[&TenantId::from_random(1)];
    let values =
        ["timezone", "datestyle"].map(|setting| server_settings::of_tenant(&world.state, tenant, setting));
    assert_eq!(values, [Some("CET"), None]);
}

#[test]
fn a_restored_registry_learns_of_a_takeover_from_the_agents_records() {
    let mut world = external_group();
    let while_external = world.state.clone();
    take_over(&mut world, "db", GROUP, Some("kept")).outcome.unwrap();
    let live = &world.state;
    let group = of_group(live, &live.groups[&name(GROUP)]);
    let all = group.into_iter().chain(of_tenant(live, &name(GROUP), &TenantId::from_random(1)));
    let held: Vec<_> = all.map(|record| state_to(live, &name("db"), live.clock, record)).collect();

    for snapshot in [&while_external, &founded().state] {
        let (state, restored) = merged(snapshot, held.clone());
        assert!(restored.verdicts.iter().all(|(verdict, _)| verdict.fate != RestoreOutcome::Fenced));
        assert!(state.external_groups.is_empty() && state.taken_over == live.taken_over);
        assert!(resolution(&state).serves() && resolution(&state).epoch > resolution(live).epoch);
        assert_eq!(trusted(&state), "kept");

        let mut next = TestCluster { state, ..TestCluster::default() };
        next.add_external("azure-1", "azure", "eu");
        assert_eq!(next.state.external_groups[&name("azure")].cluster_id, "c-1");
        assert_ne!(next.state.cluster.id, "c-1");
    }
}

#[test]
fn a_taken_over_group_is_read_as_it_was_written() {
    let mut world = external_group();
    take_over(&mut world, "db", GROUP, Some(PROVIDER_CA)).outcome.unwrap();
    crate::gold::check("state.v13/taken_over", &(world.state.taken_over, world.state.groups));
}
