//! A new watch begins with a listing of all its tenants. Each listing needs a permit, which limits how many listings
//! run at once. A watcher that stops reading loses its permit.

use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use reeve_proto::v1::watch_response::Event;
use tonic::Streaming;

use crate::api::tests::fake_agent::onboarding_in;
use crate::api::tests::*;
use crate::config::Limits;

/// A listing of this many tenants does not fit in a watcher's send buffers (a queue of 64 messages and a 32 KiB chunk).
const TENANTS: usize = 400;

async fn watch(channel: Channel) -> Streaming<v1::WatchResponse> {
    let request = v1::WatchRequest {
        bookmark_interval: prost_types::Duration::try_from(Duration::from_millis(100)).ok(),
        ..Default::default()
    };
    let mut resolver = ResolverServiceClient::new(channel);
    resolver.watch(request).await.unwrap().into_inner()
}

async fn next(watch: &mut Streaming<v1::WatchResponse>) -> Event {
    let message = tokio::time::timeout(TIMEOUT, watch.message()).await;
    let message = message.expect("no message arrived in time").unwrap();
    message.expect("the stream ended early").event.unwrap()
}

/// Reads a listing to its end, and returns the number of tenants.
async fn list(watch: &mut Streaming<v1::WatchResponse>) -> usize {
    let mut listed = 0;
    loop {
        match next(watch).await {
            Event::Initial(_) => listed += 1,
            Event::InitialDone(_) => return listed,
            Event::Bookmark(bookmark) => assert_eq!(bookmark.freshness.unwrap().revision, 0),
            other => panic!("{other:?} in a listing"),
        }
    }
}

async fn world(listings: usize, listings_per_principal: usize) -> TestNode {
    let limits = Limits { listings, listings_per_principal, ..Limits::default() };
    let (world, _hand, _) = onboarding_in(TestNode::with_limits(limits).await, "t-0").await;
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    for number in 1..TENANTS {
        tenants.create_tenant(wanted(&format!("t-{number}"))).await.unwrap();
    }
    world
}

#[tokio::test]
async fn all_concurrent_listings_complete() {
    let world = world(1, 1).await;
    let channel = world.channel_as(ADMIN);
    let listing = (0..40).map(|_| async {
        let mut stream = watch(channel.clone()).await;
        list(&mut stream).await
    });
    for listed in futures::future::join_all(listing).await {
        assert_eq!(listed, TENANTS);
    }
}

#[tokio::test]
async fn a_queued_watcher_gets_bookmarks_and_a_stalled_one_loses_its_permit() {
    let world = world(1, 1).await;
    let mut idle = watch(world.narrow_channel_as(ADMIN)).await;
    assert!(matches!(next(&mut idle).await, Event::Initial(_)));

    // The first watcher holds the only permit, so the second watcher must wait. It receives bookmarks while it waits.
    let mut waiting = watch(world.channel_as(ADMIN)).await;
    let Event::Bookmark(bookmark) = next(&mut waiting).await else {
        panic!("the second watcher did not wait")
    };
    assert_eq!(bookmark.freshness.unwrap().revision, 0);
    assert_eq!(list(&mut waiting).await, TENANTS);

    // By now the stalled watcher has lost its permit, and must start its listing again.
    loop {
        match next(&mut idle).await {
            Event::Initial(_) => {}
            Event::Lagged(lagged) => {
                assert_eq!(lagged.resume_after_revision, 0);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn one_principal_cannot_take_all_listing_permits() {
    let world = world(2, 1).await;
    let other = enrol(&world, v1::Role::Service, "ehr", &[]).await;
    // This watcher stops reading, and keeps its permit for a while. Later watchers of the same principal must queue.
    let mut idle = watch(world.narrow_channel_as(ADMIN)).await;
    assert!(matches!(next(&mut idle).await, Event::Initial(_)));
    let mut waiting = Vec::new();
    for _ in 0..3 {
        let mut more = watch(world.narrow_channel_as(ADMIN)).await;
        assert!(matches!(next(&mut more).await, Event::Bookmark(_)));
        waiting.push(more);
    }
    let mut quick = watch(other).await;
    let first = next(&mut quick).await;
    assert!(matches!(first, Event::Initial(_)), "the other principal had to wait: {first:?}");
    assert_eq!(list(&mut quick).await, TENANTS - 1);
}
