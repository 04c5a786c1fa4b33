//! Manages people's names and email addresses, and lists the access that a revoked person may still have.

use reeve_convert::{self as convert, time};
use reeve_domain::access::identity::profile::{self, Profile};
use reeve_domain::access::identity::{self, token};
use reeve_domain::{Command, Stamp, State};
use reeve_proto::{error, v1};
use tonic::Status;
use unicode_normalization::UnicodeNormalization;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::parse;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::controllers;
use crate::policy::{self, Intent};

pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ListPeopleRequest,
) -> Result<v1::ListPeopleResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let page = Page::parse(wire.page_size, &wire.page_token, "people".to_owned())?;
    let reading = ctx.read(call, level).await?;
    policy::authorize_role(&reading.state, &call.caller, call.action())?;
    let profiles = pagination::behind(&reading.state.identities.profiles, page.after.as_ref());
    let entries = profiles.map(|(id, known)| v1::Person {
        principal_id: id.clone(),
        display_name: known.display_name.clone(),
        email: known.email.clone(),
    });
    let (people, next_page_token) = page.cut(entries, |person| person.principal_id.clone());
    Ok(v1::ListPeopleResponse { people, next_page_token, freshness: Some(reading.freshness) })
}

pub(super) async fn update(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::UpdatePersonRequest,
) -> Result<v1::UpdatePersonResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let id = parse::principal("principal_id", &wire.principal_id)?.to_string();
    convert::line("display_name", &wire.display_name, profile::TEXT_BYTES_MAX)?;
    convert::line("email", &wire.email, profile::TEXT_BYTES_MAX)?;
    if !wire.email.is_empty() && !profile::is_email(wire.email.trim()) {
        return Err(error::field("email", "must be an address such as name@example.org"));
    }
    let profile = Profile {
        display_name: wire.display_name.trim().nfc().collect(),
        email: wire.email.trim().to_lowercase().nfc().collect(),
    };
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let command = identity::Command::UpdateProfile(profile::Update { principal: id.clone(), profile });
    let intent = Intent::new(Command::Identity(command)).once(key);
    let state = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?.state;
    Ok(v1::UpdatePersonResponse {
        principal: state.principals.get(&id).map(|known| convert::principal(&state, known)),
    })
}

/// Lists the access that remains after a principal is revoked: the valid tokens that the principal created, and any
/// other identities of the same person. The tokens are not revoked automatically, because applications may depend on
/// them.
pub(crate) fn remaining_access(state: &State, revoked: &str) -> Vec<v1::RemainingAccess> {
    let now = controllers::now(state);
    let role_of = |id: &str| state.principals.get(id).filter(|known| !known.revoked).map(|known| known.role);
    let mut found = Vec::new();
    let mut add = |kind: &str, id: &str, role, expires: Option<Stamp>, noun: Option<&str>| {
        found.push(v1::RemainingAccess {
            kind: kind.to_owned(),
            id: id.to_owned(),
            role: convert::role(role).into(),
            expire_time: expires.map(time::timestamp),
            revoke_command: noun.map(|noun| format!("reeve {noun} revoke {id}")).unwrap_or_default(),
        });
    };
    for (id, known) in &state.identities.tokens {
        if known.creator == revoked
            && token::active(state, id, now).is_some()
            && let Some(role) = role_of(id)
        {
            add("api_token", known.name.as_str(), role, Some(known.expires), Some("token"));
        }
    }
    for (id, known) in &state.identities.enrollment_tokens {
        if known.creator == revoked
            && let Some(role) = role_of(&known.principal)
        {
            add("enrollment_token", id.as_str(), role, None, Some("enrollment-token"));
        }
    }
    for (id, creator) in &state.identities.invitations {
        if creator == revoked
            && let Some(open) = state.tokens.get(id).filter(|open| now < open.expires)
        {
            add("join_token", id.as_str(), open.role, Some(open.expires), None);
        }
    }
    for id in state.identities.profiles.keys() {
        if profile::is_same_person(state, id, revoked)
            && let Some(role) = role_of(id)
        {
            add("identity", id, role, None, Some("principal"));
        }
    }
    found
}
