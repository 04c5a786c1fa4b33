//! Watch streams: resuming, compaction, revocation, bookmarks and limited scopes.

use reeve_proto::v1::access_service_client::AccessServiceClient;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::watch_response::Event;
use tonic::Streaming;

use crate::api::tests::fake_agent::{ONBOARD, onboarding, resolve, wait_for};
use crate::api::tests::*;

async fn next(watch: &mut Streaming<v1::WatchResponse>) -> Result<Event, Status> {
    let message =
        tokio::time::timeout(TIMEOUT, watch.message()).await.expect("no message arrived in time")?;
    Ok(message.expect("the stream ended early").event.expect("the message has no event"))
}

/// The next event that is not a bookmark.
async fn news(watch: &mut Streaming<v1::WatchResponse>) -> Event {
    loop {
        match next(watch).await.unwrap() {
            Event::Bookmark(_) => {}
            event => return event,
        }
    }
}

#[tokio::test]
async fn a_resumed_watch_gets_each_later_change_exactly_once() {
    let (world, mut hand, _) = onboarding("cho-ray").await;
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    let mut first = resolver.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    assert!(matches!(next(&mut first).await.unwrap(), Event::Initial(_)));
    let Event::InitialDone(done) = next(&mut first).await.unwrap() else { panic!("expected InitialDone") };
    drop(first);

    hand.carry_out(&ONBOARD).await;
    let mut groups = GroupServiceClient::new(world.channel_as(ADMIN));
    let fence = v1::FenceGroupRequest {
        request_id: id(),
        group: "vn-1".into(),
        reason: "maintenance".into(),
        confirm: "vn-1".into(),
        ..Default::default()
    };
    let fenced = groups.fence_group(fence).await.unwrap().into_inner().group.unwrap();
    assert_eq!((fenced.fenced, fenced.epoch), (true, 2));

    let again = v1::WatchRequest { after_revision: done.revision, ..Default::default() };
    let mut second = resolver.watch(again).await.unwrap().into_inner();
    let (mut last, mut hosts) = (done.revision, Vec::new());
    loop {
        let Event::Delta(delta) = news(&mut second).await else { panic!("expected Delta") };
        assert!(delta.revision > last);
        last = delta.revision;
        let resolution = &delta.changed[0];
        hosts.push(resolution.write.is_some());
        if resolution.epoch == 2 {
            break;
        }
    }
    assert_eq!(
        hosts.iter().filter(|named| **named).count(),
        1,
        "a host is sent only while the tenant serves"
    );
    assert_eq!(hosts.last(), Some(&false));
    let refused = resolver.resolve(resolve("cho-ray")).await.unwrap_err();
    assert_eq!(reason(&refused), "TENANT_NOT_SERVING");

    // A watcher can resume from a bookmark's revision.
    let bookmark = loop {
        if let Event::Bookmark(bookmark) = next(&mut second).await.unwrap() {
            let freshness = bookmark.freshness.unwrap();
            assert_eq!(freshness.stale, freshness.staleness.is_none());
            // While another change is in flight, a bookmark's staleness is unknown. Wait for a fresh bookmark.
            if !freshness.stale {
                break freshness;
            }
        }
    };
    assert!(bookmark.revision >= last);
    wait_for(&world, |state| state.revision.0 >= last).await;
}

#[tokio::test]
async fn a_watch_from_before_the_retained_history_gets_a_compacted_event() {
    let world = TestNode::founded().await;
    world.node.hub.restart_after(reeve_domain::Revision(50));
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    let old = v1::WatchRequest { after_revision: 7, ..Default::default() };
    let mut watch = resolver.watch(old).await.unwrap().into_inner();
    let Event::Compacted(compacted) = next(&mut watch).await.unwrap() else { panic!("expected Compacted") };
    assert_eq!(compacted.oldest_revision, 51);
    assert!(watch.message().await.unwrap().is_none());
}

#[tokio::test]
async fn a_revoked_watchers_stream_ends_with_principal_revoked() {
    let world = TestNode::founded().await;
    let mut resolver = ResolverServiceClient::new(enrol(&world, v1::Role::Service, "ehr", &[]).await);
    let mut watch = resolver.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    assert!(matches!(watch.message().await.unwrap().unwrap().event, Some(Event::InitialDone(_))));
    let mut access = AccessServiceClient::new(world.channel_as(ADMIN));
    let revoke = |who: &str| v1::RevokePrincipalRequest {
        request_id: id(),
        principal_id: who.into(),
        reason: "left".into(),
        confirm: who.into(),
        ..Default::default()
    };
    access.revoke_principal(revoke("spiffe://hospital/svc/ehr")).await.unwrap();
    let ended = loop {
        match tokio::time::timeout(TIMEOUT, watch.message()).await.expect("the stream did not end") {
            Ok(message) => assert!(matches!(message.unwrap().event, Some(Event::Bookmark(_)))),
            Err(status) => break status,
        }
    };
    assert_eq!(reason(&ended), "PRINCIPAL_REVOKED");
    assert_eq!(reason(&resolver.resolve(resolve("x")).await.unwrap_err()), "PRINCIPAL_REVOKED");
    assert_eq!(reason(&access.revoke_principal(revoke(ADMIN)).await.unwrap_err()), "LAST_ADMIN");
}

