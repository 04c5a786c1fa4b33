//! AccessService: join tokens, enrollment, certificate renewal, and listing and revoking principals.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_convert::{self as convert, BadField, time};
use reeve_domain::access::principal::{self, JoinKind, MintToken};
use reeve_domain::access::role::{self as rules, Action, Role};
use reeve_domain::group::replication::failover;
use reeve_domain::group::{external, taken_over};
use reeve_domain::ids::TokenId;
use reeve_domain::values::Name;
use reeve_domain::{Answer, Command, Refusal, State, TenantId};
use reeve_pki::{JoinToken, Kind};
use reeve_proto::v1::access_service_server::AccessService;
use reeve_proto::{Rpc, error, v1};
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::enrollment::certificate;
use crate::api::enrollment::join::{self, PresentedToken};
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::{generate, status};
use crate::policy::limited::PolicyLimits;
use crate::policy::{self, Intent, RoleGrant};

const TTL_DEFAULT: Duration = Duration::from_secs(600);
/// The maximum number of tenants that a join token may list. A principal that needs more tenants should be
/// given access to the entire fleet.
const SCOPE_MAX: usize = 10_000;
const TTL_MAX: Duration = Duration::from_millis(principal::TOKEN_TTL_MS_MAX);

pub(crate) struct AccessHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl AccessService for AccessHandler {
    /// This call is not idempotent. The registry does not store the token's secret, so it cannot return the same token
    /// again. A retry creates another token, and the first token expires unused.
    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let state = match wire.role() {
            // An older State may lack the takeover that gives an invitation its consequences.
            v1::Role::Agent => self.ctx.read(&call, ReadConsistency::Linearizable).await?.state,
            _ => self.ctx.state_with(&call, |state| knows_all(state, &wire.tenants)).await?,
        };
        let grant = policy::authorize_role(&state, &call.caller, call.action())?;
        let token = generate::join_token(&state)?;
        let order = order(&state, &grant, &wire, &token)?;
        let permit = grant.permit(&state, None)?;
        check_new_member(&state, &order).map_err(|refusal| convert::refusal(&refusal))?;
        let group = (order.role == Role::Agent).then(|| order.group.as_ref().unwrap_or(&order.name));
        let consequences = group.map(|group| taken_over::invitation_consequences(&state, group, &order.name));
        let command = Command::MintToken(order);
        super::identity::check_escalation(&call, &command)?;
        let intent = Intent::new(command).with_consequences(consequences.unwrap_or_default());
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let Answer::Token(id) = &answered.answer else {
            return Err(status::unexpected_answer("a join token"));
        };
        let minted = answered.state.tokens.get(id);
        // A dry run returns an empty token, because the generated token was not stored and cannot be redeemed.
        let token = match wire.validate_only {
            true => String::new(),
            false => token.to_string(),
        };
        Ok(Response::new(v1::CreateJoinTokenResponse {
            token,
            expire_time: minted.map(|token| time::timestamp(token.expires)),
        }))
    }

    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        let shown = PresentedToken::parse(
            &wire.token_id,
            &wire.token_secret,
            &[wire.csr_pem.as_bytes()],
            JoinKind::ServiceOrPerson,
        )?;
        let (principal_id, state) = join::enroll(&self.ctx, &call, shown, &wire.oidc_token).await?;
        let chain = certificate::client(&self.ctx, &call, &principal_id, &wire.csr_pem).await?;
        let api_addresses = state.nodes.values().map(|node| node.api.clone()).collect();
        Ok(Response::new(v1::EnrollResponse {
            principal_id,
            cluster: state.cluster.name.clone(),
            certificate_chain_pem: chain,
            api_addresses,
        }))
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        policy::authorize_role(&self.ctx.state(), &call.caller, call.action())?;
        if call.caller.is_temporary() {
            let why = "a session or an API token cannot be renewed; sign in again when it expires";
            return Err(error::status(error::Reason::PermissionDenied, why, &[]));
        }
        if !matches!(call.caller.spiffe().map(|id| id.kind()), Some(Kind::Service(_) | Kind::Person(_))) {
            let why = "nodes renew with ClusterService.RenewNode, agents with AgentService.Renew";
            return Err(error::status(error::Reason::PermissionDenied, why, &[]));
        }
        let chain = certificate::client(&self.ctx, &call, call.caller.id(), &wire.csr_pem).await?;
        Ok(Response::new(v1::RenewCertificateResponse { certificate_chain_pem: chain }))
    }

    async fn list_principals(
        &self,
        request: Request<v1::ListPrincipalsRequest>,
    ) -> Result<Response<v1::ListPrincipalsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let page = Page::parse(wire.page_size, &wire.page_token, "principals".to_owned())?;
        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        let entries =
            pagination::behind(&reading.state.principals, page.after.as_ref()).map(|(_, known)| known);
        let (shown, next_page_token) = page.cut(entries, |principal| principal.id.clone());
        let mut limits = PolicyLimits::new(&reading.state);
        let with_certificate = |principal: &principal::Principal| {
            let newest = reading.state.certificates.get(&principal.id);
            v1::Principal {
                certificate_issue_time: newest.map(|newest| time::timestamp(newest.issued)),
                certificate_expire_time: newest.map(|newest| time::timestamp(newest.expires)),
                limiting_policies: limits.of(principal),
                ..convert::principal(&reading.state, principal)
            }
        };
        let principals = shown.into_iter().map(with_certificate).collect();
        Ok(Response::new(v1::ListPrincipalsResponse {
            principals,
            next_page_token,
            freshness: Some(reading.freshness),
        }))
    }

    async fn revoke_principal(
        &self,
        request: Request<v1::RevokePrincipalRequest>,
    ) -> Result<Response<v1::RevokePrincipalResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        super::identity::revocation::revoke(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        // Answer even from a very stale State, because this is the first call that people make when troubleshooting.
        let reading = self.ctx.read(&call, ReadConsistency::Bounded(read_level::BOUND_DEFAULT)).await?;
        let principal = policy::authorize_role(&reading.state, &call.caller, call.action())?.principal();
        let is_usable = |action: Action| {
            let mut calls = Rpc::ALL.iter().filter(|rpc| policy::action(**rpc) == action);
            calls.any(|rpc| policy::authorize_call(&reading.state, &call.caller, *rpc).is_ok())
        };
        let allowed = Action::ALL
            .into_iter()
            .filter(|action| rules::allows(principal.role, *action) && is_usable(*action));
        let limits = reeve_domain::group::offline::limits_of(&reading.state, &principal.id);
        let offline_groups: Vec<_> = limits
            .into_iter()
            .map(|(group, limit_ms)| v1::OfflineGroup {
                group: group.to_string(),
                limit: Some(time::millis(limit_ms)),
            })
            .collect();
        let lifetime = self.ctx.node.authority.program_ttl(&reading.state, &principal.id);
        Ok(Response::new(v1::WhoAmIResponse {
            certificate_lifetime: (!offline_groups.is_empty()).then(|| time::duration(lifetime)),
            offline_groups,
            principal: Some(convert::principal(&reading.state, principal)),
            actions: allowed.map(|action| action.as_str().to_owned()).collect(),
            freshness: Some(reading.freshness),
        }))
    }

    async fn get_permissions(
        &self,
        request: Request<v1::GetPermissionsRequest>,
    ) -> Result<Response<v1::GetPermissionsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        super::permissions::get(&self.ctx.state(), &call, &wire).map(Response::new)
    }
}

