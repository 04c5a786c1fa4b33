//! DatabaseService: each tenant database's isolation findings, statistics and credentials.

pub(crate) mod credentials;

use reeve_convert as convert;
use reeve_domain::ids::FindingId;
use reeve_domain::monitoring::health;
use reeve_domain::tenant::isolation::{Finding, Scan};
use reeve_domain::values::Name;
use reeve_domain::{Answer, Command, OperationId, Refusal, State, TenantId};
use reeve_proto::v1;
use reeve_proto::v1::database_service_server::DatabaseService;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::policy::{self, Intent, RoleGrant};

pub(crate) struct DatabaseHandler {
    pub ctx: HandlerContext,
}

/// Selects findings.
struct FindingFilter {
    tenant: Option<TenantId>,
    /// The group that hosts `tenant`. An open, critical finding about this whole group also matches the filter.
    placed: Option<Name>,
    group: Option<Name>,
    closed: bool,
}

#[tonic::async_trait]
impl DatabaseService for DatabaseHandler {
    async fn list_findings(
        &self,
        request: Request<v1::ListFindingsRequest>,
    ) -> Result<Response<v1::ListFindingsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let group = parse::name_or_none("group", &wire.group)?;
        let query =
            format!("findings tenant={} group={} closed={}", wire.tenant, wire.group, wire.include_closed);
        let page = Page::parse(wire.page_size, &wire.page_token, query)?;
        let after = pagination::key(page.after.as_deref(), FindingId::parse)?;

        let reading = self.ctx.read(&call, level).await?;
        let state = &reading.state;
        let grant = policy::authorize_role(state, &call.caller, call.action())?;
        let wanted = wanted(state, &grant, &wire.tenant, group, wire.include_closed)?;
        let entries = pagination::behind(&state.findings, after.as_ref())
            .map(|(_, finding)| finding)
            .filter(|finding| wanted.holds(finding) && can_see(state, &grant, finding));
        let (shown, next_page_token) = page.cut(entries, |finding| finding.id.to_string());
        Ok(Response::new(v1::ListFindingsResponse {
            findings: shown.into_iter().map(|finding| convert::finding(state, finding)).collect(),
            next_page_token,
            audited: self.audited(state, &grant, &wanted).await,
            freshness: Some(reading.freshness),
        }))
    }

    async fn scan_isolation(
        &self,
        request: Request<v1::ScanIsolationRequest>,
    ) -> Result<Response<v1::ScanIsolationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = Scan { tenant, operation: OperationId::from_random(rand::random()), turn: scheduling };
        let intent = Intent::new(Command::ScanTenant(command)).once(key);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let Answer::Operation { operation, .. } = &answered.answer else {
            return Err(status::unexpected_answer("an operation"));
        };
        let found = self.ctx.find_operation(&answered.state, operation).await?;
        let liveness = self.ctx.liveness().await;
        Ok(Response::new(v1::ScanIsolationResponse {
            operation: found.map(|operation| liveness.operation(&operation)),
        }))
    }

    async fn rotate_credential(
        &self,
        request: Request<v1::RotateCredentialRequest>,
    ) -> Result<Response<v1::RotateCredentialResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let answer = credentials::rotate(&self.ctx, &call, wire).await?;
        Ok(Response::new(answer))
    }

    async fn get_health(
        &self,
        request: Request<v1::GetHealthRequest>,
    ) -> Result<Response<v1::GetHealthResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        self.health(&call, wire).await.map(Response::new)
    }

    async fn list_credentials(
        &self,
        request: Request<v1::ListCredentialsRequest>,
    ) -> Result<Response<v1::ListCredentialsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let answer = credentials::list(&self.ctx, &call, wire).await?;
        Ok(Response::new(answer))
    }
}

