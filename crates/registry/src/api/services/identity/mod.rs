//! IdentityService: API tokens, enrollment tokens, sessions and single sign-on.

mod enrollment_tokens;
mod people;
pub(super) mod revocation;
mod sessions;
mod sign_in;
mod tokens;

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_convert::BadField;
use reeve_domain::access::identity;
use reeve_domain::digest::{self, Hash};
use reeve_domain::{Command, State, TenantId};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::identity_service_server::IdentityService;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::api::context::{HandlerContext, ProposalOutcome};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::policy::{self, Intent};

/// The maximum number of tenants that a request may name.
const TENANTS_MAX: usize = 10_000;

pub(crate) struct IdentityHandler {
    pub ctx: HandlerContext,
}

macro_rules! service {
    ($($method:ident($request:ident) -> $response:ident = $handler:path;)*) => {
        #[tonic::async_trait]
        impl IdentityService for IdentityHandler {
            $(async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (call, wire) = self.ctx.admit(request)?;
                $handler(&self.ctx, &call, wire).await.map(Response::new)
            })*
        }
    };
}

service! {
    create_api_token(CreateApiTokenRequest) -> CreateApiTokenResponse = tokens::create;
    list_api_tokens(ListApiTokensRequest) -> ListApiTokensResponse = tokens::list;
    revoke_api_token(RevokeApiTokenRequest) -> RevokeApiTokenResponse = tokens::revoke;
    create_enrollment_token(CreateEnrollmentTokenRequest) -> CreateEnrollmentTokenResponse = enrollment_tokens::create;
    list_enrollment_tokens(ListEnrollmentTokensRequest) -> ListEnrollmentTokensResponse = enrollment_tokens::list;
    revoke_enrollment_token(RevokeEnrollmentTokenRequest) -> RevokeEnrollmentTokenResponse = enrollment_tokens::revoke;
    list_people(ListPeopleRequest) -> ListPeopleResponse = people::list;
    update_person(UpdatePersonRequest) -> UpdatePersonResponse = people::update;
    list_sessions(ListSessionsRequest) -> ListSessionsResponse = sessions::list;
    end_session(EndSessionRequest) -> EndSessionResponse = sessions::end;
    reinstate_person(ReinstatePersonRequest) -> ReinstatePersonResponse = sessions::reinstate;
    sign_out(SignOutRequest) -> SignOutResponse = sessions::sign_out;
    check_session(CheckSessionRequest) -> CheckSessionResponse = sessions::check;
    create_sign_in_link(CreateSignInLinkRequest) -> CreateSignInLinkResponse = sign_in::create_link;
    redeem_sign_in_link(RedeemSignInLinkRequest) -> RedeemSignInLinkResponse = sign_in::redeem_link;
    start_device_sign_in(StartDeviceSignInRequest) -> StartDeviceSignInResponse = sign_in::start_device;
    finish_device_sign_in(FinishDeviceSignInRequest) -> FinishDeviceSignInResponse = sign_in::finish_device;
    start_browser_sign_in(StartBrowserSignInRequest) -> StartBrowserSignInResponse = sign_in::start_browser;
    finish_browser_sign_in(FinishBrowserSignInRequest) -> FinishBrowserSignInResponse = sign_in::finish_browser;
    back_channel_logout(BackChannelLogoutRequest) -> BackChannelLogoutResponse = sign_in::log_out;
}

/// If the caller uses an API token or a session, refuses any command that could give the caller permanent access.
pub(crate) fn check_escalation(call: &AdmittedCall, command: &Command) -> Result<(), Status> {
    policy::check_escalation(&call.caller, command)
        .map_err(|why| error::status(Reason::PermissionDenied, why, &[]))
}

/// Authorizes and proposes a command that has no request id.
async fn propose(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    command: identity::Command,
    validate_only: bool,
) -> Result<ProposalOutcome, Status> {
    let command = Command::Identity(command);
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    check_escalation(call, &command)?;
    ctx.propose_or_dry_run(call, permit, Intent::new(command), validate_only).await
}

/// Checks the caller's role, and finds the tenants that a new token is limited to.
async fn tenants(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    names: &[String],
) -> Result<BTreeSet<TenantId>, Status> {
    if names.len() > TENANTS_MAX {
        return Err(BadField::new("tenants", format!("at most {TENANTS_MAX} are allowed")).into());
    }
    let knows_all = |state: &State| names.iter().all(|text| state.find_tenant(text).is_ok());
    let state = ctx.state_with(call, knows_all).await?;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let mut tenants = BTreeSet::new();
    for (i, text) in names.iter().enumerate() {
        let field = format!("tenants[{i}]");
        tenants.insert(lookup::tenant(&state, &grant, &field, text)?.id.clone());
    }
    Ok(tenants)
}

/// Generates a secret from a prefix and 256 random bits. Returns it with its hash.
fn new_secret(ctx: &HandlerContext, prefix: &str) -> Result<(Zeroizing<String>, Hash), Status> {
    let random = ctx.node.authority.new_password();
    let random = random.map_err(|error| status::internal("creating a secret", &error))?;
    let secret = Zeroizing::new(format!("{prefix}{}", random.as_str()));
    let hash = digest::of_bytes(&[secret.as_bytes()]);
    Ok((secret, hash))
}

/// Parses a lifetime without capping it. The state machine refuses a lifetime that is out of range.
fn ttl_ms(wire: Option<&prost_types::Duration>, default_ms: u64) -> Result<u64, BadField> {
    let ttl = parse::length("ttl", wire, Duration::from_millis(default_ms), Duration::MAX)?;
    Ok(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}
