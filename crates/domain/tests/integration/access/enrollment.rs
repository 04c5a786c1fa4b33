//! Enrollment tokens in the state machine.

use reeve_domain::access::identity::Command as IdentityCommand;
use reeve_domain::access::identity::enrollment::{Create, Enroll, OidcRule};
use reeve_domain::access::principal::JoinKind;
use reeve_domain::access::role::Role;
use reeve_domain::ids::TokenId;
use reeve_domain::{Actor, Command, Refusal, TenantId};

use crate::fixture::{TestCluster, name};

const PODS: &str = "spiffe://hospital/svc/pods";

fn id(number: u8) -> TokenId {
    TokenId::parse(&format!("{number:012}")).unwrap()
}

fn create(number: u8, tenants: &[u64], subject: Option<&str>) -> Command {
    Command::Identity(IdentityCommand::CreateEnrollmentToken(Box::new(Create {
        id: id(number),
        secret_hash: [number; 32],
        role: Role::Service,
        name: name("pods"),
        tenants: tenants.iter().copied().map(TenantId::from_random).collect(),
        oidc: subject.map(|subject| OidcRule {
            issuer: "https://id.example".into(),
            audience: "reeve".into(),
            subjects: [subject.to_owned()].into(),
            jwks: String::new(),
            ca_pem: String::new(),
        }),
        roots: [[7; 32]].into(),
    })))
}

fn enroll(number: u8, secret: u8, subject: Option<&str>) -> Command {
    Command::Identity(IdentityCommand::Enroll(Enroll {
        id: id(number),
        secret_hash: [secret; 32],
        subject: subject.map(str::to_owned),
    }))
}

fn revoke(number: u8) -> Command {
    Command::Identity(IdentityCommand::RevokeEnrollmentToken(id(number)))
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("Identity.CreateEnrollmentToken", create(1, &[1], Some("ehr"))),
        ("Identity.Enroll", enroll(1, 1, Some("ehr"))),
        ("Identity.RevokeEnrollmentToken", revoke(1)),
    ]
}

fn enrolls(world: &mut TestCluster, command: Command) -> bool {
    match world.propose_as(Actor::Joiner, command).outcome {
        Ok(_) => true,
        Err(Refusal::TokenInvalid) => false,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn replicas_enroll_until_their_token_or_their_principal_is_revoked() {
    let mut world = crate::backup::fixture::cluster();
    world.propose(create(1, &[], None)).outcome.unwrap();
    let principal = world.state.principals[PODS].clone();
    world.propose(create(2, &[], Some("ehr"))).outcome.unwrap();
    for (command, is_accepted) in [
        (enroll(1, 1, None), true),
        (enroll(1, 1, None), true),
        (enroll(1, 2, None), false),
        (enroll(2, 2, None), false),
        (enroll(2, 2, Some("lab")), false),
        (enroll(2, 2, Some("ehr")), true),
    ] {
        assert_eq!(enrolls(&mut world, command.clone()), is_accepted, "{command:?}");
    }
    world.propose(revoke(1)).outcome.unwrap();
    assert!(!enrolls(&mut world, enroll(1, 1, None)));
    assert_eq!(
        world.state.principals[PODS], principal,
        "the principal must stay unchanged, or its calls in progress would be refused"
    );

    world.propose(Command::RevokePrincipal { principal: PODS.into() }).outcome.unwrap();
    world.propose(create(3, &[], None)).outcome.unwrap();
    assert!(!enrolls(&mut world, enroll(2, 2, Some("ehr"))));
    assert!(enrolls(&mut world, enroll(3, 3, None)));
    assert!(
        world.state.principals[PODS].reenrolled_at.is_some(),
        "the new enrollment must be recorded, or certificates from before the revocation would work again"
    );
}

#[test]
fn a_new_token_cannot_reuse_a_name_to_give_it_access_to_more_tenants() {
    let mut world = crate::backup::fixture::cluster();
    world.propose(create(1, &[1], None)).outcome.unwrap();
    for tenants in [&[][..], &[2], &[1, 2]] {
        let refusal = world.propose(create(2, tenants, None)).outcome.unwrap_err();
        assert!(refusal.to_string().contains("choose another name"), "{refusal}");
    }
    world.mint("00000000ffff", Role::Service, "pods", None).outcome.unwrap();
    let refusal = world.redeem("00000000ffff", 9, 1, JoinKind::ServiceOrPerson).outcome.unwrap_err();
    assert!(refusal.to_string().contains("choose another name"), "{refusal}");
    world.propose(create(2, &[1], None)).outcome.unwrap();
}