impl DatabaseHandler {
    async fn health(
        &self,
        call: &AdmittedCall,
        wire: v1::GetHealthRequest,
    ) -> Result<v1::GetHealthResponse, Status> {
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(call, level).await?;
        let grant = policy::authorize_role(&reading.state, &call.caller, call.action())?;
        let tenant = lookup::tenant(&reading.state, &grant, "tenant", &wire.tenant)?;
        let stats = self.ctx.node.database_stats.read(&tenant.id).await;
        let liveness = self.ctx.liveness().await;
        let terms = self.ctx.node.terms;
        let all = health::conditions(
            &reading.state,
            tenant,
            &liveness.liveness,
            stats.as_ref(),
            terms,
            liveness.now,
        );
        let stats = health::recent(&reading.state, tenant, stats.as_ref(), liveness.now);
        let measured = stats.map(|stats| liveness.now.millis_since(stats.at));
        Ok(v1::GetHealthResponse {
            grade: convert::grade(health::worst(&all)) as i32,
            conditions: all.into_iter().map(convert::condition).collect(),
            vitals: stats.map(|stats| convert::vitals(&stats.as_of(liveness.now))),
            measured: measured.map(convert::time::millis),
            not_ready: tenant.unready.as_deref().map(convert::not_ready),
            freshness: Some(reading.freshness),
        })
    }

    /// For each group that matches the filter, returns the status of the isolation check on the group's primary. A
    /// caller that may see only some tenants gets only the groups that host those tenants.
    async fn audited(
        &self,
        state: &State,
        grant: &RoleGrant<'_>,
        wanted: &FindingFilter,
    ) -> Vec<v1::Audited> {
        let liveness = self.ctx.liveness().await;
        let seen = |group: &&reeve_domain::group::Group| {
            let placed = state.placed.get(&group.name).into_iter().flatten();
            let mut placed = placed.filter_map(|id| state.tenants.get(id));
            match &wanted.tenant {
                Some(tenant) => placed.any(|here| &here.id == tenant),
                None => grant.can_see_everything() || placed.any(|here| grant.can_see(state, here)),
            }
        };
        let groups = state.groups.values().filter(|group| wanted.is_on(&group.name));
        let instances = groups.filter(seen).map(|group| {
            convert::audited(state, &group.name, &group.primary, &liveness.liveness, liveness.now)
        });
        instances.collect()
    }
}

impl FindingFilter {
    fn holds(&self, finding: &Finding) -> bool {
        let its_own = |id: &TenantId| finding.tenant.as_ref() == Some(id);
        let concerns =
            |id: &TenantId| its_own(id) || (finding.bars(id) && self.placed.as_ref() == Some(&finding.group));
        self.tenant.as_ref().is_none_or(concerns)
            && self.is_on(&finding.group)
            && (self.closed || finding.is_open())
    }

    fn is_on(&self, group: &Name) -> bool {
        self.group.as_ref().is_none_or(|wanted| wanted == group)
    }
}

fn wanted(
    state: &State,
    grant: &RoleGrant<'_>,
    tenant: &str,
    group: Option<Name>,
    closed: bool,
) -> Result<FindingFilter, Status> {
    let tenant = match tenant {
        "" => None,
        text => Some(lookup::tenant(state, grant, "tenant", text)?),
    };
    if let Some(unknown) = group.as_ref().filter(|name| !state.groups.contains_key(*name)) {
        return Err(convert::refusal(&Refusal::GroupNotFound(unknown.to_string())));
    }
    Ok(FindingFilter {
        placed: tenant.map(|tenant| tenant.placement.group.clone()),
        tenant: tenant.map(|tenant| tenant.id.clone()),
        group,
        closed,
    })
}

/// Whether the caller may see a finding. For a finding that belongs to a tenant, the caller needs access to that
/// tenant. Any other finding could mention any tenant, so the caller needs access to all tenants.
fn can_see(state: &State, grant: &RoleGrant<'_>, finding: &Finding) -> bool {
    let known = finding.tenant.as_ref().and_then(|id| state.tenants.get(id));
    grant.can_see_everything() || known.is_some_and(|tenant| grant.can_see(state, tenant))
}