fn knows_all(state: &State, tenants: &[String]) -> bool {
    tenants.iter().all(|text| state.find_tenant(text).is_ok())
}

/// Builds the command that defines what the token grants.
fn order(
    state: &State,
    grant: &RoleGrant<'_>,
    wire: &v1::CreateJoinTokenRequest,
    token: &JoinToken,
) -> Result<MintToken, Status> {
    let role = convert::role_from_wire(wire.role())?;
    let ttl = parse::length("ttl", wire.ttl.as_ref(), TTL_DEFAULT, TTL_MAX)?;
    let mut tenants = BTreeSet::new();
    for (i, text) in wire.tenants.iter().enumerate() {
        let field = format!("tenants[{i}]");
        tenants.insert(lookup::tenant(state, grant, &field, text)?.id.clone());
    }
    let is_agent = role == Role::Agent;
    let only = |field: &str, of: &str| BadField::new(field, format!("is for {of} only"));
    if !is_agent && !wire.region.is_empty() {
        return Err(only("region", "agents").into());
    }
    if !is_agent && !wire.group.is_empty() {
        return Err(only("group", "agents").into());
    }
    if !is_agent && wire.external {
        return Err(only("external", "agents").into());
    }
    if !is_agent && wire.take_over {
        return Err(only("take_over", "agents").into());
    }
    if wire.external && wire.take_over {
        let why = "cannot be combined with external; an agent that takes a server over runs that server";
        return Err(BadField::new("take_over", why).into());
    }
    if (role.is_host() || role == Role::Admin) && !tenants.is_empty() {
        return Err(BadField::new("tenants", "cannot limit a node, an agent or an admin").into());
    }
    Ok(MintToken {
        id: TokenId::parse(token.id()).map_err(|error| status::internal("creating a token", &error))?,
        secret_hash: token.secret_hash(),
        role,
        name: name(role, &wire.name)?,
        region: parse::name_or_none("region", &wire.region)?,
        group: parse::name_or_none("group", &wire.group)?,
        tenants: bounded(tenants)?,
        ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(principal::TOKEN_TTL_MS_MAX),
        former: None,
        external: wire.external,
        take_over: wire.take_over,
    })
}

/// Refuses to create an agent's token if the agent could not join its group in the current State. The check is
/// repeated when the token is redeemed.
fn check_new_member(state: &State, command: &MintToken) -> Result<(), Refusal> {
    let name = command.group.as_ref().unwrap_or(&command.name);
    command.check_kind(state)?;
    // A takeover replaces the agents of an external group, and adds no member to them.
    let group = state.groups.get(name).filter(|_| !(command.take_over && state.is_external(name)));
    let region = command.region.as_ref().filter(|region| state.regions.contains_key(*region));
    match group.filter(|group| !group.has_member(&command.name)).zip(region) {
        Some((group, region)) if command.external => external::check_spare(group, region),
        Some((group, region)) => failover::check_standby(state, group, &command.name, region),
        None => Ok(()),
    }
}

/// Parses the new principal's name. A node must have no name, because the registry assigns it a number. Every other
/// principal needs a name.
fn name(role: Role, text: &str) -> Result<Name, BadField> {
    match (role, text) {
        (Role::Node, "") => parse::name("name", "node"),
        (Role::Node, _) => {
            Err(BadField::new("name", "must be empty for a node; the registry assigns node ids"))
        }
        (_, text) => parse::name("name", text),
    }
}

fn bounded(tenants: BTreeSet<TenantId>) -> Result<BTreeSet<TenantId>, BadField> {
    if tenants.len() > SCOPE_MAX {
        return Err(BadField::new("tenants", format!("at most {SCOPE_MAX} tenants are allowed")));
    }
    Ok(tenants)
}
