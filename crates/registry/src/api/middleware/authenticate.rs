//! Identifies a caller by its API token or session. Closes the caller's streams when that credential expires or is
//! revoked.

use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use reeve_domain::access::identity::{session, token};
use reeve_domain::values::Name;
use reeve_domain::{State, digest};
use reeve_pki::{SpiffeId, network};
use reeve_web::Credential;
use tokio::time::Instant;
use tonic::Status;

use super::admission::AdmittedCall;
use crate::api::context::HandlerContext;
use crate::api::limits::rate::LimitClass;
use crate::controllers;
use crate::policy::{self, Caller, Denied, SignIn};
use reeve_consensus::ReadConsistency;

/// The prefix of an API token, which has the form `rvt_<name>_<secret>`.
pub(crate) const TOKEN_PREFIX: &str = "rvt_";
/// When this node does not recognize a credential, it updates its State with a linearizable read. That read needs a
/// leader. If no leader is known, the node waits at most this long for an election. If a leader is known, the call's
/// own deadline applies.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// How often an open stream's credential is checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Identifies the caller by looking up its token or session in this node's State. A known credential therefore works
/// without a quorum. A caller with a certificate from enrollment needs no lookup, so its call is returned unchanged.
pub(super) async fn authenticate(
    ctx: &HandlerContext,
    mut call: AdmittedCall,
    credential: Credential,
) -> Result<AdmittedCall, Status> {
    let has_secret = credential != Credential::None || call.caller.is_temporary();
    if !has_secret || call.action() == reeve_domain::access::role::Action::Join {
        return Ok(call);
    }
    let mut found = identify(&ctx.state(), &call.caller, &credential);
    if found.is_none() && !has_ended(&ctx.state(), &call.caller, &credential) {
        // Only unknown credentials count against the address's rate limit. An attacker who guesses secrets therefore
        // cannot lock out a valid caller at the same address.
        let address = network(call.caller.address.ip());
        ctx.counted(LimitClass::Join, ctx.rate_limits.check_address(address))?;
        // Look again after a linearizable read, because the credential may have just been created through another node.
        let mut brief = call.clone();
        if ctx.node.consensus.leadership().borrow().leader.is_none() {
            brief.deadline = call.deadline.min(Instant::now() + ELECTION_WAIT);
        }
        let newest = ctx.read(&brief, ReadConsistency::Linearizable).await?;
        found = identify(&newest.state, &call.caller, &credential);
    }
    call.caller = found.ok_or(Denied::SignInRequired)?;
    check_not_idle(ctx, &call.caller)?;
    Ok(call)
}

/// Finds the owner of a credential. Succeeds even for a revoked or expired token. A later check refuses such a token,
/// and the audit record of that refusal can then name the token.
fn identify(state: &State, peer: &Caller, credential: &Credential) -> Option<Caller> {
    let (principal, secret_hash, at) = match credential {
        Credential::Token(text) => {
            let (name, _) = text.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
            let id = token::principal(state, &Name::parse(name).ok()?);
            let hash = digest::of_bytes(&[text.as_bytes()]);
            state.identities.tokens.get(&id).filter(|known| known.secret_hash == hash)?;
            (id, Some(hash), None)
        }
        Credential::Session(text) => {
            let hash = digest::of_bytes(&[text.as_bytes()]);
            let found = session::find(state, session::Kind::Browser, &hash, controllers::now(state))?;
            (found.principal.clone(), Some(hash), found.signed_in)
        }
        Credential::None => {
            let found = peer.session(state)?;
            (found.principal.clone(), None, found.signed_in)
        }
    };
    let person = state.identities.people.get(&principal);
    let caller = match secret_hash {
        Some(_) => Caller::new(Some(SpiffeId::parse(&principal).ok()?), None, peer.address),
        None => peer.clone(),
    };
    Some(caller.with_sign_in(SignIn {
        secret_hash,
        groups: person.map(|person| person.groups.clone()).unwrap_or_default(),
        at,
    }))
}

/// Whether this node knows that the caller's session has expired or was revoked.
fn has_ended(state: &State, peer: &Caller, credential: &Credential) -> bool {
    let hash = match credential {
        Credential::Token(_) => None,
        Credential::Session(text) => Some(digest::of_bytes(&[text.as_bytes()])),
        Credential::None => peer.certificate,
    };
    hash.is_some_and(|hash| session::has_ended(state, &hash, controllers::now(state)))
}

fn check_not_idle(ctx: &HandlerContext, caller: &Caller) -> Result<(), Denied> {
    let state = ctx.state();
    match caller.session(&state) {
        Some(session) if ctx.node.sign_ins.is_idle(session, controllers::now(&state)) => {
            Err(Denied::SignInRequired)
        }
        _ => Ok(()),
    }
}

/// Runs a streaming call, and closes the stream when the caller's token or session is no longer valid. The handler
/// would not notice an expiry by itself, because it checks the credential only when it has something to send.
pub(super) async fn while_valid(
    ctx: &HandlerContext,
    caller: Caller,
    run: impl Future<Output = Response>,
) -> Response {
    let mut ended = Box::pin(ended(ctx.clone(), caller));
    let response = tokio::select! {
        biased;
        response = run => response,
        status = &mut ended => return status.into_http(),
    };
    // An error response has only headers, so there is no stream to close later.
    if response.headers().contains_key("grpc-status") {
        return response;
    }
    response.map(|body| {
        let frames = stream::unfold(Some((body, ended)), |open| async move {
            let (mut body, mut ended) = open?;
            let status = tokio::select! {
                biased;
                status = &mut ended => status,
                frame = body.frame() => return Some((frame?, Some((body, ended)))),
            };
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).ok()?;
            Some((Ok(Frame::trailers(trailers)), None))
        });
        Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
    })
}

async fn ended(ctx: HandlerContext, caller: Caller) -> Status {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let checked = policy::check_credential(&ctx.state(), &caller);
        if let Err(denied) = checked.and_then(|()| check_not_idle(&ctx, &caller)) {
            return denied.into();
        }
    }
}
