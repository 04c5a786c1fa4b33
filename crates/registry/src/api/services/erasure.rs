//! ErasureService: erases deleted tenants, and returns their receipts.

use reeve_convert::{BadField, time};
use reeve_domain::backup;
use reeve_domain::tenant::erasure::receipt::{self, Fate};
use reeve_domain::tenant::erasure::{erase, remains};
use reeve_domain::tenant::lineage::{Family, Lineage};
use reeve_domain::{Answer, Command, OperationId, Stamp, State, TenantId};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::erasure_service_server::ErasureService;
use tonic::{Request, Response, Status};

use super::history;
use crate::api::context::{HandlerContext, StateView};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::lookup;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::controllers;
use crate::policy::{self, Intent, RoleGrant};

pub(crate) struct ErasureHandler {
    pub ctx: HandlerContext,
    pub backups_kept_ms: Option<u64>,
}

#[tonic::async_trait]
impl ErasureService for ErasureHandler {
    async fn erase_tenant(
        &self,
        request: Request<v1::EraseTenantRequest>,
    ) -> Result<Response<v1::EraseTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        lookup::check_short_text("tenant", &wire.tenant)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let grant = policy::authorize_role(&state, &call.caller, call.action())?;
        let tenant = only_tenant(&state, &grant, &wire.tenant)?;
        let permit = grant.permit(&state, Some(&tenant))?;
        let confirm = match wire.validate_only && wire.confirm.is_empty() {
            true => erase::confirmation(&state, &tenant),
            false => wire.confirm,
        };
        let family = self.family(&call, &state, &tenant).await?;
        let command = erase::Start { tenant, operation: OperationId::from_random(rand::random()), confirm };
        let left = remains::consequences(&state, &command, &family, controllers::now(&state));
        let intent =
            Intent::new(Command::Backup(backup::Command::Erase(command))).once(key).with_consequences(left);
        let outcome = self.ctx.propose_harmful(&call, permit, intent, wire.validate_only).await?;
        let Answer::Operation { operation, tenant } = &outcome.answer else {
            return Err(status::unexpected_answer("an operation"));
        };
        let found = self.ctx.find_operation(&outcome.state, operation).await?;
        let liveness = self.ctx.liveness().await;
        Ok(Response::new(v1::EraseTenantResponse {
            operation: found.map(|operation| liveness.operation(&operation)),
            erasure: shown(&outcome.state, tenant, &family, self.kept_ms()),
        }))
    }

    async fn get_erasure(
        &self,
        request: Request<v1::GetErasureRequest>,
    ) -> Result<Response<v1::GetErasureResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        lookup::check_short_text("tenant", &wire.tenant)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let grant = policy::authorize_role(&state, &call.caller, call.action())?;
        let Some(tenant) = erase::last_erased(&state, &wire.tenant).filter(|id| grant.can_see_id(id)) else {
            let why = format!(
                "no erasure of tenant {} was found; `reeve tenant erase` erases a deleted tenant",
                wire.tenant
            );
            return Err(error::status(Reason::TenantNotFound, why, &[]));
        };
        let family = self.family(&call, &state, tenant).await?;
        Ok(Response::new(v1::GetErasureResponse { erasure: shown(&state, tenant, &family, self.kept_ms()) }))
    }
}

impl ErasureHandler {
    /// How long the registry's own backups are kept. `None` if this node does not back up the registry.
    fn kept_ms(&self) -> Option<u64> {
        let published = self.ctx.node.consensus.published();
        let is_automatic = !self.ctx.node.automatic_backups.stores(&published.state).is_empty();
        self.backups_kept_ms.or(is_automatic.then_some(backup::registry::KEPT_MS))
    }

    /// Searches the audit log for tenants that are related to `tenant`, such as its clones. If the log cannot be read,
    /// the family is marked as incomplete.
    async fn family(
        &self,
        call: &AdmittedCall,
        state: &StateView,
        tenant: &TenantId,
    ) -> Result<Family, Status> {
        let unread = |status: Status| Some(format!("the audit log could not be read: {}", status.message()));
        let (archive, all) = (self.ctx.node.archive.clone(), state.clone());
        let lineage = match self.ctx.archived(move || history::origins(&archive, &all)).await {
            Ok(origins) => origins.lineage,
            Err(status) => {
                let mut listed = Lineage::of(state);
                listed.incomplete = unread(status);
                listed
            }
        };
        let mut family = {
            let grant = policy::authorize_role(state, &call.caller, call.action())?;
            lineage.family(state, tenant, &|id| grant.can_see_id(id))
        };
        let (archive, all, id, mut whole) =
            (self.ctx.node.archive.clone(), state.clone(), tenant.clone(), family.clone());
        let read = move || history::read(&archive, &all, &id, Stamp(0), &mut whole).map(|_| whole);
        Ok(self.ctx.archived(read).await.unwrap_or_else(|status| {
            family.incomplete = unread(status);
            family
        }))
    }
}

/// Finds a tenant by id or slug. A slug that was reused may match several tenants. That case is an error, because
/// erasing the wrong tenant cannot be undone.
fn only_tenant(state: &State, grant: &RoleGrant<'_>, text: &str) -> Result<TenantId, Status> {
    let mut found = erase::find(state, text);
    found.extend(state.find_tenant(text).ok().map(|tenant| &tenant.id));
    found.retain(|id| grant.can_see_id(id));
    found.dedup();
    match found.as_slice() {
        [] => {
            let why = format!(
                "no deleted tenant {text}; once its backups have expired, a tenant can be found only by its id"
            );
            Err(error::status(Reason::TenantNotFound, why, &[]))
        }
        [only] => Ok(TenantId::clone(only)),
        several => {
            let ids: Vec<&str> = several.iter().take(8).map(|id| id.as_str()).collect();
            let why =
                format!("is or was the slug of several tenants; give one of their ids: {}", ids.join(", "));
            Err(BadField::new("tenant", why).into())
        }
    }
}

fn shown(
    state: &State,
    tenant: &TenantId,
    family: &Family,
    backups_kept_ms: Option<u64>,
) -> Option<v1::Erasure> {
    let erasure = state.erasures.get(tenant)?;
    let entries = receipt::of(state, erasure, family, backups_kept_ms, controllers::now(state))
        .into_iter()
        .map(|entry| {
            let (fate, at) = match entry.fate {
                Fate::Gone(since) => (v1::erasure_entry::State::Gone, since),
                Fate::Remains(until) => (v1::erasure_entry::State::Remains, until),
                Fate::NotChecked => (v1::erasure_entry::State::NotChecked, None),
            };
            v1::ErasureEntry {
                subject: entry.subject,
                state: fate.into(),
                time: at.map(time::timestamp),
                detail: entry.detail,
            }
        });
    let copies = receipt::remaining(state, erasure, family).into_iter();
    let copies = copies.filter(|one| !one.hidden && !one.is_earlier_id).map(|one| v1::ErasureCopy {
        tenant_id: one.id.to_string(),
        slug: one.name.clone(),
        deleted: !state.tenants.contains_key(&one.id),
        masked: one.masked,
        gone_live: one.gone_live,
    });
    Some(v1::Erasure {
        tenant_id: tenant.to_string(),
        slug: erasure.slug.as_ref().map(ToString::to_string).unwrap_or_default(),
        actor: erasure.actor.clone(),
        request_time: Some(time::timestamp(erasure.requested)),
        operation_id: erasure.operation.to_string(),
        entries: entries.collect(),
        copies: copies.collect(),
    })
}
