//! Tests changes to a tenant's settings and claims. A claim is a name that resolves to the tenant, such as a domain.

use reeve_domain::cluster::registry_restore::RestoreConflict;
use reeve_domain::tenant::{CLAIMS_MAX, Setting, Update, resolve};
use reeve_domain::values::{Claim, Domain};
use reeve_domain::{Applied, Command, Event, Refusal, TenantId, audit};

use crate::fixture::TestCluster;

fn domain(text: &str) -> Claim {
    Claim::Domain(Domain::parse(text).unwrap())
}

fn update(serial: u64) -> Update {
    Update {
        tenant: TenantId::from_random(serial),
        etag: String::new(),
        display_name: None,
        labels: None,
        settings: None,
        claims: None,
    }
}

fn set_claims(world: &mut TestCluster, serial: u64, claims: &[Claim]) -> Applied {
    world.propose(Command::UpdateTenant(Update { claims: Some(claims.to_vec()), ..update(serial) }))
}

fn holder(world: &TestCluster, claim: &Claim) -> Option<String> {
    let found = resolve::by_claim(&world.state, claim).ok()?;
    Some(found.slug.to_string())
}

#[test]
fn a_removed_domain_stops_resolving_and_can_go_to_another_tenant() {
    let mut world = TestCluster::hospital();
    let (kept, moved) = (domain("kept.vn"), domain("moved.vn"));
    let added = set_claims(&mut world, 1, &[moved.clone(), kept.clone(), kept.clone()]);
    assert!(matches!(&added.events[..], [Event::Resolves(now)] if now.claims.len() == 3));
    assert_eq!(holder(&world, &moved).as_deref(), Some("cho-ray"));

    let removed = set_claims(&mut world, 1, std::slice::from_ref(&kept));
    assert!(matches!(&removed.events[..], [Event::Resolves(now)] if !now.claims.contains(&moved)));
    let record = audit::decode(&removed.record.unwrap().canonical).unwrap();
    assert_eq!(record.reason, "claims set; domains: [kept.vn]");
    assert_eq!(holder(&world, &moved), None);
    assert!(world.state.find_tenant("cho-ray").is_ok(), "the slug stays");

    set_claims(&mut world, 2, std::slice::from_ref(&moved));
    assert_eq!(holder(&world, &moved).as_deref(), Some("bach-mai"));
    assert_eq!(holder(&world, &kept).as_deref(), Some("cho-ray"));
}

#[test]
fn refused_claims_change_nothing() {
    let mut world = TestCluster::hospital();
    set_claims(&mut world, 1, &[domain("one.vn")]);
    set_claims(&mut world, 2, &[domain("two.vn")]);
    let mut before = world.state.clone();

    let taken = set_claims(&mut world, 2, &[domain("free.vn"), domain("one.vn")]);
    assert_eq!(taken.outcome, Err(Refusal::ClaimTaken(domain("one.vn"))));
    let many: Vec<Claim> = (0..CLAIMS_MAX).map(|n| domain(&format!("d{n}.vn"))).collect();
    let too_many = set_claims(&mut world, 2, &many);
    assert!(matches!(too_many.outcome, Err(Refusal::BadField { .. })));
    let stale = world.propose(Command::UpdateTenant(Update {
        etag: "stale".into(),
        claims: Some(Vec::new()),
        ..update(2)
    }));
    assert!(matches!(stale.outcome, Err(Refusal::EtagMismatch(_))));
    before.clock = world.state.clock;
    assert_eq!(world.state, before);
}

#[test]
fn a_tenant_can_resume_even_if_a_claim_that_a_registry_restore_withheld_was_added_by_hand() {
    let mut world = TestCluster::hospital();
    let tenant = TenantId::from_random(1);
    let mut disputed = world.state.tenant(&tenant).unwrap().clone();
    disputed.dispute =
        Some(Box::new(RestoreConflict { clashes: Vec::new(), claims: vec![domain("lost.vn")] }));
    world.state.tenants.insert(tenant.clone(), disputed.into());
    set_claims(&mut world, 1, &[domain("lost.vn")]);
    let etag = String::new();
    let resumed = world.propose(Command::ResumeTenant { tenant, etag });
    assert!(matches!(&resumed.events[..], [Event::Resolves(now)] if now.claims.len() == 2));
}

#[test]
fn watchers_get_changed_settings() {
    let mut world = TestCluster::hospital();
    let changed = world.propose(Command::UpdateTenant(Update {
        settings: Some([("beds".to_owned(), Setting::Int(900))].into()),
        ..update(1)
    }));
    assert!(
        matches!(&changed.events[..], [Event::Resolves(now)] if now.settings["beds"] == Setting::Int(900))
    );
}
