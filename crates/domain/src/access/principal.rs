//! Principals, and the join tokens with which they enrol.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::access::identity::{self, enrollment};
use crate::access::role::{Role, Scope};
use crate::cluster::version::Versions;
use crate::digest::Hash;
use crate::group;
use crate::ids::{NodeId, Revision, Stamp, TenantId, TokenId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, Node, State};
use crate::values::Name;

/// An identity that may call the registry: a node, an agent, a service or a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Principal {
    /// spiffe://<cluster>/{node,agent,svc,person}/<name>
    pub id: String,
    pub role: Role,
    pub scope: Scope,
    pub revoked: bool,
    /// When the principal enrolled again after being revoked. Certificates issued before then are refused.
    #[serde(rename = "anew", default, skip_serializing_if = "Option::is_none")]
    pub reenrolled_at: Option<Stamp>,
    pub created: Stamp,
    /// Increases whenever the principal's rights change. Each command records its actor's `rev` at the time of
    /// authorization, and `apply` checks that this `rev` is still current.
    pub rev: u64,
    pub modified: Revision,
}

/// When a certificate was issued, and when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Validity {
    pub issued: Stamp,
    pub expires: Stamp,
}

/// A single-use invitation. Only the hash of its secret is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinToken {
    pub id: TokenId,
    pub secret_hash: Hash,
    pub role: Role,
    pub name: Name,
    pub region: Option<Name>,
    pub group: Option<Name>,
    pub tenants: BTreeSet<TenantId>,
    pub expires: Stamp,
    /// Set once the token is used. The same CSR may redeem it again, in case the reply was lost.
    pub spent: Option<TokenRedemption>,
    /// See [`MintToken::former`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<NodeId>,
    /// Whether the token is for an agent of an external group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    /// Whether the token is for an agent that takes over a running server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

/// The record of how and when a join token was used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenRedemption {
    pub csr_hash: Hash,
    pub at: Stamp,
    pub node: Option<NodeId>,
}

/// The maximum number of unexpired join tokens.
pub const TOKENS_MAX: usize = 10_000;
/// The maximum lifetime of a join token.
pub const TOKEN_TTL_MS_MAX: u64 = 24 * 3_600_000;

/// Creates a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MintToken {
    pub id: TokenId,
    pub secret_hash: Hash,
    pub role: Role,
    pub name: Name,
    pub region: Option<Name>,
    pub group: Option<Name>,
    pub tenants: BTreeSet<TenantId>,
    pub ttl_ms: u64,
    /// Set if a node created the token in order to rejoin under a new id. Holds the node's old id. The token becomes
    /// invalid when the old id is removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<NodeId>,
    /// Whether the token is for an agent of an external group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    /// Whether the token is for an agent that takes over a running server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

impl MintToken {
    fn into_token(self, at: Stamp) -> JoinToken {
        JoinToken {
            id: self.id,
            secret_hash: self.secret_hash,
            role: self.role,
            name: self.name,
            region: self.region,
            group: self.group,
            tenants: self.tenants,
            expires: at.plus_millis(self.ttl_ms),
            spent: None,
            former: self.former,
            external: self.external,
            take_over: self.take_over,
        }
    }

    /// Checks that the agent is of the kind that its group needs.
    pub fn check_kind(&self, state: &State) -> Result<(), Refusal> {
        let name = self.group.as_ref().unwrap_or(&self.name);
        match &self.region {
            _ if self.role != Role::Agent => Ok(()),
            Some(region) if self.take_over => group::taken_over::check(state, &self.name, region, name),
            _ => group::external::check_kind(state, name, self.external),
        }
    }
}

/// Stores a join token and drops expired tokens. The command has no request id, so a retry is recognized by the
/// token's secret.
pub fn mint(state: &mut State, at: Stamp, command: MintToken) -> Result<Change, Refusal> {
    if command.ttl_ms == 0 || command.ttl_ms > TOKEN_TTL_MS_MAX {
        return Err(Refusal::field("ttl", "must be between 1 ms and 24 h"));
    }
    if let Some(region) = &command.region
        && !state.regions.contains_key(region)
    {
        return Err(Refusal::RegionUnknown(region.clone()));
    }
    if command.role == Role::Agent && command.region.is_none() {
        return Err(Refusal::field("region", "an agent's token names its region"));
    }
    command.check_kind(state)?;
    if let Some(missing) = command.tenants.iter().find(|t| !state.tenants.contains_key(*t)) {
        return Err(Refusal::TenantNotFound(missing.to_string()));
    }
    // A node's new rejoin token replaces the node's earlier unused tokens, so that the node cannot stockpile tokens.
    let is_replaced = |t: &JoinToken| {
        t.former.is_some() && t.former == command.former && t.spent.is_none() && t.id != command.id
    };
    state.tokens = state
        .tokens
        .iter()
        .filter(|(_, t)| t.expires > at && !is_replaced(t))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    let id = command.id.clone();
    let token = command.into_token(at);
    check_keeps_limit(state, &token)?;
    if let Some(known) = state.tokens.get(&id) {
        // The same secret means that the proposer got no reply and retried.
        return if known.secret_hash == token.secret_hash {
            Ok(Change::none())
        } else {
            Err(Refusal::AlreadyExists(format!("token {id}")))
        };
    }
    if state.tokens.len() >= TOKENS_MAX {
        let why = format!("{TOKENS_MAX} are open; wait until some are used or have expired");
        return Err(Refusal::field("token", why));
    }
    state.tokens.insert(id.clone(), token);
    Ok(Change::of(AuditResource::Token(id)))
}

