//! ClusterService: the registry's own nodes, their membership and their status.

pub(crate) mod node_status;
pub(crate) mod save_snapshot;

use reeve_convert::{self as convert, BadField};
use reeve_domain::access::principal::{JoinKind, NodeAddresses};
use reeve_domain::consequence::Kind;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::{Command, NodeId, Refusal, Versions};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::cluster_service_server::ClusterService;
use reeve_proto::{Rpc, v1};
use tonic::{Request, Response, Status};
use tracing::warn;

use crate::api::context::HandlerContext;
use crate::api::enrollment::certificate;
use crate::api::enrollment::join::{self, PresentedToken};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::middleware::forward;
use crate::api::request::parse;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::status;
use crate::policy::{self, Intent, LEADER_TRANSFER};
use reeve_consensus::{NodeRole, NodeStatus, RemovalBlocker, may_leave};

pub(crate) struct ClusterHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl ClusterService for ClusterHandler {
    /// By default, responds from this node's memory without asking the leader, because operators use this call when
    /// other calls fail.
    async fn get_cluster(
        &self,
        request: Request<v1::GetClusterRequest>,
    ) -> Result<Response<v1::GetClusterResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Stale)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        let (reported, state_hash) = match wire.with_state_hash {
            true => self
                .ctx
                .hash(&reading.state, wire.content_only)
                .await
                .map(|(of, hash)| (of, hex::encode(hash)))?,
            false => (reading.state.published(), String::new()),
        };
        let group = self.ctx.node.consensus.status();
        let (state, mut freshness) = (&reported.state, reading.freshness);
        freshness.revision = state.revision.0;
        Ok(Response::new(v1::GetClusterResponse {
            cluster: state.cluster.name.clone(),
            cluster_id: state.cluster.id.clone(),
            cluster_version: state.cluster.version,
            leader_id: group.leader.unwrap_or(0),
            term: group.term,
            applied_index: reported.applied_index,
            nodes: group.nodes.iter().map(node).collect(),
            freshness: Some(freshness),
            state_hash,
            tenants: state.tenants.len() as u64,
            root_ca_pem: state.cluster.root_ca_pem.clone(),
            vitals: Some(node_status::of(&self.ctx.node, &group)),
        }))
    }

    async fn join_node(
        &self,
        request: Request<v1::JoinNodeRequest>,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        let api = parse::address("api_address", wire.api_address)?;
        let peer = parse::address("peer_address", wire.peer_address)?;
        let request_parts = [wire.csr_pem.as_bytes(), api.as_bytes(), peer.as_bytes()];
        let shown =
            PresentedToken::parse(&wire.token_id, &wire.token_secret, &request_parts, JoinKind::Node)?;
        let former = join::authorize_rejoin(&self.ctx, &call, &shown).await?;
        let addresses = NodeAddresses {
            api: api.clone(),
            peer: peer.clone(),
            known: Versions { min: wire.version_min, max: wire.version_max },
        };
        let joined = join::redeem(&self.ctx, &call, shown.at(addresses)).await?;
        let principal = &joined.redeemed.principal;
        let chain = certificate::node(&self.ctx, &call, principal, &wire.csr_pem, [&api, &peer]).await?;
        let Some(node_id) = joined.redeemed.node else {
            return Err(status::unexpected_answer("a node's token"));
        };
        if let Some(former) = former.filter(|former| *former != node_id) {
            self.remove_former_node(&call, former, node_id).await;
        }
        Ok(Response::new(v1::JoinNodeResponse {
            node_id: node_id.0,
            cluster: joined.state.cluster.name.clone(),
            cluster_id: joined.state.cluster.id.clone(),
            key_ring_json: joined
                .state
                .keys
                .ring
                .as_deref()
                .map(crate::keys::saved::json)
                .unwrap_or_default(),
            certificate_chain_pem: chain,
            nodes: self.ctx.node.consensus.status().nodes.iter().map(node).collect(),
        }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        call.accept_if(Kind::QuorumAtRisk, wire.force);
        let key = self.ctx.key(&call, &wire)?;
        let node = node_id("node_id", wire.node_id)?;
        let (state, consensus) = (self.ctx.state(), &self.ctx.node.consensus);
        let permit = policy::for_node_removal(&state, &call.caller, node)?;
        let whole = format!("{}/{node}", state.cluster.name);
        parse::confirmed(&wire.confirm, &whole, "the cluster and the node", wire.validate_only)?;
        // Forward the call to the leader. Only the leader knows which nodes are reachable and have free disk space.
        if !consensus.is_leader() {
            let removed = self.ctx.at_leader(&call, &wire, |_| false).await?;
            // Catch up with the leader, so that the next read on this node shows the removal. Skip this if the
            // removed node is this one, because a removed node gets no more updates.
            if node.0 != consensus.node_id() {
                self.ctx.read(&call, ReadConsistency::Linearizable).await?;
            }
            return Ok(Response::new(removed));
        }
        // Hold the removal permit until this call returns, so that removals run one at a time. Two removals that are
        // each safe may be unsafe together.
        let removal_permit = match wire.validate_only {
            true => None,
            false => Some(self.ctx.removal_permit(&call).await?),
        };
        let mut risk = None;
        // Skip the check if the node is already gone, so that a retry gets the original response.
        if self.ctx.state().nodes.contains_key(&node) {
            let voters = consensus.voters_now();
            // A real call is refused here, because programs rely on the reason `QUORUM_AT_RISK`.
            let force = wire.validate_only || call.accepts(Kind::QuorumAtRisk);
            may_leave(&voters, node.0, force).map_err(stays)?;
            risk = may_leave(&voters, node.0, false)
                .err()
                .map(|why| Kind::QuorumAtRisk.because(why.to_string()));
        }
        let intent = Intent::new(Command::RemoveNode { node }).once(key).with_consequences(risk);
        match removal_permit {
            Some(removal_permit) => {
                self.ctx.propose_with_permit(&call, permit, intent, &removal_permit).await?
            }
            None => drop(self.ctx.propose_or_dry_run(&call, permit, intent, true).await?),
        }
        Ok(Response::new(v1::RemoveNodeResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let consensus = &self.ctx.node.consensus;
        let state = self.ctx.state();
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        if !consensus.is_leader() {
            // Read linearizably first, so that this node knows the current leader. `at_leader` treats a change of
            // leader as proof that the transfer succeeded. Without the read, this node could learn of an earlier
            // election during the call, and mistake that election for the transfer.
            self.ctx.read(&call, ReadConsistency::Linearizable).await?;
            let is_transfer_target =
                |leader: u64| !wire.validate_only && [0, leader].contains(&wire.to_node_id);
            let handed = self.ctx.at_leader(&call, &wire, is_transfer_target).await?;
            return Ok(Response::new(handed));
        }
        if wire.to_node_id == consensus.node_id() {
            return Ok(Response::new(v1::TransferLeaderResponse { to_node_id: wire.to_node_id }));
        }
        let transfer_target = match wire.to_node_id {
            0 => consensus.transfer_target().ok_or_else(no_transfer_target)?,
            id => voter(&consensus.status().nodes, id)?,
        };
        if !consensus.has_free_space(transfer_target) {
            let message =
                format!("the disk of node {transfer_target} is full; free space there, or name another node");
            return Err(error::status(Reason::WrongState, message, &[]));
        }
        let record = AuditOnly {
            action: LEADER_TRANSFER.to_owned(),
            resource: AuditResource::Node(NodeId(transfer_target)),
            tenant: None,
            detail: format!("from node {}", self.ctx.node_id()),
            validity: None,
        };
        let intent = Intent::new(Command::AuditOnly(record));
        self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        if !wire.validate_only {
            let handed = consensus.transfer_leader(transfer_target).await;
            handed.map_err(|error| status::internal("transferring leadership", &error))?;
        }
        Ok(Response::new(v1::TransferLeaderResponse { to_node_id: transfer_target }))
    }

    type SaveSnapshotStream = save_snapshot::Stream;

    async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        Ok(Response::new(save_snapshot::stream(&self.ctx, &call).await?))
    }

    async fn renew_node(
        &self,
        request: Request<v1::RenewNodeRequest>,
    ) -> Result<Response<v1::RenewNodeResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        let state = self.ctx.state();
        policy::authorize_role(&state, &call.caller, call.action())?;
        let Some(id) = call.caller.node() else {
            return Err(error::status(Reason::PermissionDenied, "only a node can make this call", &[]));
        };
        let known = state.nodes.get(&NodeId(id));
        let known = known.ok_or_else(|| convert::refusal(&Refusal::NodeNotFound(id)))?;
        let who = call.caller.id();
        let hosts = [known.api.as_str(), known.peer.as_str()];
        let chain = certificate::node(&self.ctx, &call, who, &wire.csr_pem, hosts).await?;
        Ok(Response::new(v1::RenewNodeResponse { certificate_chain_pem: chain }))
    }
}

impl ClusterHandler {
    /// Removes the former id of a node that has rejoined under a new id. This function makes an ordinary RemoveNode
    /// call, which is refused if it would put the quorum at risk. After a refusal, the former id stays a member, and
    /// the JoinNode response lists it.
    async fn remove_former_node(&self, call: &AdmittedCall, former: NodeId, is: NodeId) {
        let order = v1::RemoveNodeRequest {
            request_id: format!("node-{is}-was-{former}"),
            node_id: former.0,
            confirm: format!("{}/{former}", self.ctx.state().cluster.name),
            ..Default::default()
        };
        let call = AdmittedCall { rpc: Rpc::ClusterRemoveNode, ..call.clone() };
        if let Err(refused) = self.remove_node(forward::request(call, order)).await {
            let why = refused.message();
            warn!(old_id = %former, new_id = %is, why, "a node rejoined, but its old id could not be removed; use `reeve cluster remove-node`");
        }
    }
}

fn node(status: &NodeStatus) -> v1::Node {
    let role = match status.role {
        NodeRole::Leader => v1::node::Role::Leader,
        NodeRole::Follower => v1::node::Role::Follower,
        NodeRole::Learner => v1::node::Role::Learner,
        NodeRole::Joining => v1::node::Role::Joining,
    };
    v1::Node {
        id: status.id,
        api_address: status.api.clone(),
        peer_address: status.peer.clone(),
        role: role as i32,
        matched_index: status.matched_index.unwrap_or(0),
        last_heard: status.last_seen.map(convert::time::duration),
    }
}

fn node_id(field: &str, id: u64) -> Result<NodeId, BadField> {
    match id {
        0 => Err(BadField::new(field, "is required")),
        id => Ok(NodeId(id)),
    }
}

fn voter(nodes: &[NodeStatus], id: u64) -> Result<u64, Status> {
    let Some(node) = nodes.iter().find(|node| node.id == id) else {
        return Err(convert::refusal(&Refusal::NodeNotFound(id)));
    };
    match node.role {
        NodeRole::Leader | NodeRole::Follower => Ok(id),
        NodeRole::Learner | NodeRole::Joining => {
            let message = format!("node {id} is not a voter yet; wait until it has caught up");
            Err(error::status(Reason::WrongState, message, &[]))
        }
    }
}

fn stays(why: RemovalBlocker) -> Status {
    let reason = match why {
        RemovalBlocker::LastVoter(_) => Reason::WrongState,
        RemovalBlocker::NoQuorum { .. } | RemovalBlocker::OtherRemovalRunning { .. } => Reason::QuorumAtRisk,
    };
    error::status(reason, why.to_string(), &[])
}

fn no_transfer_target() -> Status {
    let message = "no other node is a voter; add one first";
    error::status(Reason::WrongState, message, &[])
}
