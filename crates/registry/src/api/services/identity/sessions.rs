//! Lists, checks and ends people's sign-in sessions.

use std::time::Duration;

use reeve_convert::{self as convert, BadField, time};
use reeve_domain::access::identity;
use reeve_domain::access::identity::session::{self, Kind, Session};
use reeve_domain::ids::SessionId;
use reeve_domain::{Command, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tokio::time::Instant;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::parse;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::controllers;
use crate::policy::{self, Intent};

/// The timeout for recording that a session was used.
const TOUCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ListSessionsRequest,
) -> Result<v1::ListSessionsResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let page = Page::parse(wire.page_size, &wire.page_token, "sessions".to_owned())?;
    let after = pagination::key(page.after.as_deref(), SessionId::parse)?;
    let reading = ctx.read(call, level).await?;
    let state = &reading.state;
    policy::authorize_role(state, &call.caller, call.action())?;
    let now = controllers::now(state);
    let entries = pagination::behind(&state.identities.sessions, after.as_ref())
        .filter(|(_, known)| session::is_open(state, known, now) && !known.is_idle_everywhere(now))
        .map(|(_, known)| view(state, known));
    let (sessions, next_page_token) = page.cut(entries, |session| session.id.clone());
    Ok(v1::ListSessionsResponse { sessions, next_page_token, freshness: Some(reading.freshness) })
}

pub(super) async fn end(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::EndSessionRequest,
) -> Result<v1::EndSessionResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let id = SessionId::parse(&wire.session_id).map_err(|error| BadField::new("session_id", error))?;
    let reason = parse::reason(wire.reason)?;
    let is_known = |state: &State| {
        state.identities.sessions.contains_key(&id) || state.requests.recall(call.caller.id(), &key).is_some()
    };
    let state = ctx.state_with(call, is_known).await?;
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    if !is_known(&state) {
        let message = format!("no open session {id}; `reeve session ls` lists them");
        return Err(error::status(Reason::SessionNotFound, message, &[]));
    }
    let command = Command::Identity(identity::Command::EndSession(id));
    let intent = Intent::new(command).once(key).because(reason);
    ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    Ok(v1::EndSessionResponse {})
}

pub(super) async fn reinstate(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ReinstatePersonRequest,
) -> Result<v1::ReinstatePersonResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let id = parse::principal("principal_id", &wire.principal_id)?.to_string();
    let reason = parse::reason(wire.reason)?;
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let command = Command::Identity(identity::Command::Reinstate(id.clone()));
    let intent = Intent::new(command).once(key).because(reason);
    let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    Ok(v1::ReinstatePersonResponse {
        principal: answered.state.principals.get(&id).map(|known| convert::principal(&answered.state, known)),
    })
}

pub(super) async fn sign_out(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::SignOutRequest,
) -> Result<v1::SignOutResponse, Status> {
    let only = match (wire.all, own_id(&ctx.state(), call)) {
        (true, _) => None,
        (false, Some(own)) => Some(own),
        (false, None) => {
            let why = "is required, because an enrolled certificate or an API token is not a session";
            return Err(BadField::new("all", why).into());
        }
    };
    super::propose(ctx, call, identity::Command::SignOut(only), false).await?;
    Ok(v1::SignOutResponse {})
}

/// Checks the caller's session against this node's State. The time of the session's last use is updated in the
/// background, so that a console page does not wait for a quorum.
pub(super) async fn check(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::CheckSessionRequest,
) -> Result<v1::CheckSessionResponse, Status> {
    let state = ctx.state();
    policy::authorize_role(&state, &call.caller, call.action())?;
    let own = call.caller.session(&state);
    if let Some(own) = own.filter(|own| wire.active && own.kind == Kind::Browser) {
        let (id, now) = (session::id_of(&own.secret_hash), controllers::now(&state));
        let previous = ctx.node.sign_ins.note_use(&state, id.clone(), now);
        // Try to record the use at most once a second. Otherwise the attempts would pile up while there is no quorum.
        let is_new_second = previous.is_none_or(|previous| previous.0 / 1_000 != now.0 / 1_000);
        if own.touch_due() <= now && is_new_second {
            tokio::spawn(touch(ctx.clone(), call.clone(), id));
        }
    }
    Ok(v1::CheckSessionResponse { session: own.map(|own| view(&state, own)) })
}

async fn touch(ctx: HandlerContext, mut call: AdmittedCall, id: SessionId) {
    call.deadline = Instant::now() + TOUCH_TIMEOUT;
    if let Err(status) = super::propose(&ctx, &call, identity::Command::Touch(id), false).await {
        tracing::debug!(error = status.message(), "a session's use was not recorded");
    }
}

/// The id of the session that makes this call.
pub(super) fn own_id(state: &State, call: &AdmittedCall) -> Option<SessionId> {
    call.caller.session(state).map(|own| session::id_of(&own.secret_hash))
}

pub(super) fn view(state: &State, session: &Session) -> v1::Session {
    let role = state.principals.get(&session.principal).map(|known| convert::role(known.role));
    let person = state.identities.people.get(&session.principal);
    let kind = match session.kind {
        Kind::Link => v1::session::Kind::Link,
        Kind::Browser => v1::session::Kind::Browser,
        Kind::Certificate => v1::session::Kind::Cli,
    };
    let id = session::id_of(&session.secret_hash);
    let profile = state.identities.profiles.get(&session.principal).cloned().unwrap_or_default();
    let remote = state.identities.provider_sessions.get(session.parent.as_ref().unwrap_or(&id));
    let checked = remote.filter(|remote| remote.refresh_token.is_some());
    v1::Session {
        id: id.to_string(),
        display_name: profile.display_name,
        email: profile.email,
        confirm_time: checked.map(|remote| time::timestamp(remote.confirmed)),
        principal_id: session.principal.clone(),
        role: role.unwrap_or_default().into(),
        kind: kind.into(),
        groups: person.map(|person| person.groups.clone()).unwrap_or_default(),
        create_time: Some(time::timestamp(session.created)),
        expire_time: Some(time::timestamp(session.expires)),
        last_use_time: (session.kind == Kind::Browser).then(|| time::timestamp(session.last_used)),
    }
}
