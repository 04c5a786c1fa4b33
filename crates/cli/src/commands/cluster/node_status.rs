//! Fetches the member list from one node, and then asks each node for its own status. This works without a leader.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use reeve_client::{Credentials, grpc::Api, v1};
use reeve_describe::registry;
pub use reeve_describe::registry::votes;
use tonic::Request;

use crate::failure::Failure;
use crate::session::Session;

/// A node that does not respond within this time counts as unreachable. A healthy node responds within milliseconds.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout when a node must hash its entire state.
const READING_TIMEOUT: Duration = Duration::from_secs(30);

/// Every node's status response.
pub struct ClusterView {
    /// The most authoritative response: the leader's, if there is a leader.
    pub best: v1::GetClusterResponse,
    /// A node without an entry was not checked, because this machine has no route to the nodes' own addresses.
    pub answers: BTreeMap<u64, NodeResponse>,
    pub now: SystemTime,
    /// Certificates of people, services and agents. Only `cluster check` fetches them.
    pub holders: Vec<super::check::expiry::Holder>,
    /// Alarms about PostgreSQL groups. Only `cluster check` collects them.
    pub group_alarms: Vec<super::check::alarms::Alarm>,
    pub key_alarms: Vec<super::check::alarms::Alarm>,
}

/// One node's status, or the error of the call.
pub type NodeResponse = Result<v1::GetClusterResponse, String>;

impl ClusterView {
    pub async fn fetch(session: &Session) -> Result<ClusterView, Failure> {
        ClusterView::taken(session, stale()).await
    }

    /// Like `fetch`, but also fetches each node's state hash. This is slow, because each node reads its entire state.
    pub async fn fetch_detailed(session: &Session) -> Result<ClusterView, Failure> {
        let request = v1::GetClusterRequest { with_state_hash: true, ..stale() };
        ClusterView::taken(session, request).await
    }

    async fn taken(session: &Session, question: v1::GetClusterRequest) -> Result<ClusterView, Failure> {
        let mut client = session.api()?.cluster();
        let first = client.get_cluster(session.ask(stale())).await?.into_inner();
        // Renew the caller's certificate if renewal is due. Otherwise the certificate could expire during a long
        // `cluster status --watch`, and `cluster check` would warn about a certificate that can simply be renewed.
        if first.vitals.as_ref().is_some_and(|stats| stats.hears_quorum) {
            drop(session.renew().await);
        }
        let (addresses, credentials) = session.endpoints()?;
        let calls = first.nodes.iter().map(async |node| {
            let answer = match Api::connect(std::slice::from_ref(&node.api_address), &credentials) {
                // Hashing needs a long timeout. Make a quick call first, so that an unreachable node fails early.
                Ok(api) => match ask(&api, stale(), NODE_TIMEOUT).await {
                    Ok(_) if question.with_state_hash => ask(&api, question, READING_TIMEOUT).await,
                    answer => answer,
                },
                Err(error) => Err(error.to_string()),
            };
            // Another node may have taken over the address.
            let is_other = |response: &v1::GetClusterResponse| own_id(response) != node.id;
            let answer = match answer {
                Ok(response) if is_other(&response) => {
                    Err(format!("another node ({}) answers at this node's address", own_id(&response)))
                }
                answer => answer,
            };
            (node.id, answer)
        });
        let mut answers: BTreeMap<u64, NodeResponse> = join_all(calls).await.into_iter().collect();
        // Through a tunnel or a load balancer, the nodes' own addresses may be out of reach while the nodes are healthy.
        let is_advertised = |address: &String| first.nodes.iter().any(|node| node.api_address == *address);
        if answers.values().all(Result::is_err) && !addresses.iter().all(is_advertised) {
            answers = BTreeMap::from([(own_id(&first), Ok(first.clone()))]);
        }
        Ok(ClusterView::of(first, answers, SystemTime::now()))
    }

    pub fn of(
        first: v1::GetClusterResponse,
        answers: BTreeMap<u64, NodeResponse>,
        now: SystemTime,
    ) -> ClusterView {
        let best = answers.values().flatten().max_by_key(|response| rank(response));
        let best = match best {
            Some(best) if rank(best) >= rank(&first) => best.clone(),
            _ => first,
        };
        ClusterView {
            best,
            answers,
            now,
            holders: Vec::new(),
            group_alarms: Vec::new(),
            key_alarms: Vec::new(),
        }
    }

    pub fn is_checked(&self, node: u64) -> bool {
        self.answers.contains_key(&node)
    }

    pub fn unchecked_voters(&self) -> usize {
        self.voters().filter(|node| !self.is_checked(node.id)).count()
    }

    /// A node's own status response.
    pub fn response(&self, node: u64) -> Option<&v1::GetClusterResponse> {
        self.answers.get(&node)?.as_ref().ok()
    }

    pub fn stats(&self, node: u64) -> Option<&v1::Vitals> {
        self.response(node)?.vitals.as_ref()
    }

    /// The leader's id according to the response in `self.best`.
    pub fn leader(&self) -> Option<u64> {
        registry::leader(&self.best)
    }

    pub fn voters(&self) -> impl Iterator<Item = &v1::Node> {
        self.best.nodes.iter().filter(|node| votes(node))
    }

    /// How many log entries a node is behind.
    pub fn lag(&self, node: &v1::Node) -> Option<u64> {
        registry::lag(&self.best, node, self.stats(node.id))
    }
}

/// The id of the node that answers at `address`, if any does.
pub async fn id_at(address: &str, credentials: &Credentials) -> Option<u64> {
    let api = Api::connect(&[address.to_owned()], credentials).ok()?;
    Some(own_id(&ask(&api, stale(), NODE_TIMEOUT).await.ok()?))
}

fn own_id(response: &v1::GetClusterResponse) -> u64 {
    response.freshness.as_ref().map_or(0, |freshness| freshness.node_id)
}

/// Ranks a response by how authoritative it is. A node in contact with a quorum ranks highest. Ties go to the node
/// with the higher term, and then to the leader.
fn rank(response: &v1::GetClusterResponse) -> (bool, u64, bool) {
    let hears = response.vitals.as_ref().is_some_and(|stats| stats.hears_quorum);
    (hears, response.term, response.leader_id == own_id(response))
}

/// A request with a stale read level, which works without a quorum.
pub fn stale() -> v1::GetClusterRequest {
    let read = v1::ReadLevel { level: Some(v1::read_level::Level::Stale(v1::read_level::Stale {})) };
    v1::GetClusterRequest { read: Some(read), ..Default::default() }
}

async fn ask(api: &Api, question: v1::GetClusterRequest, timeout: Duration) -> NodeResponse {
    let mut request = Request::new(question);
    request.set_timeout(timeout);
    let mut client = api.cluster();
    match tokio::time::timeout(timeout, client.get_cluster(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", timeout.as_secs())),
    }
}
