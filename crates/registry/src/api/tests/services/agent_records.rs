//! Tests of when the registry sends a tenant's record to an agent, and when it wakes the agents' sessions.

use futures::FutureExt;
use reeve_domain::cluster::agent_record::{self, StatementBody};
use reeve_domain::values::Name;
use reeve_domain::{Revision, State, TenantId};
use reeve_proto::v1::tenant_service_client::TenantServiceClient;

use crate::api::services::agent::records::DeliveredRecords;
use crate::api::tests::fake_agent::{ONBOARD, onboarding, wait_for};
use crate::api::tests::*;

/// Scans `state` for tenant records that the agent does not have yet. Returns the tenant id and revision of each
/// record.
fn pending_records(delivered: &mut DeliveredRecords, state: &State) -> Vec<(TenantId, Revision)> {
    let agent = Name::parse("vn-1").unwrap();
    let group = state.group_of_agent(&agent).unwrap();
    let lacking = delivered.lacking(state, group).into_iter().flatten();
    let tenants = lacking.filter_map(|(revision, body)| match body {
        StatementBody::Hosts(hosted) => Some((hosted.id, revision)),
        StatementBody::Group(_) | StatementBody::Gone(_) => None,
    });
    tenants.collect()
}

#[tokio::test]
async fn a_tenants_record_is_sent_again_only_if_a_field_in_the_record_changes() {
    let (world, mut hand, created) = onboarding("cho-ray").await;
    hand.carry_out(&ONBOARD).await;
    let id = TenantId::parse(&created.tenant.unwrap().id).unwrap();
    let is_free = |state: &State| state.tenants[&id].operation.is_none();
    wait_for(&world, is_free).await;
    let mut delivered = DeliveredRecords::parse(&[]).unwrap();
    assert_eq!(pending_records(&mut delivered, &world.state()).len(), 1, "the first scan sends every record");
    assert!(pending_records(&mut delivered, &world.state()).is_empty());

    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    let renamed = v1::UpdateTenantRequest {
        request_id: crate::api::tests::id(),
        tenant: Some(v1::Tenant {
            id: id.to_string(), display_name: "Chợ Rẫy".into(), ..Default::default()
        }),
        update_mask: vec!["display_name".into()],
        ..Default::default()
    };
    let before = world.state().tenants[&id].modified;
    tenants.update_tenant(renamed).await.unwrap();
    assert!(world.state().tenants[&id].modified > before);
    assert!(
        pending_records(&mut delivered, &world.state()).is_empty(),
        "records do not include the display name"
    );

    let suspended = v1::SuspendTenantRequest {
        request_id: crate::api::tests::id(),
        tenant: id.to_string(),
        reason: "its contract ended".into(),
        ..Default::default()
    };
    tenants.suspend_tenant(suspended).await.unwrap();
    let now = world.state().tenants[&id].modified;
    assert_eq!(pending_records(&mut delivered, &world.state()), [(id.clone(), now)]);
}

#[tokio::test]
async fn agent_sessions_are_woken_by_steps_and_new_principals_but_not_by_a_suspension() {
    let (world, mut hand, created) = onboarding("cho-ray").await;
    let wakes = |since| world.node.consensus.wait_for_work(since).now_or_never().is_some();
    let before = world.state().revision;
    hand.carry_out(&ONBOARD).await;
    assert!(wakes(before), "a finished step must wake the sessions");

    let before = world.state().revision;
    let suspended = v1::SuspendTenantRequest {
        request_id: crate::api::tests::id(),
        tenant: created.tenant.unwrap().id,
        ..Default::default()
    };
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    tenants.suspend_tenant(suspended).await.unwrap();
    assert!(world.state().revision > before && !wakes(before));

    enrol(&world, v1::Role::Auditor, "minh", &[]).await;
    assert!(wakes(before), "a new principal must wake the sessions");
}

#[tokio::test]
async fn a_changed_locale_reaches_only_an_agent_that_can_read_it() {
    let (world, _hand, created) = onboarding("cho-ray").await;
    let id = TenantId::parse(&created.tenant.unwrap().id).unwrap();
    let before = world.state();
    let mut after = before.clone();
    after.locales.insert(id.clone(), "vi-VN".to_owned());
    std::sync::Arc::make_mut(after.tenants.get_mut(&id).unwrap()).modified = before.revision.next();
    let group = after.group_of_agent(&Name::parse("vn-1").unwrap()).unwrap();
    for (capability, expected) in [(agent_record::CAPABILITY, Some("vi-VN")), ("usage", None)] {
        let facts = v1::MemberFacts { steps: vec![capability.to_owned()], ..Default::default() };
        let mut delivered = DeliveredRecords::parse(&[]).unwrap().for_agent(Some(&facts));
        delivered.lacking(&before, group);
        let sent = delivered.lacking(&after, group).concat();
        let [(_, StatementBody::Hosts(hosted))] = sent.as_slice() else { panic!("{sent:?}") };
        assert_eq!(hosted.registered.as_ref().map(|known| known.locale.as_deref().unwrap()), expected);
    }
}
