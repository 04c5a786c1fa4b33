//! `Resolve` and `BatchResolve` return the same error reason to a caller that requires a ready database.

use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::session_request::{Health, Message as Up};

use crate::api::tests::fake_agent::{FakeAgent, ONBOARD, onboarding, session_request, wait_for};
use crate::api::tests::*;

/// Calls `Resolve` and `BatchResolve`, and returns the outcome of each call as an error reason or "resolved".
async fn resolve_outcomes(world: &TestNode, require_ready: bool) -> [&'static str; 2] {
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    let single = v1::ResolveRequest { claim: slug("cho-ray"), require_ready, ..Default::default() };
    let among = v1::BatchResolveRequest {
        claims: slug("cho-ray").into_iter().collect(),
        require_ready,
        ..Default::default()
    };
    let single = resolver.resolve(single).await;
    let among = resolver.batch_resolve(among).await.unwrap().into_inner();
    let item = &among.items[0];
    assert_ne!(item.resolution.is_some(), item.reason != 0, "{item:?}");
    let among = match &item.resolution {
        Some(there) if there.write.is_some() => "resolved",
        Some(_) => "resolved, without a host",
        None => reeve_proto::error::reason_name(item.reason()),
    };
    [single.map_or_else(|status| reason(&status), |_| "resolved"), among]
}

/// Makes the agent report that PostgreSQL rejects the tenant's logins. Waits until the registry marks the tenant as
/// not ready.
async fn turned_away(world: &TestNode, hand: &mut FakeAgent, tenant: &str) {
    let not_ready = v1::NotReady {
        cause: v1::not_ready::Cause::TurnedAway.into(),
        detail: "28000".into(),
        ..Default::default()
    };
    let health = v1::TenantHealth {
        tenant_id: tenant.into(),
        tried: Some(prost_types::Duration::default()),
        not_ready: Some(not_ready),
        ..Default::default()
    };
    let health = Health { tenants: vec![health], ..Default::default() };
    hand.up.send(session_request(Up::Health(health))).await.unwrap();
    wait_for(world, |state| state.tenants.values().any(|tenant| tenant.unready.is_some())).await;
}

#[tokio::test]
async fn both_calls_give_the_same_reason_and_not_serving_takes_precedence() {
    let (world, mut hand, created) = onboarding("cho-ray").await;
    // A tenant does not serve while it is being onboarded.
    assert_eq!(resolve_outcomes(&world, true).await, ["TENANT_NOT_SERVING"; 2]);
    hand.carry_out(&ONBOARD).await;
    wait_for(&world, |state| state.open.is_empty()).await;
    assert_eq!(resolve_outcomes(&world, true).await, ["resolved"; 2]);

    turned_away(&world, &mut hand, &created.tenant.unwrap().id).await;
    assert_eq!(resolve_outcomes(&world, false).await, ["resolved"; 2]);
    assert_eq!(resolve_outcomes(&world, true).await, ["TENANT_NOT_READY"; 2]);

    let fence = v1::FenceGroupRequest {
        request_id: id(),
        group: "vn-1".into(),
        reason: "maintenance".into(),
        confirm: "vn-1".into(),
        ..Default::default()
    };
    let mut groups = GroupServiceClient::new(world.channel_as(ADMIN));
    groups.fence_group(fence).await.unwrap();
    // The group is fenced, so the tenant is neither ready nor serving. `TENANT_NOT_SERVING` takes precedence.
    assert!(world.state().tenants.values().any(|tenant| tenant.unready.is_some()));
    assert_eq!(resolve_outcomes(&world, true).await, ["TENANT_NOT_SERVING"; 2]);
    let shown = resolve_outcomes(&world, false).await;
    assert_eq!(shown, ["TENANT_NOT_SERVING", "resolved, without a host"]);
}
