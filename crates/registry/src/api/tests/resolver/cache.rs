//! Tests of caching in the `Resolve` RPC. The response omits the CA certificate if the caller already has it. The node
//! never returns an outdated response from its own cache.

use reeve_domain::digest;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;

use crate::api::tests::fake_agent::{FakeAgent, ONBOARD, onboarding, resolve, wait_for};
use crate::api::tests::*;

async fn serving() -> (TestNode, FakeAgent) {
    let (world, mut hand, _) = onboarding("cho-ray").await;
    hand.carry_out(&ONBOARD).await;
    wait_for(&world, |state| state.open.is_empty()).await;
    (world, hand)
}

/// Resolves `cho-ray` twice in a row, and returns the result or the error's reason.
async fn twice(channel: Channel) -> Result<v1::Resolution, &'static str> {
    let mut resolver = ResolverServiceClient::new(channel);
    let mut ask = async || {
        let answer = resolver.resolve(resolve("cho-ray")).await;
        let answer = answer.map_err(|status| reason(&status))?;
        Ok(answer.into_inner().resolution.unwrap())
    };
    let (first, second) = (ask().await, ask().await);
    assert_eq!(first, second);
    second
}

#[tokio::test]
async fn single_and_batch_resolves_omit_the_ca_only_if_the_caller_has_it() {
    let (world, _hand) = serving().await;
    let whole = twice(world.channel_as(ADMIN)).await.unwrap();
    assert_eq!(whole.server_ca_pem, world.state().cluster.root_ca_pem);
    let lean = v1::Resolution { server_ca_pem: String::new(), ..whole.clone() };
    assert_ne!(lean, whole);
    let named = digest::of_bytes(&[whole.server_ca_pem.as_bytes()]).to_vec();
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    for (known, expected) in [(named, &lean), (vec![7; 32], &whole), (vec![], &whole)] {
        let single = v1::ResolveRequest { known_ca_pem_sha256: known.clone(), ..resolve("cho-ray") };
        let among = v1::BatchResolveRequest {
            claims: slug("cho-ray").into_iter().collect(),
            known_ca_pem_sha256: known,
            ..Default::default()
        };
        let single = resolver.resolve(single).await.unwrap().into_inner();
        let among = resolver.batch_resolve(among).await.unwrap().into_inner();
        assert_eq!(single.resolution.as_ref(), Some(expected));
        assert_eq!(among.items[0].resolution.as_ref(), Some(expected));
    }
}

#[tokio::test]
async fn a_cached_resolution_is_not_sent_to_an_unauthorized_caller() {
    let (world, _hand) = serving().await;
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    tenants.create_tenant(wanted("bach-mai")).await.unwrap();
    let stranger = enrol(&world, v1::Role::Service, "ehr", &["bach-mai"]).await;
    twice(world.channel_as(ADMIN)).await.unwrap();
    assert_eq!(twice(stranger).await, Err("TENANT_NOT_FOUND"));
}

#[tokio::test]
async fn the_next_response_reflects_a_change_to_the_tenant_or_its_group() {
    let (world, _hand) = serving().await;
    let admin = || world.channel_as(ADMIN);
    let before = twice(admin()).await.unwrap();
    let rename = v1::UpdateTenantRequest {
        request_id: id(),
        tenant: Some(v1::Tenant {
            slug: "cho-ray".into(),
            display_name: "Chợ Rẫy".into(),
            ..Default::default()
        }),
        update_mask: vec!["display_name".into()],
        ..Default::default()
    };
    let renamed = TenantServiceClient::new(admin()).update_tenant(rename).await;
    let revision = renamed.unwrap().into_inner().revision;
    assert!(before.mod_revision < revision);
    assert_eq!(twice(admin()).await.unwrap().mod_revision, revision);

    let fence = v1::FenceGroupRequest {
        request_id: id(),
        group: "vn-1".into(),
        reason: "maintenance".into(),
        confirm: "vn-1".into(),
        ..Default::default()
    };
    GroupServiceClient::new(admin()).fence_group(fence).await.unwrap();
    assert_eq!(twice(admin()).await, Err("TENANT_NOT_SERVING"));
}
