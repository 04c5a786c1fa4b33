//! A revocation ends what the revoked principal has created.

use reeve_domain::access::identity::revocation::{self, Access, Plan, Revoke};
use reeve_domain::access::identity::{self, Command as IdentityCommand, enrollment, profile, token};
use reeve_domain::access::principal::{JoinKind, MintToken};
use reeve_domain::access::role::Role;
use reeve_domain::cluster::version::{RELEASE_0_4, RELEASE_0_5, RaiseVersion};
use reeve_domain::consequence::Kind;
use reeve_domain::ids::TokenId;
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::credential::rotation_schedule::{Schedule, due};
use reeve_domain::tenant::credential::{Acknowledge, CredentialRead, Slot};
use reeve_domain::{Actor, Command, NodeId, Refusal, Stamp, TenantId, Versions};

use crate::fixture::{ADMIN, TestCluster, name};
use crate::stream::cdc;

/// The full id of a principal such as `person/vera`.
fn id(short: &str) -> String {
    format!("spiffe://hospital/{short}")
}

fn by(world: &mut TestCluster, actor: &str, command: Command) {
    world.propose_as(Actor::Principal(id(actor)), command).outcome.unwrap();
}

/// Creates a join token, and returns its id.
fn invite(world: &mut TestCluster, actor: &str, role: Role, who: &str) -> String {
    let token = format!("{:012x}", 0xb000 + world.serial);
    let command = MintToken {
        id: TokenId::parse(&token).unwrap(),
        secret_hash: [9; 32],
        role,
        name: name(who),
        region: (role == Role::Agent).then(|| name("vn")),
        group: None,
        tenants: Default::default(),
        ttl_ms: 600_000,
        former: None,
        external: false,
        take_over: false,
    };
    by(world, actor, Command::MintToken(command));
    token
}

fn enroll(world: &mut TestCluster, actor: &str, role: Role, who: &str) {
    let token = invite(world, actor, role, who);
    let kind = if role == Role::Agent { JoinKind::Agent } else { JoinKind::ServiceOrPerson };
    world.redeem(&token, 9, 1, kind).outcome.unwrap();
}

fn create_token(world: &mut TestCluster, actor: &str, token: &str) {
    let command = token::Create {
        name: name(token),
        secret_hash: [world.serial as u8; 32],
        role: Role::Admin,
        tenants: Default::default(),
        ttl_ms: 600_000,
    };
    by(world, actor, Command::Identity(IdentityCommand::CreateToken(command)));
}

/// Reads the password of the first tenant. Unless the process stays, it releases the password at once.
fn read_password(world: &mut TestCluster, actor: &str, stays: bool) {
    let (tenant, instance) = (TenantId::from_random(1), "p1".to_owned());
    let read =
        CredentialRead { tenant: tenant.clone(), slot: Slot::A, version: 1, instance: instance.clone() };
    by(world, actor, Command::ReadCredential(read));
    if !stays {
        by(world, actor, Command::AcknowledgeCredential(Acknowledge { tenant, version: 2, instance }));
    }
}

fn order(target: &str, keep: &[&str]) -> Revoke {
    Revoke {
        principal: id(target),
        keep: keep.iter().copied().map(id).collect(),
        owner: ADMIN.to_owned(),
        ends: String::new(),
    }
}

fn command(order: Revoke) -> Command {
    Command::Identity(IdentityCommand::Revoke(Box::new(order)))
}

/// Revokes a principal, and returns the plan that was made before.
fn revoke(world: &mut TestCluster, actor: &str, order: Revoke) -> Plan {
    let plan = revocation::plan(&world.state, Stamp(world.now), &id(actor), &order).unwrap();
    by(world, actor, command(Revoke { ends: plan.summary(), ..order }));
    plan
}

fn revoked(world: &TestCluster) -> Vec<&str> {
    let all = world.state.principals.values().filter(|known| known.revoked);
    all.map(|known| profile::short_id(&known.id)).collect()
}

fn kinds(list: &[Access]) -> Vec<&'static str> {
    list.iter().map(|one| one.kind.as_str()).collect()
}

fn consequences(plan: &Plan) -> Vec<Kind> {
    plan.consequences().iter().map(|one| one.kind).collect()
}

/// The tenants whose password would be rotated now, although scheduled rotation is off.
fn rotated(world: &TestCluster) -> Vec<TenantId> {
    let (tenant_counts, liveness) = (TenantCounts::of(&world.state), world.liveness_of(&["vn-1", "eu-1"]));
    let schedule = Schedule { every_ms: 0, at_once_max: 4 };
    due(&world.state, &tenant_counts, &liveness, &Default::default(), Stamp(world.now), schedule)
}