/// Refuses a token without tenants for a person who is limited to some. A person whose certificate has expired gets a
/// new token under the same name, and must not gain the whole fleet because the admin left out the tenants.
fn check_keeps_limit(state: &State, token: &JoinToken) -> Result<(), Refusal> {
    let is_person = matches!(token.role, Role::Operator | Role::Auditor) || token.role.is_narrow();
    if !is_person || !token.tenants.is_empty() {
        return Ok(());
    }
    let known = state.principals.get(&invitee(state, token));
    match known.filter(|known| !known.revoked && known.scope != Scope::Fleet) {
        Some(known) => Err(Refusal::field(
            "tenants",
            format!(
                "are required, because {} is limited to some; name them, or first revoke that person",
                known.id
            ),
        )),
        None => Ok(()),
    }
}

/// Redeems a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RedeemToken {
    pub id: TokenId,
    pub secret_hash: Hash,
    pub csr_hash: Hash,
    /// Set only when a node joins.
    pub node: Option<NodeAddresses>,
    pub expect: JoinKind,
    /// The agent manages an external server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    /// The running server that the agent takes over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take_over: Option<group::taken_over::Server>,
}

/// The endpoint at which the token was presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinKind {
    Node,
    Agent,
    ServiceOrPerson,
}

/// Where a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddresses {
    pub api: String,
    pub peer: String,
    /// The cluster versions that the node supports.
    pub known: Versions,
}

/// The identity that a redeemed token grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RedeemedToken {
    pub principal: String,
    pub role: Role,
    pub name: Name,
    pub region: Option<Name>,
    pub group: Option<Name>,
    pub node: Option<NodeId>,
}

/// Redeems a token for exactly one CSR, and stores its principal.
pub fn redeem(
    state: &mut State,
    at: Stamp,
    command: RedeemToken,
) -> Result<(Change, RedeemedToken), Refusal> {
    let Some(token) = state.tokens.get(&command.id).cloned() else {
        return Err(Refusal::TokenInvalid);
    };
    let right_endpoint = match command.expect {
        JoinKind::Node => token.role == Role::Node,
        JoinKind::Agent => token.role == Role::Agent,
        JoinKind::ServiceOrPerson => !matches!(token.role, Role::Node | Role::Agent),
    };
    // This need not take constant time: both sides are SHA-256 hashes of 256 random bits.
    if token.secret_hash != command.secret_hash || !right_endpoint {
        return Err(Refusal::TokenInvalid);
    }
    if token.expires <= at {
        return Err(Refusal::TokenExpired);
    }
    group::external::check_token(token.external, command.external)?;
    group::taken_over::check_token(state, &token, command.take_over.is_some())?;
    if let Some(spent) = &token.spent {
        if spent.csr_hash != command.csr_hash {
            return Err(Refusal::TokenUsed);
        }
        let redeemed = redeemed(state, &token, spent.node);
        return Ok((Change::none(), redeemed));
    }

    let node = match (token.role, command.node) {
        (Role::Node, Some(addresses)) => Some(add_node(state, addresses)?),
        // Released wording. Users see: "is required for a registry node".
        (Role::Node, None) => return Err(Refusal::field("peer_address", "a node must say where it is")),
        _ => None,
    };
    if let Some((former, successor)) = token.former.zip(node) {
        succeed(state, former, successor)?;
    }
    let redeemed = redeemed(state, &token, node);
    if let Some(known) = state.principals.get(&redeemed.principal)
        && known.role != token.role
    {
        return Err(Refusal::AlreadyExists(format!("{} as {}", redeemed.principal, known.role.as_str())));
    }
    if token.role == Role::Agent {
        let region = token.region.clone().ok_or(Refusal::TokenInvalid)?;
        let group = token.group.clone().unwrap_or_else(|| token.name.clone());
        group::enrol(state, &token.name, &region, &group, token.external, command.take_over)?;
    }
    let scope = Scope::of(token.tenants.clone());
    if enrollment::has_token(state, &redeemed.principal) {
        enrollment::check_same_scope(state, &redeemed.principal, &scope)?;
    }
    identity::note_enrollment(state, &command.id, &redeemed.principal);
    admit(state, at, &redeemed.principal, token.role, scope);

    let mut token = token;
    token.spent = Some(TokenRedemption { csr_hash: command.csr_hash, at, node });
    state.tokens.insert(command.id, token);
    let mut change = Change::principal(&redeemed.principal);
    if let Some(group) = &redeemed.group {
        change = change.with_group(group);
    }
    Ok((change, redeemed))
}

