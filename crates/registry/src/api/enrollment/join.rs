//! Redeems a join token, in the same way for nodes, agents, services and people.
//!
//! ```text
//! token + CSR ─► redeem (one command, once) ─► audit-log "certificate.issue" ─► certificate
//!      ▲
//!      └─ vouch: a rejoining node's old certificate replaces an admin's approval
//! ```

use std::collections::BTreeSet;

use reeve_convert as convert;
use reeve_domain::access::identity::{self, enrollment};
use reeve_domain::access::principal::{
    JoinKind, MintToken, NodeAddresses, RedeemToken, RedeemedToken, TOKEN_TTL_MS_MAX,
};
use reeve_domain::access::role::{Action, Role};
use reeve_domain::group::taken_over;
use reeve_domain::ids::TokenId;
use reeve_domain::values::Name;
use reeve_domain::{Answer, Command, NodeId, Refusal, State, digest};
use reeve_pki::token;
use reeve_proto::error;
use tonic::Status;

use crate::api::context::{HandlerContext, StateView};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::status;
use crate::policy::{self, Intent};
use crate::sign_in;

/// The join token that a caller without a certificate presents.
pub(crate) struct PresentedToken(RedeemToken);

/// The result of redeeming a token.
pub(crate) struct Enrollment {
    pub redeemed: RedeemedToken,
    pub state: StateView,
}

impl PresentedToken {
    /// Parses a token. A malformed token gets the same error as an unknown token.
    ///
    /// `request_parts`, such as the CSR, identify the request. A second use of the token counts as a retry only if its
    /// `request_parts` are the same.
    pub(crate) fn parse(
        id: &str,
        secret: &str,
        request_parts: &[&[u8]],
        expect: JoinKind,
    ) -> Result<PresentedToken, Status> {
        let invalid = || convert::refusal(&Refusal::TokenInvalid);
        let hashes: Vec<_> = request_parts.iter().map(|part| digest::of_bytes(&[part])).collect();
        let hashes: Vec<&[u8]> = hashes.iter().map(|hash| hash.as_slice()).collect();
        Ok(PresentedToken(RedeemToken {
            id: TokenId::parse(id).map_err(|_| invalid())?,
            secret_hash: token::secret_hash_of(secret).map_err(|_| invalid())?,
            csr_hash: digest::of_bytes(&hashes),
            node: None,
            expect,
            external: false,
            take_over: None,
        }))
    }

    /// The agent and the group that the token was created for, according to this node's State.
    pub(crate) fn is_for<'a>(&self, state: &'a State) -> Option<(&'a Name, &'a Name)> {
        let token = state.tokens.get(&self.0.id)?;
        let group = token.group.as_ref().unwrap_or(&token.name);
        (token.secret_hash == self.0.secret_hash).then_some((&token.name, group))
    }

    /// Sets whether a joining agent manages an external server.
    pub(crate) fn external(mut self, is_external: bool) -> PresentedToken {
        self.0.external = is_external;
        self
    }

    /// Sets the running server that a joining agent takes over.
    pub(crate) fn taking_over(mut self, server: Option<taken_over::Server>) -> PresentedToken {
        self.0.take_over = server;
        self
    }

    /// Sets the addresses of a joining node.
    pub(crate) fn at(mut self, addresses: NodeAddresses) -> PresentedToken {
        self.0.node = Some(addresses);
        self
    }
}

