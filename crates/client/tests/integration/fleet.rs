//! Tests how the `Fleet` client resolves tenants from its cache and follows the registry's watch stream. Also tests
//! the fallback to expired entries while the registry is unreachable.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use prost::Message;
use reeve_client::{
    Error, Fleet, Selector,
    v1::{self, tenant::State, watch_response as event, watch_response::Event},
};
use tokio::sync::mpsc;
use tonic::Status;

use crate::support::*;

fn resolution(state: State, mod_revision: u64) -> v1::Resolution {
    v1::Resolution {
        tenant_id: "t_0123456789ab".into(),
        slug: "cho-ray".into(),
        state: state.into(),
        epoch: 1,
        placement_number: 1,
        database: "t_0123456789ab".into(),
        role: "t_0123456789ab_a".into(),
        credential_version: 1,
        write: Some(v1::Endpoint { network: "default".into(), host: "db".into(), port: 5432 }),
        claims: vec![v1::Claim { kind: v1::claim::Kind::Slug.into(), key: "cho-ray".into() }],
        mod_revision,
        ..Default::default()
    }
}

fn answer(state: State, staleness: Option<Duration>) -> v1::ResolveResponse {
    let staleness = staleness.map(|s| s.try_into().unwrap());
    let stale = staleness.is_none();
    let freshness = v1::Freshness { revision: 9, staleness, stale, node_id: 1 };
    v1::ResolveResponse {
        resolution: Some(resolution(state, 5)),
        freshness: Some(freshness),
        explanation: Vec::new(),
    }
}

fn fleet(cluster: &Cluster, nodes: &[&Node], watch: bool) -> Fleet {
    let nodes = nodes.iter().map(|node| node.addr());
    Fleet::builder().nodes(nodes).credentials(cluster.client()).watch(watch).build().unwrap()
}

/// Starts a node whose responses do not report their staleness. While the returned flag is set, the node answers
/// UNAVAILABLE.
async fn sometimes_down(cluster: &Cluster) -> (Node, Arc<Mutex<bool>>) {
    let down = Arc::new(Mutex::new(false));
    let (is_down, old) = (down.clone(), answer(State::Active, None));
    let handler: Handler = Arc::new(move |_, _| {
        let answer = match *is_down.lock().unwrap() {
            true => Err(Status::unavailable("down")),
            false => Ok(one(frame(&old))),
        };
        Box::pin(async move { answer })
    });
    (cluster.node(1, handler).await, down)
}

fn cho_ray() -> Selector {
    Selector::slug("cho-ray").unwrap()
}

#[tokio::test]
async fn concurrent_resolves_make_one_call() {
    let cluster = Cluster::new();
    let node = cluster.node(1, table([("Resolve", answer(State::Active, Some(Duration::ZERO)))])).await;
    let fleet = fleet(&cluster, &[&node], false);
    let selector = cho_ray();
    let all = futures::future::join_all((0..50).map(|_| fleet.resolve(&selector))).await;
    assert!(all.iter().all(Result::is_ok));
    assert_eq!(node.calls(), 1);
}

#[tokio::test]
async fn active_tenant_is_served_while_the_registry_is_unreachable() {
    let cluster = Cluster::new();
    let (node, down) = sometimes_down(&cluster).await;
    let fleet = fleet(&cluster, &[&node], false);
    fleet.resolve(&cho_ray()).await.unwrap();
    fleet.resolve(&cho_ray()).await.unwrap();
    assert_eq!(node.calls(), 2, "a response of unknown staleness must not be reused");
    *down.lock().unwrap() = true;
    fleet.resolve(&cho_ray()).await.unwrap();
    let never_seen = fleet.resolve(&Selector::slug("lab").unwrap()).await;
    assert!(matches!(never_seen, Err(Error::Retry(_))), "{never_seen:?}");
}

