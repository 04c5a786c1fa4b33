//! A node serves the no-op benchmark RPC `Empty` only if the node's options enable it.

use reeve_proto::v1::bench_service_client::BenchServiceClient;
use tonic::Code;

use crate::api::Options;
use crate::api::tests::*;

#[tokio::test]
async fn the_empty_call_is_served_if_enabled() {
    let options = Options { empty: true, ..Options::default() };
    let world = TestNode::with(options).await;
    let empty = |channel| async move { BenchServiceClient::new(channel).empty(v1::EmptyRequest {}).await };
    empty(world.channel_as(ADMIN)).await.unwrap();

    // The empty call is authenticated and authorized like every other call.
    let auditor = enrol(&world, v1::Role::Auditor, "vera", &[]).await;
    assert_eq!(reason(&empty(auditor).await.unwrap_err()), "PERMISSION_DENIED");
    let nobody = empty(world.channel_as_nobody()).await.unwrap_err();
    assert_eq!(reason(&nobody), "UNAUTHENTICATED");
}

#[tokio::test]
async fn the_empty_call_does_not_exist_by_default() {
    let world = TestNode::founded().await;
    let mut admin = BenchServiceClient::new(world.channel_as(ADMIN));
    let refused = admin.empty(v1::EmptyRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
    assert_eq!(reason(&refused), "NOT_OFFERED");
    assert!(refused.message().contains("no such method"), "{refused:?}");
}
