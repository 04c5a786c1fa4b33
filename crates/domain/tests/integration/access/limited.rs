//! People who are limited to some tenants.

use std::collections::BTreeSet;

use reeve_domain::access::identity::{Command as IdentityCommand, enrollment, sso};
use reeve_domain::access::principal::{JoinKind, MintToken};
use reeve_domain::access::role::{Role, Scope};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::ids::TokenId;
use reeve_domain::{Actor, Command, Refusal, TenantId};

use crate::access::identity::vera;
use crate::fixture::{TestCluster, name};

const LAN: &str = "spiffe://hospital/person/lan";

fn tenants(serials: &[u64]) -> BTreeSet<TenantId> {
    serials.iter().copied().map(TenantId::from_random).collect()
}

fn token_id(number: u8) -> String {
    format!("{number:012}")
}

fn invite(number: u8, serials: &[u64]) -> Command {
    Command::MintToken(MintToken {
        id: TokenId::parse(&token_id(number)).unwrap(),
        secret_hash: [number; 32],
        role: Role::Operator,
        name: name("lan"),
        region: None,
        group: None,
        tenants: tenants(serials),
        ttl_ms: 600_000,
        former: None,
        external: false,
        take_over: false,
    })
}

fn enrollment_token(serials: &[u64]) -> Command {
    Command::Identity(IdentityCommand::CreateEnrollmentToken(Box::new(enrollment::Create {
        id: TokenId::parse(&token_id(9)).unwrap(),
        secret_hash: [9; 32],
        role: Role::Operator,
        name: name("lan"),
        tenants: tenants(serials),
        oidc: None,
        roots: [[7; 32]].into(),
    })))
}

fn sign_in(secret: u8, serials: &[u64]) -> Command {
    let order = sso::SignIn { tenants: tenants(serials), ..vera(secret, Role::Operator) };
    Command::Identity(IdentityCommand::SignIn(order))
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    vec![("Identity.SignIn.tenants", sign_in(4, &[1]))]
}

#[test]
fn no_person_is_limited_while_a_node_might_not_enforce_it() {
    for (command, principal) in [
        (invite(1, &[1]), None),
        (enrollment_token(&[1]), Some(LAN.to_owned())),
        (sign_in(4, &[1]), Some(vera(4, Role::Operator).principal)),
    ] {
        let mut world = TestCluster::hospital();
        world.state.cluster.version = RELEASE_0_5 - 1;
        let refused = world.propose(command.clone()).outcome;
        if matches!(command, Command::Identity(IdentityCommand::CreateEnrollmentToken(_))) {
            assert!(refused.unwrap_err().to_string().contains("is for services only"));
        } else {
            assert!(matches!(refused, Err(Refusal::ClusterVersionTooLow { .. })), "{refused:?}");
        }
        world.state.cluster.version = RELEASE_0_5;
        world.propose(command).outcome.unwrap();
        if let Some(id) = principal {
            assert_eq!(world.state.principals.get(&id).unwrap().scope, Scope::Tenants(tenants(&[1])));
        }
    }
}

#[test]
fn a_new_token_for_a_limited_person_must_name_tenants() {
    let mut world = TestCluster::hospital();
    let enroll = |world: &mut TestCluster, number: u8, serials: &[u64]| -> Result<Scope, Refusal> {
        world.propose(invite(number, serials)).outcome?;
        world.redeem(&token_id(number), number, 1, JoinKind::ServiceOrPerson).outcome?;
        Ok(world.state.principals.get(LAN).unwrap().scope.clone())
    };
    assert_eq!(enroll(&mut world, 1, &[1]), Ok(Scope::Tenants(tenants(&[1]))));
    assert!(enroll(&mut world, 2, &[]).unwrap_err().to_string().contains("is limited to some"));
    assert!(world.propose(enrollment_token(&[])).outcome.is_err());
    assert_eq!(enroll(&mut world, 3, &[1, 2]), Ok(Scope::Tenants(tenants(&[1, 2]))));
    world.propose(Command::RevokePrincipal { principal: LAN.into() }).outcome.unwrap();
    assert_eq!(enroll(&mut world, 4, &[]), Ok(Scope::Fleet));
}

#[test]
fn a_sign_in_with_fewer_tenants_narrows_the_person_and_reinstating_keeps_the_limit() {
    let (mut world, id) = (TestCluster::hospital(), vera(4, Role::Operator).principal);
    let known = |world: &TestCluster| world.state.principals.get(&id).unwrap().clone();
    world.propose_as(Actor::Joiner, sign_in(4, &[])).outcome.unwrap();
    let before = known(&world);
    world.propose_as(Actor::Joiner, sign_in(5, &[1])).outcome.unwrap();
    assert!(known(&world).rev > before.rev, "the sessions with the former rights must end");
    world.propose(Command::RevokePrincipal { principal: id.clone() }).outcome.unwrap();
    world.propose(Command::Identity(IdentityCommand::Reinstate(id.clone()))).outcome.unwrap();
    assert_eq!(known(&world).scope, Scope::Tenants(tenants(&[1])));
}