/// A cluster with three tenants, in which Ann has invited the admin Vera.
fn with_vera() -> TestCluster {
    let mut world = TestCluster::hospital();
    enroll(&mut world, "person/ann", Role::Admin, "vera");
    world
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let sample = Revoke { ends: "token/script".to_owned(), ..order("person/vera", &["svc/ehr"]) };
    vec![("Identity.Revoke", command(sample))]
}

#[test]
fn everything_that_a_person_created_ends_but_no_agent() {
    let mut world = with_vera();
    enroll(&mut world, "person/ann", Role::Service, "ehr");
    enroll(&mut world, "person/vera", Role::Service, "vera-sql");
    enroll(&mut world, "person/vera", Role::Agent, "vn-9");
    read_password(&mut world, "svc/vera-sql", false);
    create_token(&mut world, "person/vera", "script");
    let pods = enrollment::Create {
        id: TokenId::parse("00000000000e").unwrap(),
        secret_hash: [1; 32],
        role: Role::Service,
        name: name("pods"),
        tenants: Default::default(),
        oidc: None,
        roots: Default::default(),
    };
    by(&mut world, "token/script", Command::Identity(IdentityCommand::CreateEnrollmentToken(Box::new(pods))));
    let unused = [
        (invite(&mut world, "person/vera", Role::Admin, "spare"), JoinKind::ServiceOrPerson),
        (invite(&mut world, "person/vera", Role::Agent, "vn-8"), JoinKind::Agent),
        (invite(&mut world, "person/ann", Role::Admin, "vera"), JoinKind::ServiceOrPerson),
    ];
    assert!(rotated(&world).is_empty());

    let plan = revoke(&mut world, "person/ann", order("person/vera", &[]));
    let mut listed = kinds(&plan.ended);
    listed.dedup();
    assert_eq!(listed, ["identity", "api_token", "enrollment_token", "join_token", "password"]);
    assert!(plan.consequences().is_empty() && plan.remaining.is_empty(), "{plan:?}");
    assert_eq!(revoked(&world), ["person/vera", "svc/pods", "svc/vera-sql", "token/script"]);
    assert!(world.state.identities.enrollment_tokens.is_empty());
    assert_eq!(rotated(&world), [TenantId::from_random(1)]);
    let record = world.applied.last().unwrap().record.clone().unwrap();
    let reason = reeve_domain::audit::decode(&record.canonical).unwrap().reason;
    assert!(reason.starts_with("also ends svc/pods; svc/vera-sql; token/script"), "{reason}");
    for (token, kind) in unused {
        assert_eq!(world.redeem(&token, 9, 1, kind).outcome, Err(Refusal::TokenInvalid));
    }
}

#[test]
fn services_in_use_and_invited_people_are_consequences_unless_they_are_handed_over() {
    let mut world = with_vera();
    enroll(&mut world, "person/ann", Role::Admin, "cam");
    enroll(&mut world, "person/vera", Role::Admin, "bob");
    enroll(&mut world, "person/bob", Role::Service, "lab");
    enroll(&mut world, "person/vera", Role::Service, "ehr");
    read_password(&mut world, "svc/ehr", true);
    let plan = revoke(&mut world.clone(), "person/ann", order("person/vera", &[]));
    assert_eq!(consequences(&plan), [Kind::StopsServices, Kind::RevokesPeople]);
    let alone = plan.only(&id("person/vera"));
    assert!(alone.ended.is_empty());
    assert_eq!(kinds(&alone.remaining), ["identity", "identity", "identity", "password"]);

    let to = |owner: &str| Revoke { owner: id(owner), ..order("person/vera", &["person/bob", "svc/ehr"]) };
    for wrong in [to("person/vera"), to("svc/ehr"), order("person/vera", &["svc/typo"])] {
        assert!(matches!(world.propose(command(wrong)).outcome, Err(Refusal::BadField { .. })));
    }
    let plan = revoke(&mut world, "person/ann", to("person/cam"));
    assert!(plan.ended.is_empty() && plan.remaining.len() == 2, "{plan:?}");
    assert_eq!(revoked(&world), ["person/vera"]);
    assert!(rotated(&world).is_empty());
    assert!(
        identity::creators(&world.state, &id("person/bob")).contains(id("person/vera").as_str()),
        "a hand-over must not change who may approve whose requests"
    );

    assert!(revoke(&mut world, "person/ann", order("person/vera", &[])).ended.is_empty());
    revoke(&mut world, "person/ann", order("person/cam", &[]));
    assert_eq!(revoked(&world), ["person/bob", "person/cam", "person/vera", "svc/ehr", "svc/lab"]);
}

