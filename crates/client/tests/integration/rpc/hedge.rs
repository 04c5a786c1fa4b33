//! A hung node delays `resolve` only briefly, because the client hedges: it also sends the call to another node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use prost::Message;
use reeve_client::{Fleet, Selector, grpc::Api, v1};
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use crate::support::*;

fn answer(tenant: &str, revision: u64) -> v1::ResolveResponse {
    v1::ResolveResponse {
        resolution: Some(v1::Resolution {
            tenant_id: tenant.into(),
            slug: "cho-ray".into(),
            state: v1::tenant::State::Active.into(),
            write: Some(v1::Endpoint { host: "db".into(), port: 5432, ..Default::default() }),
            mod_revision: revision,
            ..Default::default()
        }),
        // Leave `staleness` unset. The client does not reuse a response of unknown age, so each `resolve` calls a node.
        freshness: Some(v1::Freshness { revision, ..Default::default() }),
        ..Default::default()
    }
}

fn fleet(cluster: &Cluster, nodes: &[&Node]) -> Fleet {
    Fleet::builder()
        .nodes(nodes.iter().map(|node| node.addr()))
        .credentials(cluster.client())
        .watch(false)
        .build()
        .unwrap()
}

fn cho_ray() -> Selector {
    Selector::slug("cho-ray").unwrap()
}

/// A selector that is not cached, so that the client cannot fall back to an earlier response.
fn uncached_selector() -> Selector {
    Selector::slug("never-asked").unwrap()
}

/// A node that normally responds at once. While `hangs` is set, it signals each request on `requests`, and responds
/// only after `go_on` is notified.
struct HangingNode {
    node: Node,
    hangs: Arc<AtomicBool>,
    go_on: Arc<Notify>,
    requests: mpsc::UnboundedReceiver<()>,
    /// The number of hanging calls that have ended.
    ended: Arc<AtomicUsize>,
}

struct DropCounter(Arc<AtomicUsize>);

impl Drop for DropCounter {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl HangingNode {
    async fn new(cluster: &Cluster, number: u64, says: v1::ResolveResponse) -> HangingNode {
        let (hangs, ended) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (ask, requests) = mpsc::unbounded_channel();
        let go_on = Arc::<Notify>::default();
        let (is_hanging, ending, may_go_on) = (hangs.clone(), ended.clone(), go_on.clone());
        let handler: Handler = Arc::new(move |_, _| {
            let says = says.clone();
            if is_hanging.load(Ordering::SeqCst) {
                ask.send(()).ok();
                let (ending, may_go_on) = (DropCounter(ending.clone()), may_go_on.clone());
                return Box::pin(async move {
                    let _ending = ending;
                    may_go_on.notified().await;
                    Ok(one(frame(&says)))
                });
            }
            Box::pin(async move { Ok(one(frame(&says))) })
        });
        HangingNode { node: cluster.node(number, handler).await, hangs, go_on, requests, ended }
    }