#[tokio::test]
async fn during_a_registry_outage_all_callers_are_served_and_only_one_probes() {
    let cluster = Cluster::new();
    let (node, down) = sometimes_down(&cluster).await;
    let fleet = fleet(&cluster, &[&node], false);
    let selector = cho_ray();
    fleet.resolve(&selector).await.unwrap();
    *down.lock().unwrap() = true;
    let before = node.calls();
    for _ in 0..2 {
        let all = futures::future::join_all((0..50).map(|_| fleet.resolve(&selector))).await;
        assert!(all.iter().all(Result::is_ok));
    }
    // At most two of the 100 lookups call the node, and each of those retries a few times.
    let calls = node.calls() - before;
    assert!((1..30).contains(&calls), "{calls} calls for 100 requests");
    *down.lock().unwrap() = false;
    let answered = async {
        while fleet.resolve(&selector).await.is_ok() && node.calls() - before == calls {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let back = tokio::time::timeout(Duration::from_secs(30), answered).await;
    back.expect("the node is called again after it recovers");
}

#[tokio::test]
async fn response_older_than_the_cache_is_ignored() {
    let cluster = Cluster::new();
    let of = |tenant: &str, revision: u64| {
        let mut answer = answer(State::Active, None);
        let resolution = answer.resolution.as_mut().unwrap();
        (resolution.tenant_id, resolution.mod_revision) = (tenant.into(), revision);
        answer.freshness.as_mut().unwrap().revision = revision;
        answer
    };
    // The second response is from a lagging node, on which the slug still belongs to its previous tenant.
    let answers = [of("t_00000000000b", 100), of("t_00000000000a", 90)];
    let calls = Mutex::new(answers.into_iter());
    let handler: Handler = Arc::new(move |_, _| {
        let answer = calls.lock().unwrap().next().unwrap();
        Box::pin(async move { Ok(one(frame(&answer))) })
    });
    let node = cluster.node(1, handler).await;
    let fleet = fleet(&cluster, &[&node], false);
    for _ in 0..2 {
        let found = fleet.resolve(&cho_ray()).await.unwrap();
        assert_eq!(found.tenant.as_str(), "t_00000000000b");
    }
    assert_eq!(node.calls(), 2, "both lookups must call the node");
}

#[tokio::test]
async fn refusal_older_than_the_cache_is_ignored() {
    use reeve_proto::error;
    let cluster = Cluster::new();
    for reason in [v1::ErrorReason::TenantNotFound, v1::ErrorReason::TenantNotServing] {
        // The first refusal (revision 8) is older than the cached tenant. The second (revision 9) is not.
        let refused = |revision: &str| Err(error::status(reason, "no", &[("revision", revision)]));
        let calls = [
            Ok(one(frame(&answer(State::Active, None)))),
            refused("8"),
            Err(Status::unavailable("down")),
            refused("9"),
        ];
        let calls = Mutex::new(calls.into_iter());
        let silent = || Err(Status::unavailable("down"));
        let handler: Handler = Arc::new(move |_, _| {
            let answer = calls.lock().unwrap().next().unwrap_or_else(silent);
            Box::pin(async move { answer })
        });
        let node = cluster.node(1, handler).await;
        let fleet = fleet(&cluster, &[&node], false);
        fleet.resolve(&cho_ray()).await.unwrap();
        let known = fleet.resolve(&cho_ray()).await;
        assert_eq!(known.unwrap().tenant.as_str(), "t_0123456789ab", "{reason:?}");
        // The UNAVAILABLE response is retried, and the retry gets a refusal at the cached revision.
        let refused = fleet.resolve(&cho_ray()).await.unwrap_err();
        assert!(!refused.is_transient(), "{refused:?}");
        let gone = fleet.resolve(&cho_ray()).await;
        assert!(gone.is_err(), "{reason:?} did not evict the tenant: {gone:?}");
        assert!(node.calls() >= 4);
    }
}

#[tokio::test]
async fn older_success_does_not_undo_a_refusal() {
    use reeve_proto::error;
    let cluster = Cluster::new();
    let reason = v1::ErrorReason::TenantNotServing;
    let serves = |revision| {
        let mut answer = answer(State::Active, None);
        answer.freshness.as_mut().unwrap().revision = revision;
        Ok(one(frame(&answer)))
    };
    let calls = [Err(error::status(reason, "suspended", &[("revision", "100")])), serves(90), serves(101)];
    let calls = Mutex::new(calls.into_iter());
    let handler: Handler = Arc::new(move |_, _| {
        let answer = calls.lock().unwrap().next().unwrap();
        Box::pin(async move { answer })
    });
    let node = cluster.node(1, handler).await;
    let fleet = fleet(&cluster, &[&node], false);
    for expected in ["the tenant is suspended", "the response is older than the refusal"] {
        let refused = fleet.resolve(&cho_ray()).await;
        assert!(refused.is_err(), "{expected}: {refused:?}");
        assert!(!matches!(refused, Err(Error::Unknown(_))), "{refused:?}");
    }
    fleet.resolve(&cho_ray()).await.expect("the tenant is serving again at revision 101");
}

#[tokio::test]
async fn node_without_a_quorum_is_avoided() {
    let cluster = Cluster::new();
    let cut_off = answer(State::Active, None);
    let well = answer(State::Active, Some(Duration::from_secs(60)));
    let nodes = [
        cluster.node(1, table([("Resolve", cut_off)])).await,
        cluster.node(2, table([("Resolve", well)])).await,
    ];
    for _ in 0..8 {
        // Each new `Fleet` picks a random node to call first.
        let fleet = fleet(&cluster, &[&nodes[0], &nodes[1]], false);
        let before = nodes[0].calls();
        for _ in 0..4 {
            fleet.resolve(&cho_ray()).await.unwrap();
        }
        assert!(nodes[0].calls() - before <= 1, "the stale node is still being called");
    }
}

#[tokio::test]
async fn refused_credential_gives_503_or_404() {
    use reeve_client::{Access, Refused};
    use reeve_proto::error;
    let cluster = Cluster::new();
    for (reason, status) in [(v1::ErrorReason::TenantNotServing, 503), (v1::ErrorReason::TenantNotFound, 404)]
    {
        let handler: Handler = Arc::new(move |path, _| {
            let answer = match path.ends_with("/Resolve") {
                true => Ok(one(frame(&answer(State::Active, Some(Duration::ZERO))))),
                false => Err(error::status(reason, "since a moment ago", &[])),
            };
            Box::pin(async move { answer })
        });
        let node = cluster.node(1, handler).await;
        let fleet = fleet(&cluster, &[&node], false);
        let known = fleet.resolve(&cho_ray()).await.unwrap();
        let refused = Refused::from(fleet.pool(&known, Access::Write).await.unwrap_err());
        assert_eq!(refused.status().as_u16(), status, "{refused}");
    }
}

#[tokio::test]
async fn a_suspended_tenant_fails_closed() {
    let cluster = Cluster::new();
    let node = cluster.node(1, table([("Resolve", answer(State::Suspended, Some(Duration::ZERO)))])).await;
    let fleet = fleet(&cluster, &[&node], false);
    for _ in 0..2 {
        let refused = fleet.resolve(&cho_ray()).await;
        assert!(matches!(refused, Err(Error::NotServing { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn not_found_is_cached_briefly() {
    use reeve_proto::error;
    let cluster = Cluster::new();
    let reason = v1::ErrorReason::TenantNotFound;
    let handler = fails(move || error::status(reason, "no such tenant", &[("revision", "7")]));
    let node = cluster.node(1, handler).await;
    let fleet = fleet(&cluster, &[&node], false);
    for _ in 0..5 {
        assert!(matches!(fleet.resolve(&cho_ray()).await, Err(Error::Unknown(_))));
    }
    assert_eq!(node.calls(), 1);
}

/// Yields one item for each watch stream that is opened on a fake node: the request's `after_revision`, and a sender
/// for the stream's events.
type Streams = mpsc::UnboundedReceiver<(u64, mpsc::UnboundedSender<Event>)>;

async fn watched(cluster: &Cluster, number: u64) -> (Node, Streams) {
    let (arrived, streams) = mpsc::unbounded_channel();
    let handler: Handler = Arc::new(move |path, message| {
        if !path.ends_with("/Watch") {
            return Box::pin(async { Err(Status::unavailable("this node serves only Watch")) });
        }
        let request = v1::WatchRequest::decode(message).unwrap();
        let (send, receive) = mpsc::unbounded_channel();
        arrived.send((request.after_revision, send)).ok();
        let events = futures::stream::unfold(receive, |mut receive| async {
            let event: Event = receive.recv().await?;
            Some((Ok(frame(&v1::WatchResponse { event: Some(event) })), receive))
        });
        Box::pin(async move { Ok(Box::pin(events) as BoxStream) })
    });
    (cluster.node(number, handler).await, streams)
}

fn delta(revision: u64, state: State) -> Event {
    let changed = vec![resolution(state, revision)];
    Event::Delta(event::Delta { revision, changed, removed_tenant_ids: Vec::new() })
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < Duration::from_secs(10), "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn watch_fills_the_cache_and_applies_changes() {
    let cluster = Cluster::new();
    let (node, mut streams) = watched(&cluster, 1).await;
    let fleet = fleet(&cluster, &[&node], true);
    let (after, events) = streams.recv().await.unwrap();
    assert_eq!(after, 0);
    events.send(Event::Initial(resolution(State::Active, 5))).unwrap();
    events.send(Event::InitialDone(event::InitialDone { revision: 9 })).unwrap();
    fleet.ready().await.unwrap();
    fleet.resolve(&cho_ray()).await.unwrap();
    assert_eq!(node.calls(), 1, "the watch must be the only call");

    events.send(delta(10, State::Suspended)).unwrap();
    until("the tenant is suspended", async || {
        matches!(fleet.resolve(&cho_ray()).await, Err(Error::NotServing { .. }))
    })
    .await;

    // A slow consumer is disconnected, and resumes after the last revision that it received.
    events.send(Event::Lagged(event::Lagged { resume_after_revision: 10 })).unwrap();
    let (after, events) = streams.recv().await.unwrap();
    assert_eq!(after, 10);
    events.send(delta(12, State::Active)).unwrap();
    until("the tenant is active again", async || fleet.resolve(&cho_ray()).await.is_ok()).await;

    // After compaction the client lists again, and removes tenants that are missing from the listing.
    events.send(Event::Compacted(event::Compacted { oldest_revision: 100 })).unwrap();
    let (after, events) = streams.recv().await.unwrap();
    assert_eq!(after, 0);
    events.send(Event::InitialDone(event::InitialDone { revision: 120 })).unwrap();
    until("the tenant is removed", async || matches!(fleet.resolve(&cho_ray()).await, Err(Error::Retry(_))))
        .await;
}

fn page(registry: &prometheus_client::registry::Registry) -> Vec<String> {
    let mut page = String::new();
    prometheus_client::encoding::text::encode(&mut page, registry).unwrap();
    page.lines().map(str::to_owned).collect()
}

fn resolves(source: &str, outcome: &str, count: u64) -> String {
    format!(r#"reeve_client_resolves_total{{source="{source}",outcome="{outcome}"}} {count}"#)
}

#[tokio::test]
async fn metrics_count_resolves_until_the_fleet_is_dropped() {
    let cluster = Cluster::new();
    let down = Arc::new(Mutex::new(false));
    let is_down = down.clone();
    let handler: Handler = Arc::new(move |_, message| {
        let key = v1::ResolveRequest::decode(message).unwrap().claim.unwrap().key;
        let answer = match (*is_down.lock().unwrap(), key.as_str()) {
            (true, _) => Err(Status::unavailable("down")),
            // This response does not report its staleness, so the client reuses it only as a fallback while the node
            // is down.
            (false, "cho-ray") => Ok(one(frame(&answer(State::Active, None)))),
            (false, "lab") => Ok(one(frame(&answer(State::Suspended, Some(Duration::ZERO))))),
            _ => {
                let reason = v1::ErrorReason::TenantNotFound;
                Err(reeve_proto::error::status(reason, "no such tenant", &[("revision", "7")]))
            }
        };
        Box::pin(async move { answer })
    });
    let node = cluster.node(1, handler).await;
    let fleet = fleet(&cluster, &[&node], false);
    let mut registry = prometheus_client::registry::Registry::default();
    fleet.register_metrics(&mut registry);
    let slug = |slug: &str| Selector::slug(slug).unwrap();
    fleet.resolve(&cho_ray()).await.unwrap();
    for _ in 0..3 {
        fleet.resolve(&slug("nobody")).await.unwrap_err();
    }
    *down.lock().unwrap() = true;
    fleet.resolve(&cho_ray()).await.unwrap();
    fleet.resolve(&slug("stranger")).await.unwrap_err();
    *down.lock().unwrap() = false;
    fleet.resolve(&slug("lab")).await.unwrap_err();
    let shown = page(&registry);
    for line in [
        resolves("registry", "served", 1),
        resolves("registry", "unknown", 1),
        resolves("memory", "unknown", 2),
        resolves("fallback", "served", 1),
        resolves("registry", "failed", 1),
        resolves("registry", "not_serving", 1),
        resolves("memory", "served", 0),
        // Five lookups called the node: the four with source `registry`, and the lookup that then used the fallback.
        "reeve_client_resolve_duration_seconds_count 5".to_owned(),
        "reeve_client_watch_connected 0".to_owned(),
        "reeve_client_pools 0".to_owned(),
        "reeve_client_tenant_mismatches_total 0".to_owned(),
    ] {
        assert!(shown.contains(&line), "{line} is not in {shown:#?}");
    }
    assert!(!shown.iter().any(|line| line.contains("staleness")), "no watch has confirmed the cache");
    drop(fleet);
    assert_eq!(page(&registry), ["# EOF"], "the Prometheus registry must not keep the Fleet value alive");
}

#[tokio::test]
async fn metrics_show_the_watch_connection_and_cache_staleness() {
    let cluster = Cluster::new();
    let (node, mut streams) = watched(&cluster, 1).await;
    let fleet = fleet(&cluster, &[&node], true);
    let mut registry = prometheus_client::registry::Registry::default();
    fleet.register_metrics(&mut registry);
    let (_, events) = streams.recv().await.unwrap();
    events.send(Event::Initial(resolution(State::Active, 5))).unwrap();
    events.send(Event::InitialDone(event::InitialDone { revision: 9 })).unwrap();
    fleet.ready().await.unwrap();
    fleet.resolve(&cho_ray()).await.unwrap();
    let shown = page(&registry);
    for line in [
        resolves("memory", "served", 1),
        "reeve_client_watch_connected 1".to_owned(),
        "reeve_client_cache_entries 1".to_owned(),
    ] {
        assert!(shown.contains(&line), "{line} is not in {shown:#?}");
    }
    let age = shown.iter().find_map(|line| line.strip_prefix("reeve_client_cache_staleness_seconds "));
    let age: f64 = age.unwrap().parse().unwrap();
    assert!((0.0..5.0).contains(&age), "{age}");
    drop(events);
    until("the metrics show the watch as disconnected", async || {
        page(&registry).contains(&"reeve_client_watch_connected 0".to_owned())
    })
    .await;
}

/// Starts two nodes and a watch. The node that the watch connects to sends an empty listing. This function then calls
/// the closure, and checks that the watch resumes on the other node.
async fn is_resumed_elsewhere_after(then: impl AsyncFnOnce(&mpsc::UnboundedSender<Event>)) {
    let cluster = Cluster::new();
    let ((one, mut at_one), (two, mut at_two)) = (watched(&cluster, 1).await, watched(&cluster, 2).await);
    let _fleet = fleet(&cluster, &[&one, &two], true);
    let (events, other) = tokio::select! {
        Some((0, events)) = at_one.recv() => (events, &mut at_two),
        Some((0, events)) = at_two.recv() => (events, &mut at_one),
    };
    events.send(Event::InitialDone(event::InitialDone { revision: 9 })).unwrap();
    let resumed = async { tokio::join!(other.recv(), then(&events)).0 };
    let resumed = tokio::time::timeout(Duration::from_secs(60), resumed).await;
    assert_eq!(resumed.expect("the watch did not move to the other node").unwrap().0, 9);
}

#[tokio::test]
async fn a_silent_watch_is_resumed_on_another_node() {
    is_resumed_elsewhere_after(async |_| {}).await;
}

#[tokio::test]
async fn watch_leaves_a_node_that_reports_growing_staleness() {
    is_resumed_elsewhere_after(async |events| {
        let cut = Instant::now();
        let bookmark = || event::Bookmark {
            freshness: Some(v1::Freshness {
                revision: 9,
                staleness: cut.elapsed().try_into().ok(),
                ..Default::default()
            }),
        };
        let mut beat = tokio::time::interval(Duration::from_millis(100));
        while events.send(Event::Bookmark(bookmark())).is_ok() {
            beat.tick().await;
        }
    })
    .await;
}