#[test]
fn rotating_a_password_that_was_handed_out_in_a_url_is_a_consequence() {
    let mut world = with_vera();
    enroll(&mut world, "person/vera", Role::Service, "vera-sql");
    read_password(&mut world, "svc/vera-sql", false);
    world.state.readers.saved.insert(TenantId::from_random(1), Stamp(world.now));
    let plan = revoke(&mut world, "person/ann", order("person/vera", &[]));
    assert_eq!(consequences(&plan), [Kind::StopsServices]);
    assert_eq!(rotated(&world), [TenantId::from_random(1)]);
}

#[test]
fn a_persons_change_streams_are_paused_unless_they_are_handed_over() {
    let mut world = cdc::world();
    enroll(&mut world, "person/ann", Role::Admin, "vera");
    enroll(&mut world, "person/ann", Role::Admin, "cam");
    for (number, creator) in [(1, "person/vera"), (2, "person/vera"), (3, "person/ann")] {
        by(&mut world, creator, cdc::create(cdc::own(number)));
    }
    let paused =
        |world: &TestCluster| [1, 2, 3].map(|number| world.state.cdc.definitions[&cdc::id(number)].paused);
    let keep = [cdc::id(2).to_string()].into();
    let plan = revoke(
        &mut world,
        "person/ann",
        Revoke { keep, owner: id("person/cam"), ..order("person/vera", &[]) },
    );
    assert_eq!([kinds(&plan.ended), kinds(&plan.remaining)], [["change_stream"], ["change_stream"]]);
    assert_eq!(consequences(&plan), [Kind::StopsServices]);
    assert_eq!(paused(&world), [true, false, false]);

    let again = revoke(&mut world, "person/ann", order("person/vera", &[]));
    assert!(again.consequences().is_empty(), "{again:?}");
    assert_eq!(paused(&world), [true, false, false]);
    revoke(&mut world, "person/ann", order("person/cam", &[]));
    assert_eq!(paused(&world), [true, true, false]);
}

#[test]
fn the_caller_and_the_last_admin_stay() {
    for actor in ["person/vera", "person/ann"] {
        let mut world = with_vera();
        let plan = revoke(&mut world, actor, order("person/ann", &[]));
        assert_eq!(revoked(&world), ["person/ann"]);
        assert_eq!(plan.remaining[0].id, id("person/vera"));
        let last = world.propose_as(Actor::Principal(id("person/vera")), command(order("person/vera", &[])));
        assert_eq!(last.outcome, Err(Refusal::LastAdmin(id("person/vera"))));
    }
}

#[test]
fn reusing_a_tokens_name_does_not_change_who_owns_what_it_enrolled() {
    let mut world = with_vera();
    create_token(&mut world, "person/vera", "script");
    enroll(&mut world, "token/script", Role::Service, "lab");
    world.propose(Command::RevokePrincipal { principal: id("token/script") }).outcome.unwrap();
    create_token(&mut world, "person/ann", "script");
    revoke(&mut world, "person/ann", order("person/vera", &[]));
    assert_eq!(revoked(&world), ["person/vera", "svc/lab"]);
}

#[test]
fn a_revocation_from_an_earlier_release_is_completed_as_far_as_the_records_go() {
    let mut world = with_vera();
    world.state.cluster.version = 9;
    enroll(&mut world, "person/vera", Role::Service, "old");
    world.state.cluster.version = RELEASE_0_4;
    enroll(&mut world, "person/vera", Role::Service, "vera-sql");
    read_password(&mut world, "svc/vera-sql", false);
    world.propose(Command::RevokePrincipal { principal: id("person/vera") }).outcome.unwrap();
    let known = [(NodeId(1), Versions::KNOWN)].into();
    world
        .propose_as(Actor::Controller, Command::RaiseVersion(RaiseVersion { to: RELEASE_0_5, known }))
        .outcome
        .unwrap();

    let plan = revoke(&mut world, "person/ann", order("person/vera", &[]));
    assert_eq!(revoked(&world), ["person/vera", "svc/vera-sql"]);
    assert_eq!(plan.unchecked, ["who enrolled svc/old, which earlier releases did not record"]);
    assert_eq!(rotated(&world).len(), 3, "the service may have read any of the passwords");
}
