//! Some commands change State in place instead of working on a copy. If such a command is refused, it must leave State
//! unchanged.

use reeve_domain::tenant::{LABELS_MAX, Update};
use reeve_domain::{Command, Event, TenantId};

use crate::fixture::TestCluster;

fn update(tenant: &TenantId) -> Update {
    Update {
        tenant: tenant.clone(),
        etag: String::new(),
        display_name: Some("Bệnh viện Chợ Rẫy".to_owned()),
        labels: None,
        settings: None,
        claims: None,
    }
}

#[test]
fn a_refused_update_leaves_the_state_as_it_was() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "cho-ray", "vn", None);
    let tenant = world.state.find_tenant("cho-ray").unwrap().id.clone();
    let too_many = (0..=LABELS_MAX).map(|number| (format!("l{number}"), String::new()));
    let refused = [
        Update { etag: "another".to_owned(), ..update(&tenant) },
        Update { labels: Some(too_many.collect()), ..update(&tenant) },
        update(&TenantId::from_random(77)),
    ];
    for command in refused {
        let mut before = world.state.clone();
        let applied = world.propose(Command::UpdateTenant(command));
        assert!(applied.outcome.is_err() && applied.record.is_none(), "{applied:?}");
        // Every log entry advances State's clock, even if its command is refused.
        before.clock = world.state.clock;
        assert_eq!(world.state, before);
    }
}

#[test]
fn the_audit_record_of_an_update_covers_the_tenant_before_and_after_the_change() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "cho-ray", "vn", None);
    let tenant = world.state.find_tenant("cho-ray").unwrap().id.clone();
    let revision = world.state.revision;
    let applied = world.propose(Command::UpdateTenant(update(&tenant)));
    assert_eq!(applied.revision, revision.next());
    assert_eq!(world.state.revision, applied.revision);
    assert!(
        matches!(&applied.events[..], [Event::Resolves(now)] if now.tenant == tenant && now.modified == applied.revision)
    );
    let record = applied.record.unwrap();
    let shown = reeve_domain::audit::decode(&record.canonical).unwrap();
    assert_ne!(shown.before, shown.after, "the display name is part of the tenant");
}
