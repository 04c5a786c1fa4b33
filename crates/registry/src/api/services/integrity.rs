//! IntegrityService: checks databases for corruption. Every call runs on the leader, which holds the agents' reports.

use reeve_convert::{BadField, integrity as convert, time};
use reeve_domain::group::Group;
use reeve_domain::group::external::features::{self, Feature};
use reeve_domain::group::integrity::{CAPABILITY, SERVER};
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::{Command, State, Tenant, TenantId};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::integrity_service_server::IntegrityService;
use tonic::{Request, Response, Status};

use crate::api::context::{HandlerContext, StateView};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::{lookup, parse};
use crate::controllers::wall;
use crate::policy::{self, Intent};

pub(crate) struct IntegrityHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl IntegrityService for IntegrityHandler {
    async fn get_integrity(
        &self,
        request: Request<v1::GetIntegrityRequest>,
    ) -> Result<Response<v1::GetIntegrityResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let Some(state) = self.state_if_leader(&call).await? else {
            let response = self.ctx.at_leader(&call, &wire, |_| false).await;
            return response.map(Response::new);
        };
        let (group, databases) = select(&state, &call, &wire.group, &wire.tenant)?;
        let tracker = &self.ctx.node.integrity;
        let mut results = Vec::new();
        for tenant in databases {
            for member in group.servers(&state) {
                // Read `is_requested` first, and the report second. In the opposite order, a check that finishes
                // between the two reads would show up neither as pending nor in the report.
                let is_requested = tracker.is_requested(&member.name, name_of(tenant));
                results.push(tracker.with_reports(|reports| {
                    let report = reports.of(&member.name, wall());
                    let report = report.filter(|_| !state.is_silent(&member.name));
                    let mut result = convert::database(&state, group, member, tenant, report);
                    // Show a requested check as pending even if there is no report. The report is missing just after
                    // an agent's restart or a leader change, but the agent will send a new report.
                    let will_answer =
                        !state.is_silent(&member.name) && member.facts.steps.contains(CAPABILITY);
                    result.pending |= is_requested && will_answer;
                    result
                }));
            }
        }
        Ok(Response::new(v1::GetIntegrityResponse { databases: results }))
    }

    async fn check_integrity(
        &self,
        request: Request<v1::CheckIntegrityRequest>,
    ) -> Result<Response<v1::CheckIntegrityResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let Some(state) = self.state_if_leader(&call).await? else {
            let response = self.ctx.at_leader(&call, &wire, |_| false).await;
            return response.map(Response::new);
        };
        let (group, databases) = select(&state, &call, &wire.group, &wire.tenant)?;
        let field = if wire.group.is_empty() { "tenant" } else { "group" };
        features::require(&state, &group.name, Feature::IntegrityChecks, field)
            .map_err(|refusal| reeve_convert::refusal(&refusal))?;
        let tenant = databases.first().copied().flatten();
        let tenant = tenant.filter(|_| wire.group.is_empty()).map(|tenant| &tenant.id);
        let permit = policy::authorize_role(&state, &call.caller, call.action())?.permit(&state, tenant)?;
        let record = AuditOnly {
            action: policy::INTEGRITY_CHECK.to_owned(),
            resource: match tenant {
                Some(id) => AuditResource::Tenant(id.clone()),
                None => AuditResource::Group(group.name.clone()),
            },
            tenant: tenant.cloned(),
            detail: String::new(),
            validity: None,
        };
        let request_time = Some(time::timestamp(wall()));
        let intent = Intent::new(Command::AuditOnly(record));
        self.ctx.propose(&call, permit, intent).await?;
        for member in &group.members {
            let names = databases.iter().map(|tenant| name_of(*tenant).to_owned());
            self.ctx.node.integrity.request(member.name.clone(), names);
        }
        Ok(Response::new(v1::CheckIntegrityResponse { request_time }))
    }

    async fn sync_integrity(
        &self,
        request: Request<v1::SyncIntegrityRequest>,
    ) -> Result<Response<v1::SyncIntegrityResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let (state, node) = (self.ctx.state(), &self.ctx.node);
        let denied = || error::status(Reason::PermissionDenied, "only an agent makes this call", &[]);
        policy::authorize_role(&state, &call.caller, call.action())?;
        let agent = call.caller.agent().ok_or_else(denied)?;
        if !node.consensus.is_leader() {
            return self.ctx.at_leader_once(&call, &wire).await.map(Response::new);
        }
        let report = wire.report.as_ref();
        let report = report.map(|report| convert::report_from_wire(report, wall()));
        let led = state.group_of_agent(&agent);
        if let Some((group, report)) = led.filter(|group| group.primary == agent).zip(report.as_ref()) {
            let placed = state.placed.get(&group.name).into_iter().flatten();
            node.database_stats.note_integrity(placed.map(|id| {
                let check = report.get(id.as_str());
                let current = check.filter(|check| !check.is_overdue && check.error.is_none());
                (id, current.and_then(|check| check.checked))
            }));
        }
        let requested = node.integrity.exchange(&agent, report);
        let damage = state.damage.get(&agent).into_iter().flatten();
        let damage = damage.map(|(database, damage)| (database.clone(), damage.detail.clone()));
        Ok(Response::new(v1::SyncIntegrityResponse { requested, damage: damage.collect() }))
    }
}

impl IntegrityHandler {
    /// Authorizes the caller's role. Returns the current State if this node is the leader. Otherwise returns `None`,
    /// and the call must be forwarded.
    async fn state_if_leader(&self, call: &AdmittedCall) -> Result<Option<StateView>, Status> {
        let state = self.ctx.read(call, ReadConsistency::Linearizable).await?.state;
        policy::authorize_role(&state, &call.caller, call.action())?;
        Ok(self.ctx.node.consensus.is_leader().then_some(state))
    }
}

/// Returns the requested databases that the caller may see, and their group. A `None` entry means the rest of the
/// server's data: shared catalogs, templates, and databases that a restore replaced.
fn select<'a>(
    state: &'a State,
    call: &AdmittedCall,
    group: &str,
    tenant: &str,
) -> Result<(&'a Group, Vec<Option<&'a Tenant>>), Status> {
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let find = |name| state.group(name).map_err(|refusal| reeve_convert::refusal(&refusal));
    match parse::name_or_none("group", group)? {
        None if tenant.is_empty() => {
            Err(BadField::new("tenant", "is required unless a group is given").into())
        }
        None => {
            lookup::check_short_text("tenant", tenant)?;
            let tenant = lookup::tenant(state, &grant, "tenant", tenant)?;
            Ok((find(&tenant.placement.group)?, vec![Some(tenant)]))
        }
        Some(_) if !tenant.is_empty() => Err(BadField::new("tenant", "cannot be given with a group").into()),
        Some(name) => {
            let group = state.group(&name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
            let placed = state.placed.get(&name).into_iter().flatten();
            let tenants = placed.filter_map(|id: &TenantId| state.tenant(id).ok());
            let (seen, hidden): (Vec<&Tenant>, Vec<_>) =
                tenants.partition(|tenant| grant.can_see(state, tenant));
            let mut databases: Vec<_> = seen.into_iter().map(Some).collect();
            // Add the `None` entry only if the caller may see every tenant in the group. That entry covers the old
            // databases that restores have replaced, so its result could mention any tenant in the group.
            databases.extend(hidden.is_empty().then_some(None));
            Ok((group, databases))
        }
    }
}

fn name_of(tenant: Option<&Tenant>) -> &str {
    tenant.map_or(SERVER, |tenant| tenant.id.as_str())
}