/// A watcher may resume on a node that has not yet reached the watcher's revision. That node must return
/// `NOT_CAUGHT_UP`, and must not send old changes (compare etcd 20221).
#[tokio::test]
async fn a_watch_from_a_revision_ahead_of_this_node_fails_with_not_caught_up() {
    let world = TestNode::founded().await;
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    let ahead = v1::WatchRequest { after_revision: world.state().revision.0 + 1_000, ..Default::default() };
    let mut watch = resolver.watch(ahead).await.unwrap().into_inner();
    let refused = next(&mut watch).await.unwrap_err();
    assert_eq!(reason(&refused), "NOT_CAUGHT_UP");
    assert!(reeve_proto::error::info(&refused).retry_after.is_some());
}

/// Before a node delivers a change, it checks the watcher's rights against a `State` that includes the change. The
/// hub, which distributes changes to watchers, can receive a change before that `State` is published. The delivery
/// must then wait. Compare GHSA-xg4h-6gfc-h4m8.
#[tokio::test]
async fn a_change_is_not_delivered_to_a_watcher_that_is_revoked_at_the_same_revision() {
    let world = TestNode::founded().await;
    let mut resolver = ResolverServiceClient::new(enrol(&world, v1::Role::Service, "ehr", &[]).await);
    let mut watch = resolver.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    assert!(matches!(next(&mut watch).await.unwrap(), Event::InitialDone(_)));

    // Make the hub publish an event for the next revision, before the State of that revision exists.
    let gone = reeve_domain::TenantId::parse("t_000000000000").unwrap();
    let upcoming = world.state().revision.next();
    world.node.hub.publish(upcoming, vec![reeve_domain::Event::Gone(gone)]);
    let mut groups = GroupServiceClient::new(world.channel_as(ADMIN));
    for _ in 0..20 {
        groups.list_regions(v1::ListRegionsRequest::default()).await.unwrap();
    }
    // The command that creates that revision revokes the watcher's principal.
    let mut access = AccessServiceClient::new(world.channel_as(ADMIN));
    let revoke = v1::RevokePrincipalRequest {
        request_id: id(),
        principal_id: "spiffe://hospital/svc/ehr".into(),
        reason: "left".into(),
        confirm: "spiffe://hospital/svc/ehr".into(),
        ..Default::default()
    };
    access.revoke_principal(revoke).await.unwrap();
    let ended = loop {
        match next(&mut watch).await {
            Ok(Event::Bookmark(bookmark)) => assert!(bookmark.freshness.unwrap().revision < upcoming.0),
            Ok(event) => panic!("the revoked watcher received {event:?}"),
            Err(status) => break status,
        }
    };
    assert_eq!(reason(&ended), "PRINCIPAL_REVOKED");
}

/// A stream still gets bookmarks when none of the changes concern its tenants (compare etcd 15220).
#[tokio::test]
async fn a_stream_gets_bookmarks_when_no_change_concerns_its_tenants() {
    let world = TestNode::founded().await;
    let mut groups = GroupServiceClient::new(world.channel_as(ADMIN));
    for number in 0..10 {
        let region = v1::CreateRegionRequest {
            request_id: id(),
            region: Some(v1::Region { name: format!("r-{number}"), ..Default::default() }),
            ..Default::default()
        };
        groups.create_region(region).await.unwrap();
    }
    let created = world.state().revision;
    let mut resolver = ResolverServiceClient::new(world.channel_as(ADMIN));
    let behind = v1::WatchRequest {
        after_revision: 2,
        bookmark_interval: prost_types::Duration::try_from(Duration::from_millis(100)).ok(),
        ..Default::default()
    };
    let mut watch = resolver.watch(behind).await.unwrap().into_inner();
    loop {
        match next(&mut watch).await.unwrap() {
            Event::Bookmark(bookmark) if bookmark.freshness.unwrap().revision >= created.0 => break,
            Event::Bookmark(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Watchers that may see the whole fleet share one encoded message. A watcher with a limited scope gets a separate
/// message, which contains only the tenants in its scope.
#[tokio::test]
async fn a_limited_watcher_gets_only_its_tenants_while_others_get_all() {
    let (world, mut hand, _) = onboarding("cho-ray").await;
    let scoped = enrol(&world, v1::Role::Service, "ehr", &["cho-ray"]).await;
    let whole = enrol(&world, v1::Role::Service, "lab", &[]).await;
    let after_revision = world.state().revision.0;
    let mut streams = Vec::new();
    for channel in [scoped, whole, world.channel_as(ADMIN)] {
        let request = v1::WatchRequest { after_revision, ..Default::default() };
        let mut resolver = ResolverServiceClient::new(channel);
        streams.push(resolver.watch(request).await.unwrap().into_inner());
    }
    let mut tenants =
        reeve_proto::v1::tenant_service_client::TenantServiceClient::new(world.channel_as(ADMIN));
    hand.carry_out(&ONBOARD).await;
    tenants.create_tenant(wanted("bach-mai")).await.unwrap();
    let suspend =
        v1::SuspendTenantRequest { request_id: id(), tenant: "cho-ray".into(), ..Default::default() };
    tenants.suspend_tenant(suspend).await.unwrap();

    let mut received = Vec::new();
    for stream in &mut streams {
        let (mut slugs, mut has_served) = (Vec::new(), false);
        loop {
            let Event::Delta(delta) = news(stream).await else { panic!("expected Delta") };
            let changed = &delta.changed[0];
            slugs.push(changed.slug.clone());
            if changed.slug == "cho-ray" {
                if has_served && changed.write.is_none() {
                    break;
                }
                has_served |= changed.write.is_some();
            }
        }
        received.push(slugs);
    }
    assert!(received[0].iter().all(|slug| slug == "cho-ray"), "{received:?}");
    assert!(received[1].contains(&"bach-mai".to_owned()));
    assert_eq!(received[1], received[2]);
}