/// Lets a node rejoin under a new id without an admin's help. The node generates its own join token, and authenticates
/// with the certificate of its former id. This function registers the token and returns the former id.
///
/// If the former id was already removed from the cluster, this function registers nothing and returns `None`. The node
/// can then join only if an earlier attempt registered the token, or if an admin creates a token.
pub(crate) async fn authorize_rejoin(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    shown: &PresentedToken,
) -> Result<Option<NodeId>, Status> {
    let Some(former) = call.caller.node().map(NodeId) else {
        return Ok(None);
    };
    let Ok(permit) = policy::decide(&ctx.state(), &call.caller, Action::UseOwnIdentity, None) else {
        return Ok(None);
    };
    let command = MintToken {
        id: shown.0.id.clone(),
        secret_hash: shown.0.secret_hash,
        role: Role::Node,
        name: parse::name("name", "node")?,
        region: None,
        group: None,
        tenants: BTreeSet::new(),
        // The same call goes on to redeem the token. The TTL therefore only limits how long the node can retry after
        // a lost response.
        ttl_ms: TOKEN_TTL_MS_MAX,
        former: Some(former),
        external: false,
        take_over: false,
    };
    ctx.propose(call, permit, Intent::new(Command::MintToken(command))).await?;
    Ok(Some(former))
}

/// Enrolls a service or a person with a single-use or reusable token, and returns the principal.
pub(crate) async fn enroll(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    shown: PresentedToken,
    oidc_token: &str,
) -> Result<(String, StateView), Status> {
    let (id, secret_hash) = (shown.0.id.clone(), shown.0.secret_hash);
    let is_known = |state: &State| {
        state.tokens.contains_key(&id) || state.identities.enrollment_tokens.contains_key(&id)
    };
    let state = ctx.state_with(call, is_known).await?;
    let token = state.identities.enrollment_tokens.get(&id);
    let Some(token) = token.filter(|token| token.secret_hash == secret_hash) else {
        let joined = redeem(ctx, call, shown).await?;
        return Ok((joined.redeemed.principal, joined.state));
    };
    let subject = match &token.oidc {
        Some(rule) => match ctx.node.sign_ins.workloads.verify(&id, rule, oidc_token.trim()).await {
            Ok(subject) => Some(subject),
            Err(sign_in::Error::Refused(why)) => {
                return Err(error::status(error::Reason::TokenInvalid, why, &[]));
            }
            Err(unavailable) => return Err(unavailable.into()),
        },
        None => None,
    };
    let command = identity::Command::Enroll(enrollment::Enroll { id, secret_hash, subject });
    let permit = policy::for_joiner(&state, &call.caller);
    let answered = ctx.propose(call, permit, Intent::new(Command::Identity(command))).await?;
    Ok((token.principal.clone(), answered.state))
}

/// Redeems the token, which creates the principal. The principal's certificate is issued afterwards.
pub(crate) async fn redeem(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    shown: PresentedToken,
) -> Result<Enrollment, Status> {
    let permit = policy::for_joiner(&ctx.state(), &call.caller);
    let answered = ctx.propose(call, permit, Intent::new(Command::RedeemToken(shown.0))).await?;
    let Answer::Redeemed(redeemed) = answered.answer else {
        return Err(status::unexpected_answer("a join token"));
    };
    Ok(Enrollment { redeemed: *redeemed, state: answered.state })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_token_gets_only_the_generic_invalid_token_error() {
        let good = token::JoinToken::mint([7; 32]).unwrap();
        let secret = good.secret_text();
        let reason = |id: &str, secret: &str| {
            let refused = PresentedToken::parse(id, secret, &[b"csr"], JoinKind::Agent).err().unwrap();
            error::info(&refused).reason
        };
        assert_eq!(reason("nope", &secret), error::Reason::TokenInvalid);
        assert_eq!(reason(good.id(), "nope"), error::Reason::TokenInvalid);
        assert!(PresentedToken::parse(good.id(), &secret, &[b"csr"], JoinKind::Agent).is_ok());
    }

    #[test]
    fn a_different_request_counts_as_a_different_attempt() {
        let good = token::JoinToken::mint([7; 32]).unwrap();
        let hash = |request_parts: &[&[u8]]| {
            PresentedToken::parse(good.id(), &good.secret_text(), request_parts, JoinKind::Agent)
                .ok()
                .unwrap()
                .0
                .csr_hash
        };
        assert_eq!(hash(&[b"a", b"b"]), hash(&[b"a", b"b"]));
        assert_ne!(hash(&[b"a", b"b"]), hash(&[b"ab", b""]));
    }
}
