//! A watcher that stops reading receives a `Lagged` event. It can resume without losing a change, and it does not
//! block other watchers (compare etcd 17529).

use futures::StreamExt as _;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use reeve_proto::v1::watch_response::Event;
use tonic::Streaming;

use crate::api::tests::fake_agent::onboarding;
use crate::api::tests::*;
use crate::watch::QUEUE_MAX;

/// Enough changes to fill a stream's send buffers and then exceed its maximum lag.
const CHANGES: usize = QUEUE_MAX + 400;

async fn watch(channel: Channel, after_revision: u64) -> Streaming<v1::WatchResponse> {
    let mut resolver = ResolverServiceClient::new(channel);
    let request = v1::WatchRequest { after_revision, ..Default::default() };
    resolver.watch(request).await.unwrap().into_inner()
}

/// Reads until `received` has `wanted` tenants. If a `Lagged` event ends the stream first, returns the revision after
/// which to resume.
async fn read(
    watch: &mut Streaming<v1::WatchResponse>,
    received: &mut Vec<(u64, String)>,
    wanted: usize,
) -> Option<u64> {
    while received.len() < wanted {
        let message = tokio::time::timeout(TIMEOUT, watch.message()).await;
        match message.expect("no message arrived in time").unwrap().unwrap().event.unwrap() {
            Event::Delta(delta) => {
                assert_eq!((delta.changed.len(), delta.removed_tenant_ids.len()), (1, 0));
                received.push((delta.revision, delta.changed[0].tenant_id.clone()));
            }
            Event::Lagged(lagged) => return Some(lagged.resume_after_revision),
            Event::Bookmark(_) => {}
            other => panic!("{other:?}"),
        }
    }
    None
}

#[tokio::test]
async fn a_slow_watcher_lags_and_resumes_while_others_receive_everything() {
    let (world, _hand, _) = onboarding("t").await;
    let after = world.state().revision.0;
    let mut quick = watch(world.channel_as(ADMIN), after).await;
    let mut slow = watch(world.narrow_channel_as(ADMIN), after).await;

    let tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    let creating = (0..CHANGES).map(|number| {
        let mut tenants = tenants.clone();
        async move { tenants.create_tenant(wanted(&format!("t-{number}"))).await }
    });
    let mut all = Vec::new();
    // Create only 100 tenants at a time, so that no call misses its deadline while it is queued.
    let creating = futures::stream::iter(creating)
        .buffer_unordered(100)
        .for_each(|created| async move { drop(created.unwrap()) });
    let ((), lagged) = tokio::join!(creating, read(&mut quick, &mut all, CHANGES));
    assert_eq!(lagged, None, "the fast watcher must not lag");

    let mut received = Vec::new();
    let resume_after =
        read(&mut slow, &mut received, CHANGES).await.expect("the slow watcher got no Lagged event");
    assert_eq!(received.last().map_or(after, |(revision, _)| *revision), resume_after);
    let mut again = watch(world.channel_as(ADMIN), resume_after).await;
    assert_eq!(read(&mut again, &mut received, CHANGES).await, None);
    assert_eq!(received, all, "nothing is missing, and nothing came twice");
}