    fn hang(&self, hangs: bool) {
        self.hangs.store(hangs, Ordering::SeqCst);
    }
}

/// Starts two nodes and resolves once, so that the client prefers one of them. Then makes that node hang. Returns the
/// client, the hanging node and the healthy node.
async fn first_hangs(cluster: &Cluster, says: [v1::ResolveResponse; 2]) -> (Fleet, HangingNode, HangingNode) {
    let [one, two] = says;
    let one = HangingNode::new(cluster, 1, one).await;
    let two = HangingNode::new(cluster, 2, two).await;
    let fleet = fleet(cluster, &[&one.node, &two.node]);
    fleet.resolve(&cho_ray()).await.unwrap();
    let (first, second) = match one.node.calls() {
        0 => (two, one),
        _ => (one, two),
    };
    first.hang(true);
    (fleet, first, second)
}

/// Reads two counters from the metrics: all hedged calls, and the hedged calls that the second node answered.
fn hedges(fleet: &Fleet) -> [String; 2] {
    let mut registry = prometheus_client::registry::Registry::default();
    fleet.register_metrics(&mut registry);
    let mut page = String::new();
    prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
    ["asked", "won"].map(|what| {
        let name = format!("reeve_client_hedges_{what}_total ");
        let shown = page.lines().find_map(|line| line.strip_prefix(&name));
        shown.unwrap().to_owned()
    })
}

#[tokio::test]
async fn second_node_answers_and_the_call_to_the_hung_node_is_cancelled() {
    let cluster = Cluster::new();
    let says = answer("t_00000000000a", 5);
    let (fleet, mut first, second) = first_hangs(&cluster, [says.clone(), says]).await;
    assert_eq!(hedges(&fleet), ["0", "0"], "no call was slow");
    let found = fleet.resolve(&uncached_selector()).await.unwrap();
    assert_eq!(found.slug(), "cho-ray");
    first.requests.recv().await.unwrap();
    assert_eq!(second.node.calls(), 1);
    assert_eq!(hedges(&fleet), ["1", "1"]);
    ended(&first).await;
}

#[tokio::test]
async fn first_node_may_still_win_a_hedged_call() {
    let cluster = Cluster::new();
    let says = answer("t_00000000000a", 5);
    let (fleet, mut first, mut second) = first_hangs(&cluster, [says.clone(), says]).await;
    second.hang(true);
    let selector = uncached_selector();
    let (found, ()) = tokio::join!(fleet.resolve(&selector), async {
        first.requests.recv().await.unwrap();
        second.requests.recv().await.unwrap();
        // Hedging has not cancelled the first call.
        first.go_on.notify_one();
    });
    assert_eq!(found.unwrap().slug(), "cho-ray");
    assert_eq!(hedges(&fleet), ["1", "0"], "the first node must win the hedged call");
    ended(&second).await;
}

/// Waits until the hanging call has ended on the node.
async fn ended(hanging: &HangingNode) {
    reeve_local::until("the call to end", Duration::from_secs(10), async || {
        Ok((hanging.ended.load(Ordering::SeqCst) == 1).then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn older_response_from_the_second_node_is_ignored() {
    let cluster = Cluster::new();
    // One node is lagging, and still resolves the slug to its previous tenant.
    let (new, old) = (answer("t_00000000000b", 100), answer("t_00000000000a", 90));
    let (one, two) = (HangingNode::new(&cluster, 1, new).await, HangingNode::new(&cluster, 2, old).await);
    // Each new client picks a random node to call first. Repeat until a client picks the up-to-date node.
    loop {
        let fleet = fleet(&cluster, &[&one.node, &two.node]);
        let before = one.node.calls();
        let found = fleet.resolve(&cho_ray()).await.unwrap();
        if one.node.calls() == before {
            continue;
        }
        assert_eq!(found.tenant.as_str(), "t_00000000000b");
        one.hang(true);
        let before = two.node.calls();
        let found = fleet.resolve(&cho_ray()).await.unwrap();
        assert_eq!(two.node.calls(), before + 1, "the call was not hedged");
        assert_eq!(found.tenant.as_str(), "t_00000000000b", "the older response was used");
        return;
    }
}

#[tokio::test]
async fn writes_are_never_hedged() {
    let cluster = Cluster::new();
    let says = answer("t_00000000000a", 5);
    let (one, two) =
        (HangingNode::new(&cluster, 1, says.clone()).await, HangingNode::new(&cluster, 2, says).await);
    one.hang(true);
    two.hang(true);
    let api = Api::connect(&[one.node.addr(), two.node.addr()], &cluster.client()).unwrap();
    let order = v1::CreateTenantRequest { request_id: "r-1".into(), ..Default::default() };
    let mut request = tonic::Request::new(order);
    // This deadline is longer than the maximum hedge delay, and shorter than the timeout of one attempt.
    // A call to the second node could therefore only be a hedge.
    request.set_timeout(Duration::from_secs(2));
    api.tenants().create_tenant(request).await.unwrap_err();
    assert_eq!(one.node.calls() + two.node.calls(), 1);
}

#[tokio::test]
async fn rate_limit_from_the_second_node_does_not_end_a_hedged_call() {
    let cluster = Cluster::new();
    let mut first = HangingNode::new(&cluster, 1, answer("t_00000000000a", 5)).await;
    let (ask, mut requests) = mpsc::unbounded_channel();
    let handler: Handler = Arc::new(move |_, message| {
        let key = v1::ResolveRequest::decode(message).unwrap().claim.unwrap().key;
        // The loop below needs a client that prefers the other node. It discards any client that gets this "not found".
        let status = match key.as_str() {
            "cho-ray" => reeve_proto::error::status(v1::ErrorReason::TenantNotFound, "nobody", &[]),
            _ => {
                ask.send(()).ok();
                reeve_proto::error::retry(v1::ErrorReason::RateLimited, "peace", Duration::from_secs(60))
            }
        };
        Box::pin(async move { Err::<BoxStream, Status>(status) })
    });
    let second = cluster.node(2, handler).await;
    let fleet = loop {
        let fleet = fleet(&cluster, &[&first.node, &second]);
        if fleet.resolve(&cho_ray()).await.is_ok() {
            break fleet;
        }
    };
    first.hang(true);
    let selector = uncached_selector();
    let (found, ()) = tokio::join!(fleet.resolve(&selector), async {
        first.requests.recv().await.unwrap();
        requests.recv().await.unwrap();
        first.go_on.notify_one();
    });
    assert_eq!(found.unwrap().slug(), "cho-ray");
}
