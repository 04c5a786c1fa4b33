//! Redeems a join token, in the same way for nodes, agents, services and people.
//!
//! ```text
//! token + CSR ─► redeem (one command, once) ─► witness "certificate.issue" ─► certificate
//!      ▲
//!      └─ vouch: of a node that comes back, its old certificate is as good as an admin's word
//! ```

use std::collections::BTreeSet;

use reeve_domain::access::{
    JoinKind, MintToken, NodeAddresses, RedeemToken, RedeemedToken, TOKEN_TTL_MS_MAX,
};
use reeve_domain::ids::TokenId;
use reeve_domain::policy::{Action, Role};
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

/// What somebody without a certificate shows.
pub(crate) struct PresentedToken(RedeemToken);

/// Who came in.
pub(crate) struct Enrollment {
    pub redeemed: RedeemedToken,
    pub state: StateView,
}

impl PresentedToken {
    /// Reads a token. `asked` is all that the same try would ask again: another CSR is another try.
    /// A token that cannot be one is as invalid as one that nobody minted.
    pub(crate) fn parse(
        id: &str,
        secret: &str,
        request_parts: &[&[u8]],
        expect: JoinKind,
    ) -> Result<PresentedToken, Status> {
        let invalid = || error::refusal(&Refusal::TokenInvalid);
        let hashes: Vec<_> = request_parts
            .iter()
            .map(|part| digest::of_bytes(&[part]))
            .collect();
        let hashes: Vec<&[u8]> = hashes.iter().map(|hash| hash.as_slice()).collect();
        Ok(PresentedToken(RedeemToken {
            id: TokenId::parse(id).map_err(|_| invalid())?,
            secret_hash: token::secret_hash_of(secret).map_err(|_| invalid())?,
            csr_hash: digest::of_bytes(&hashes),
            node: None,
            expect,
        }))
    }

    /// Whom the token is for, as far as this node knows.
    pub(crate) fn is_for<'a>(&self, state: &'a State) -> Option<&'a Name> {
        let token = state.tokens.get(&self.0.id)?;
        (token.secret_hash == self.0.secret_hash).then_some(&token.name)
    }

    /// Says where a new node is.
    pub(crate) fn at(mut self, addresses: NodeAddresses) -> PresentedToken {
        self.0.node = Some(addresses);
        self
    }
}

/// Writes down the token that a node drew for itself, when it shows the certificate of its former id, and says which that
/// is. Without rights that one has left the roll: then the token was written down before, or an admin has to make one.
pub(crate) async fn vouch(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    shown: &PresentedToken,
) -> Result<Option<NodeId>, Status> {
    let Some(former) = call.caller.node().map(NodeId) else {
        return Ok(None);
    };
    let Ok(permit) = policy::decide(&ctx.state(), &call.caller, Action::KnowSelf, None) else {
        return Ok(None);
    };
    let order = MintToken {
        id: shown.0.id.clone(),
        secret_hash: shown.0.secret_hash,
        role: Role::Node,
        name: parse::name("name", "node")?,
        region: None,
        group: None,
        tenants: BTreeSet::new(),
        // It is spent at once, and a lost answer can be asked for as long.
        ttl_ms: TOKEN_TTL_MS_MAX,
        former: Some(former),
    };
    ctx.propose(call, permit, Intent::new(Command::MintToken(order)))
        .await?;
    Ok(Some(former))
}

/// Spends the token. The principal exists from now on; its certificate is still to be made.
pub(crate) async fn redeem(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    shown: PresentedToken,
) -> Result<Enrollment, Status> {
    let permit = policy::for_joiner(&ctx.state(), &call.caller);
    let answered = ctx
        .propose(call, permit, Intent::new(Command::RedeemToken(shown.0)))
        .await?;
    let Answer::Redeemed(redeemed) = answered.answer else {
        return Err(status::odd_answer("a join token"));
    };
    Ok(Enrollment {
        redeemed: *redeemed,
        state: answered.state,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_cannot_be_one_is_invalid_and_no_more_is_said() {
        let good = token::JoinToken::mint([7; 32]).unwrap();
        let secret = good.secret_text();
        let reason = |id: &str, secret: &str| {
            let refused = PresentedToken::parse(id, secret, &[b"csr"], JoinKind::Agent)
                .err()
                .unwrap();
            error::info(&refused).reason
        };
        assert_eq!(reason("nope", &secret), error::Reason::TokenInvalid);
        assert_eq!(reason(good.id(), "nope"), error::Reason::TokenInvalid);
        assert!(PresentedToken::parse(good.id(), &secret, &[b"csr"], JoinKind::Agent).is_ok());
    }

    #[test]
    fn another_request_is_another_try() {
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