/// The principal that a service's or a person's join token enrolls.
pub(crate) fn invitee(state: &State, token: &JoinToken) -> String {
    redeemed(state, token, None).principal
}

fn redeemed(state: &State, token: &JoinToken, node: Option<NodeId>) -> RedeemedToken {
    let cluster = &state.cluster.name;
    let principal = match token.role {
        Role::Node => format!("spiffe://{cluster}/node/{}", node.unwrap_or_default()),
        Role::Agent => format!("spiffe://{cluster}/agent/{}", token.name),
        Role::Service => format!("spiffe://{cluster}/svc/{}", token.name),
        _ => format!("spiffe://{cluster}/person/{}", token.name),
    };
    let group =
        (token.role == Role::Agent).then(|| token.group.clone().unwrap_or_else(|| token.name.clone()));
    RedeemedToken {
        principal,
        role: token.role,
        name: token.name.clone(),
        region: token.region.clone(),
        group,
        node,
    }
}

/// Records that node `former` has rejoined under the id `successor`. Fails if `former` was removed or already has a
/// successor.
///
/// A node that has rejoined may not rejoin again until its previous id is removed from the cluster. Without this rule,
/// someone with a stolen node certificate could rejoin repeatedly and add a node each time.
fn succeed(state: &mut State, former: NodeId, successor: NodeId) -> Result<(), Refusal> {
    let is_beside_its_own = state.nodes.values().any(|node| node.successor == Some(former));
    let former = state.nodes.get_mut(&former).ok_or(Refusal::TokenInvalid)?;
    if former.successor.is_some() || is_beside_its_own {
        return Err(Refusal::TokenUsed);
    }
    former.successor = Some(successor);
    Ok(())
}

fn add_node(state: &mut State, addresses: NodeAddresses) -> Result<NodeId, Refusal> {
    let (known, is) = (addresses.known, state.cluster.version);
    if !known.holds(is) {
        return Err(Refusal::ProgramVersionUnfit { known, is });
    }
    let id = state.next_node;
    state.next_node = id.next();
    state.nodes.insert(
        id,
        Node { id, api: addresses.api, peer: addresses.peer, joined: state.clock, successor: None },
    );
    Ok(id)
}

/// The identity of an agent.
pub(crate) fn agent_principal(state: &State, agent: &Name) -> String {
    format!("spiffe://{}/agent/{agent}", state.cluster.name)
}

/// Stores a principal. If the principal already exists, this replaces its rights.
pub fn admit(state: &mut State, at: Stamp, id: &str, role: Role, scope: Scope) {
    let known = state.principals.get(id);
    let rev = known.map_or(1, |p| p.rev + 1);
    let reenrolled_at = known.and_then(|p| if p.revoked { Some(at) } else { p.reenrolled_at });
    let principal = Principal {
        id: id.to_owned(),
        role,
        scope,
        revoked: false,
        reenrolled_at,
        created: at,
        rev,
        modified: state.revision.next(),
    };
    state.principals.insert(id.to_owned(), principal);
}

/// Revokes a principal. Refuses to revoke the last enrolled admin.
pub fn revoke(state: &mut State, id: &str) -> Result<Change, Refusal> {
    let Some(mut principal) = state.principals.get(id).cloned() else {
        return Err(Refusal::PrincipalNotFound(id.to_owned()));
    };
    if principal.revoked {
        return Ok(Change::none());
    }
    if is_last_admin(state, &principal) {
        return Err(Refusal::LastAdmin(id.to_owned()));
    }
    enrollment::revoke_all(state, id);
    principal.revoked = true;
    principal.rev += 1;
    principal.modified = state.revision.next();
    state.principals.insert(id.to_owned(), principal);
    Ok(Change::principal(id))
}

/// Whether this principal is an admin, and no other enrolled admin is valid.
pub(crate) fn is_last_admin(state: &State, principal: &Principal) -> bool {
    let mut enrolled = state.principals.values().filter(|p| identity::is_enrolled(state, &p.id));
    principal.role == Role::Admin
        && !enrolled.any(|p| p.role == Role::Admin && !p.revoked && p.id != principal.id)
}

/// Removes a node from the cluster. Its id is never used again.
pub fn remove_node(state: &mut State, id: NodeId) -> Result<Change, Refusal> {
    if !state.nodes.contains_key(&id) {
        return Err(Refusal::NodeNotFound(id.0));
    }
    if state.nodes.len() == 1 {
        return Err(Refusal::WrongState {
            tenant: format!("node {id}"),
            state: "the only node".to_owned(),
            next: "add another one first".to_owned(),
        });
    }
    state.nodes.remove(&id);
    let principal = format!("spiffe://{}/node/{id}", state.cluster.name);
    if let Some(mut known) = state.principals.get(&principal).cloned() {
        known.revoked = true;
        known.rev += 1;
        known.modified = state.revision.next();
        state.principals.insert(principal, known);
    }
    Ok(Change::of(AuditResource::Node(id)))
}
