//! Implements BackupService, which manages backup stores and policies, and lists backups. It also starts the
//! operations that back up, restore and export a tenant.

mod accepted;
pub(crate) mod access;
mod bases;
mod evacuation;
pub(super) mod moves;
mod new_store;
mod overdue;
mod past;
mod profiles;
mod reclaim;
pub(super) mod stores;
pub(super) mod undoable;
pub(super) mod wal_archive;

use std::collections::BTreeSet;

use reeve_convert::{self as convert, BadField};
use reeve_domain::audit;
use reeve_domain::backup::mask::copy::MakeCopy;
use reeve_domain::backup::restore::{older_schema, placement};
use reeve_domain::backup::retention::{expire, remove, shortened};
use reeve_domain::backup::wal_archive::bases::{Job, Request as JobRequest};
use reeve_domain::backup::wal_archive::drill;
use reeve_domain::backup::{self, Command, deleted, export, restore, store, take, verify};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::consequence::Kind;
use reeve_domain::machine::operation::Task;
use reeve_domain::machine::request::Key;
use reeve_domain::relocation::online::switch;
use reeve_domain::relocation::{self, consequences, former_slugs, move_back};
use reeve_domain::tenant::profile::route;
use reeve_domain::values::Slug;
use reeve_domain::{BackupId, OperationId, State, TenantId};
use reeve_proto::v1;
use reeve_proto::v1::backup_service_server::BackupService;
use tonic::{Request, Response, Status};

use super::tenant::operation_of;
use super::{history, slots};
use crate::api::context::{HandlerContext, ProposalOutcome};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::{generate, status};
use crate::controllers;
use crate::policy::{self, Intent, Permit};

pub(crate) struct BackupHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl BackupService for BackupHandler {
    async fn add_store(
        &self,
        request: Request<v1::AddStoreRequest>,
    ) -> Result<Response<v1::AddStoreResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command = new_store::parse(&self.ctx.node.authority, &wire)?;
        let (name, permit) = (command.name.clone(), self.fleet_permit(&call)?);
        let before = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let intent = match wire.check_only {
            true => intent(Command::CheckStore(command), key),
            false => {
                let lost = shortened::by_window(&before, &command, controllers::now(&before));
                intent(Command::AddStore(command), key).with_consequences(lost)
            }
        };
        let ProposalOutcome { state, .. } =
            self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let check = state.store_checks.get(&name).filter(|_| wire.check_only);
        let store = check.map(|check| &check.store).or(state.backup_stores.get(&name));
        let mut changed_fields = Vec::new();
        if let Some(old) = before.backup_stores.get(&name).filter(|_| wire.validate_only && !wire.check_only)
        {
            changed_fields = new_store::changed_keys(&self.ctx.node.authority, old, wire.keys.as_ref());
            if changed_fields.is_empty() && new_store::has_same_settings(&before, &state, &name) {
                call.review.take();
            }
        }
        Ok(Response::new(v1::AddStoreResponse {
            changed_fields,
            store: store.map(|store| convert::backup::store(&state, store, controllers::now(&state))),
            check_id: check.map(|check| check.id.clone()).unwrap_or_default(),
        }))
    }

    async fn get_store_check(
        &self,
        request: Request<v1::GetStoreCheckRequest>,
    ) -> Result<Response<v1::GetStoreCheckResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        stores::get_check(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn list_stores(
        &self,
        request: Request<v1::ListStoresRequest>,
    ) -> Result<Response<v1::ListStoresResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        let state = &reading.state;
        policy::authorize_role(state, &call.caller, call.action())?;
        let statuses = self.ctx.node.automatic_backups.statuses(state);
        let stores = state.backup_stores.values().map(|store| v1::Store {
            registry_backups: statuses.iter().find(|one| one.store == store.name.as_str()).cloned(),
            ..convert::backup::store(state, store, controllers::now(state))
        });
        Ok(Response::new(v1::ListStoresResponse {
            stores: stores.collect(),
            default_policy: Some(convert::backup::policy(state.backup_policy.unwrap_or_default())),
            freshness: Some(reading.freshness),
        }))
    }

    async fn remove_store(
        &self,
        request: Request<v1::RemoveStoreRequest>,
    ) -> Result<Response<v1::RemoveStoreResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        call.accept_if(Kind::StoreInUse, wire.force);
        let key = self.ctx.key(&call, &wire)?;
        let (name, node) = (parse::name("store", &wire.store)?, &self.ctx.node);
        let permit = self.fleet_permit(&call)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let holds_registry_backups =
            node.automatic_backups.stores(&state).iter().any(|store| store.name == name);
        let mut command = store::Remove { name, force: wire.force, holds_registry_backups };
        let in_use = store::in_use::consequence(&state, &command);
        // A command with a consequence is proposed only if the caller has accepted it.
        command.force |= in_use.is_some();
        let intent = intent(Command::RemoveStore(command), key).with_consequences(in_use);
        self.ctx.propose_harmful(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RemoveStoreResponse {}))
    }

    async fn update_policy(
        &self,
        request: Request<v1::UpdatePolicyRequest>,
    ) -> Result<Response<v1::UpdatePolicyResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let mut command = convert::backup::policy_update_from_wire(&wire)?;
        if !wire.tenant.is_empty() {
            command.tenant = Some(self.known_tenant(&call, &wire.tenant).await?);
        }
        let tenant = command.tenant.clone();
        let before = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let permit = policy::decide(&before, &call.caller, call.action(), tenant.as_ref())?;
        let lost = {
            let grant = policy::authorize_role(&before, &call.caller, call.action())?;
            shortened::by_policy(&before, &command, &|id| grant.can_see_id(id), controllers::now(&before))
        };
        let intent = intent(Command::UpdatePolicy(command), key).with_consequences(lost);
        let ProposalOutcome { state, .. } =
            self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let policy = match &tenant {
            Some(tenant) => backup::policy::of(&state, tenant),
            None => state.backup_policy.unwrap_or_default(),
        };
        Ok(Response::new(v1::UpdatePolicyResponse { policy: Some(convert::backup::policy(policy)) }))
    }

    async fn set_legal_hold(
        &self,
        request: Request<v1::SetLegalHoldRequest>,
    ) -> Result<Response<v1::SetLegalHoldResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let reason = parse::reason(wire.reason)?;
        let tenant = self.known_tenant(&call, &wire.tenant).await?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), Some(&tenant))?;
        let command = backup::policy::Hold { tenant: tenant.clone(), hold: wire.hold };
        let mut lost = Vec::new();
        if !command.hold {
            let founded = history::founded(&self.ctx).await;
            let before = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
            let now = controllers::now(&before);
            lost.extend(shortened::by_hold(&before, &command, now));
            lost.extend(audit::retention::unheld(&before, &tenant, founded, now));
        }
        let intent = intent(Command::SetHold(command), key).because(reason).with_consequences(lost);
        let ProposalOutcome { state, .. } =
            self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::SetLegalHoldResponse {
            summary: Some(convert::backup::summary(&state, &tenant, controllers::now(&state))),
        }))
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        lookup::check_short_text("tenant", &wire.tenant)?;
        let reading = self.ctx.read(&call, level).await?;
        let (state, now) = (&reading.state, controllers::now(&reading.state));
        let tenant = visible(state, &call, find(state, &wire.tenant), &wire.tenant)?;
        Ok(Response::new(v1::ListBackupsResponse {
            summary: Some(convert::backup::summary(state, &tenant, now)),
            backups: convert::backup::backups(state, &tenant, now),
            freshness: Some(reading.freshness),
        }))
    }

    async fn list_summaries(
        &self,
        request: Request<v1::ListSummariesRequest>,
    ) -> Result<Response<v1::ListSummariesResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        if wire.overdue_only {
            return overdue::list(&self.ctx, &call, &wire, level).await.map(Response::new);
        }
        let page = Page::parse(wire.page_size, &wire.page_token, "backup summaries".to_owned())?;
        let after = pagination::key(page.after.as_deref(), TenantId::parse)?;
        let reading = self.ctx.read(&call, level).await?;
        let (state, now) = (&reading.state, controllers::now(&reading.state));
        let grant = policy::authorize_role(state, &call.caller, call.action())?;
        let live = pagination::behind(&state.tenants, after.as_ref()).map(|(id, _)| id);
        let with_backups = pagination::behind(&state.backups, after.as_ref()).map(|(id, _)| id);
        let mut ids: BTreeSet<&TenantId> =
            live.filter(|id| grant.can_see_id(id)).take(page.size + 1).collect();
        ids.extend(with_backups.filter(|id| grant.can_see_id(id)).take(page.size + 1));
        let (shown, next_page_token) = page.cut(ids.into_iter(), ToString::to_string);
        let sees = |id: &TenantId| grant.can_see_id(id);
        Ok(Response::new(v1::ListSummariesResponse {
            recoverable: match wire.with_recoverable {
                true => convert::backup::recoverable(state, &sees),
                false => Vec::new(),
            },
            summaries: shown.into_iter().map(|id| convert::backup::summary(state, id, now)).collect(),
            next_page_token,
            freshness: Some(reading.freshness),
        }))
    }

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<v1::CreateBackupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = Command::Create(take::Create { tenant, operation: new_operation(), scheduled: false });
        let operation = self.start(&call, permit, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::CreateBackupResponse { operation }))
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::VerifyBackupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let backup = match wire.backup.as_str() {
            "" => None,
            id => convert::backup::backup_id_from_wire("backup", id)?,
        };
        let bad_time = || BadField::new("time", "is not a time between 1970 and 9999");
        let micros =
            wire.time.as_ref().map(|at| convert::time::micros(at).ok_or_else(bad_time)).transpose()?;
        let sources = [backup.is_some(), micros.is_some(), wire.latest_time];
        if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(BadField::new("time", "set only one of a backup's id, time and latest_time").into());
        }
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let (operation, scheduled) = (new_operation(), false);
        let command = match micros.is_some() || wire.latest_time {
            true => Command::DrillTime(drill::Start { tenant, operation, micros, scheduled }),
            false => {
                Command::Verify(verify::Start { tenant, operation, backup, drill: wire.drill, scheduled })
            }
        };
        let operation = self.start(&call, permit, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::VerifyBackupResponse { operation }))
    }

    async fn list_base_backups(
        &self,
        request: Request<v1::ListBaseBackupsRequest>,
    ) -> Result<Response<v1::ListBaseBackupsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        bases::list(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn create_base_backup(
        &self,
        request: Request<v1::CreateBaseBackupRequest>,
    ) -> Result<Response<v1::CreateBaseBackupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let order = JobRequest { group: parse::name("group", &wire.group)?, job: Job::Create };
        let archive = bases::request(&self.ctx, &call, key, order, wire.validate_only).await?;
        Ok(Response::new(v1::CreateBaseBackupResponse { archive }))
    }

    async fn verify_base_backups(
        &self,
        request: Request<v1::VerifyBaseBackupsRequest>,
    ) -> Result<Response<v1::VerifyBaseBackupsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let order = JobRequest { group: parse::name("group", &wire.group)?, job: Job::Verify };
        let archive = bases::request(&self.ctx, &call, key, order, wire.validate_only).await?;
        Ok(Response::new(v1::VerifyBaseBackupsResponse { archive }))
    }

    async fn remove_backup(
        &self,
        request: Request<v1::RemoveBackupRequest>,
    ) -> Result<Response<v1::RemoveBackupResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        call.accept_if(Kind::LastBackup, wire.force);
        let key = self.ctx.key(&call, &wire)?;
        let why = "must be an id such as b_0123456789abcdef from `reeve backup ls TENANT`";
        let backup = BackupId::parse(&wire.backup).map_err(|_| BadField::new("backup", why))?;
        let tenant = self.known_tenant(&call, &wire.tenant).await?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), Some(&tenant))?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let confirm = lookup::confirmation(&state, &tenant, wire.confirm, wire.validate_only);
        let last = remove::consequence(&state, &tenant, &backup);
        let command = Command::Remove(remove::Start {
            tenant,
            operation: new_operation(),
            backup,
            confirm,
            // A command with a consequence is proposed only if the caller has accepted it.
            force: wire.force || last.is_some(),
        });
        let intent = intent(command, key).with_consequences(last);
        let outcome = self.ctx.propose_harmful(&call, permit, intent, wire.validate_only).await?;
        let (id, _) = operation_of(&outcome)?;
        let operation = self.ctx.find_operation(&outcome.state, &id).await?;
        let liveness = self.ctx.liveness().await;
        let operation = operation.map(|operation| liveness.operation(&operation));
        Ok(Response::new(v1::RemoveBackupResponse { operation }))
    }

    async fn restore_tenant(
        &self,
        request: Request<v1::RestoreTenantRequest>,
    ) -> Result<Response<v1::RestoreTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let point = convert::backup::point_from_wire(wire.source.as_ref())?;
        let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let confirm = lookup::confirmation(&self.ctx.state(), &tenant, wire.confirm, wire.validate_only);
        let command = Command::Restore(restore::Replace {
            tenant,
            operation: new_operation(),
            drop_slots: slots::is_accepted(&self.ctx, &call),
            point,
            confirm,
            turn: scheduling,
            accept_differences: self.ctx.load_accepts(
                &call,
                wire.accept_differences,
                wire.accept_row_differences,
            ),
            refuses_older_schema: self.refuses(&call, Kind::OlderSchema),
            refuses_reused_ids: self.refuses_reused_ids(&call),
        });
        let intent = self.checking_schema(&call, command, key).await?;
        let operation = self.start_intent(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RestoreTenantResponse { operation }))
    }

    async fn undo_restore(
        &self,
        request: Request<v1::UndoRestoreRequest>,
    ) -> Result<Response<v1::UndoRestoreResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let confirm = lookup::confirmation(&self.ctx.state(), &tenant, wire.confirm, wire.validate_only);
        let command = Command::UndoRestore(restore::Undo {
            tenant,
            operation: new_operation(),
            drop_slots: slots::is_accepted(&self.ctx, &call),
            confirm,
            turn: scheduling,
            refuses_reused_ids: self.refuses_reused_ids(&call),
        });
        let intent = self.checking_schema(&call, command, key).await?;
        let operation = self.start_intent(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::UndoRestoreResponse { operation }))
    }

    async fn discard_replaced(
        &self,
        request: Request<v1::DiscardReplacedRequest>,
    ) -> Result<Response<v1::DiscardReplacedResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let confirm = lookup::confirmation(&self.ctx.state(), &tenant, wire.confirm, wire.validate_only);
        let command = Command::Discard(expire::Discard { tenant, operation: new_operation(), confirm });
        let operation = self.start(&call, permit, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::DiscardReplacedResponse { operation }))
    }

    async fn clone_tenant(
        &self,
        request: Request<v1::CloneTenantRequest>,
    ) -> Result<Response<v1::CloneTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let point = convert::backup::point_from_wire(wire.source.as_ref())?;
        let slug = Slug::parse(&wire.slug).map_err(|error| BadField::new("slug", error))?;
        let lifetime_ms = convert::mask::lifetime_from_wire(wire.expire_after.as_ref())?;
        let permit = self.fleet_permit(&call)?;
        let clone = restore::CloneTenant {
            original: self.known_tenant(&call, &wire.tenant).await?,
            point,
            slug,
            identity: generate::identity(&self.ctx.node.authority)?,
            accept_differences: self.ctx.load_accepts(
                &call,
                wire.accept_differences,
                wire.accept_row_differences,
            ),
        };
        let command = match lifetime_ms {
            None => Command::Clone(Box::new(clone)),
            Some(_) => Command::MakeCopy(Box::new(MakeCopy { clone, mask: None, lifetime_ms })),
        };
        let intent = self.checking_schema(&call, command, key).await?;
        let operation = self.start_intent(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::CloneTenantResponse { operation }))
    }

    async fn undelete_tenant(
        &self,
        request: Request<v1::UndeleteTenantRequest>,
    ) -> Result<Response<v1::UndeleteTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        lookup::check_short_text("tenant", &wire.tenant)?;
        let permit = self.fleet_permit(&call)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        // Search the existing tenants too. When a request is retried, the first attempt may already have undeleted
        // the tenant, and the retry must get the stored response. The state machine refuses any other request to
        // undelete an existing tenant.
        let found = deleted::find(&state, &wire.tenant).or_else(|| find(&state, &wire.tenant));
        let missing =
            || status::no_tenant(&format!("{} that was deleted and still has a backup", wire.tenant));
        let slug = found.and_then(|id| deleted::slug_of(&state, id).ok());
        let warnings = slug.map(|slug| former_slugs::undelete_warnings(&state, slug)).unwrap_or_default();
        let command = Command::Undelete(Box::new(deleted::Undelete {
            tenant: found.ok_or_else(missing)?.clone(),
            identity: generate::identity(&self.ctx.node.authority)?,
            accept_differences: self.ctx.load_accepts(
                &call,
                wire.accept_differences,
                wire.accept_row_differences,
            ),
        }));
        let intent = self.checking_schema(&call, command, key).await?;
        let operation = self.start_intent(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::UndeleteTenantResponse { operation, warnings }))
    }

    async fn reclaim_tenant(
        &self,
        request: Request<v1::ReclaimTenantRequest>,
    ) -> Result<Response<v1::ReclaimTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        reclaim::start(self, &call, &wire).await.map(Response::new)
    }

    async fn recover_tenant(
        &self,
        request: Request<v1::RecoverTenantRequest>,
    ) -> Result<Response<v1::RecoverTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let from = parse::name("from_group", &wire.from_group)?;
        let to = parse::name("to_group", &wire.to_group)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = Command::Recover(restore::Recover {
            tenant,
            operation: new_operation(),
            from,
            to,
            from_backup: wire.from_backup,
            accept_differences: self.ctx.load_accepts(
                &call,
                wire.accept_differences,
                wire.accept_row_differences,
            ),
        });
        let operation = self.start(&call, permit, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::RecoverTenantResponse { operation }))
    }

    async fn move_tenant(
        &self,
        request: Request<v1::MoveTenantRequest>,
    ) -> Result<Response<v1::MoveTenantResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        moves::accept_options(&mut call, wire.options.as_ref());
        moves::start(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn switch_tenant(
        &self,
        request: Request<v1::SwitchTenantRequest>,
    ) -> Result<Response<v1::SwitchTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = switch::Request { tenant, force: wire.force, compare_only: wire.compare_only };
        let intent = intent(relocation::Command::Switch(command), key);
        let operation = self.start_intent(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::SwitchTenantResponse { operation }))
    }

    async fn move_tenant_back(
        &self,
        request: Request<v1::MoveTenantBackRequest>,
    ) -> Result<Response<v1::MoveTenantBackResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let confirm = lookup::confirmation(&self.ctx.state(), &tenant, wire.confirm, wire.validate_only);
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let found = if wire.compare_only { Vec::new() } else { consequences::of_move_back(&state, &tenant) };
        let command = move_back::Start {
            tenant,
            operation: new_operation(),
            drop_slots: slots::is_accepted(&self.ctx, &call),
            confirm,
            compare_only: wire.compare_only,
            accept_differences: self.ctx.load_accepts(
                &call,
                wire.accept_differences,
                wire.accept_row_differences,
            ),
            refuses_reused_ids: self.refuses_reused_ids(&call),
        };
        let older = older_schema::of_move_back(&state, &command);
        let intent = intent(relocation::Command::MoveBack(command), key)
            .with_consequences(older)
            .with_consequences(found);
        let intent = slots::add_loss(&self.ctx, &call, &permit, intent, wire.validate_only).await;
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let (id, _) = operation_of(&outcome)?;
        let mut response = v1::MoveTenantBackResponse::default();
        if let Some(operation) = self.ctx.find_operation(&outcome.state, &id).await? {
            if let Some(Task::MoveBack(task)) = operation.task.as_deref() {
                (response.from_group, response.to_group) = (task.from.to_string(), task.to.to_string());
                response.data_time = Some(convert::time::timestamp(task.data_time));
            }
            response.operation = Some(self.ctx.liveness().await.operation(&operation));
        }
        Ok(Response::new(response))
    }

    async fn upgrade_group(
        &self,
        request: Request<v1::UpgradeGroupRequest>,
    ) -> Result<Response<v1::UpgradeGroupResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        moves::accept_options(&mut call, wire.options.as_ref());
        evacuation::upgrade(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn drain_group(
        &self,
        request: Request<v1::DrainGroupRequest>,
    ) -> Result<Response<v1::DrainGroupResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        moves::accept_options(&mut call, wire.options.as_ref());
        evacuation::drain(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn recover_group(
        &self,
        request: Request<v1::RecoverGroupRequest>,
    ) -> Result<Response<v1::RecoverGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        evacuation::recover(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn get_evacuation(
        &self,
        request: Request<v1::GetEvacuationRequest>,
    ) -> Result<Response<v1::GetEvacuationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        evacuation::get(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn cancel_evacuation(
        &self,
        request: Request<v1::CancelEvacuationRequest>,
    ) -> Result<Response<v1::CancelEvacuationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        evacuation::cancel(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn export_tenant(
        &self,
        request: Request<v1::ExportTenantRequest>,
    ) -> Result<Response<v1::ExportTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = Command::Export(export::Start { tenant, operation: new_operation() });
        let operation = self.start(&call, permit, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::ExportTenantResponse { operation }))
    }

    async fn open_past(
        &self,
        request: Request<v1::OpenPastRequest>,
    ) -> Result<Response<v1::OpenPastResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        past::open(self, &call, &wire).await.map(Response::new)
    }
}

impl BackupHandler {
    /// Proposes a command that opens or changes an operation, and returns that operation.
    pub(super) async fn start(
        &self,
        call: &AdmittedCall,
        permit: Permit,
        key: Key,
        command: Command,
        validate_only: bool,
    ) -> Result<Option<v1::Operation>, Status> {
        self.start_intent(call, permit, intent(command, key), validate_only).await
    }

    pub(super) async fn start_intent(
        &self,
        call: &AdmittedCall,
        permit: Permit,
        intent: Intent,
        validate_only: bool,
    ) -> Result<Option<v1::Operation>, Status> {
        let intent = slots::add_loss(&self.ctx, call, &permit, intent, validate_only).await;
        let outcome = self.ctx.propose_or_dry_run(call, permit, intent, validate_only).await?;
        let (id, _) = operation_of(&outcome)?;
        let operation = self.ctx.find_operation(&outcome.state, &id).await?;
        if let Some(operation) = operation.as_ref().filter(|_| validate_only) {
            profiles::review(&self.ctx, call, &outcome.state, route::of_operation(&outcome.state, operation))
                .await?;
        }
        let liveness = self.ctx.liveness().await;
        Ok(operation.map(|operation| liveness.operation(&operation)))
    }

    /// The intent of a command that may give a tenant an older schema version or other settings, with those consequences.
    pub(super) async fn checking_schema(
        &self,
        call: &AdmittedCall,
        command: Command,
        key: Key,
    ) -> Result<Intent, Status> {
        let state = self.ctx.read(call, ReadConsistency::Linearizable).await?.state;
        let found = older_schema::consequences(&state, &command);
        let settings = placement::consequences(&state, &command);
        Ok(intent(command, key).with_consequences(found).with_consequences(settings))
    }

    /// Whether an operation must stop if one of its steps finds a consequence of this kind.
    fn refuses(&self, call: &AdmittedCall, kind: Kind) -> bool {
        !call.accepts(kind) && self.ctx.state().cluster.version >= RELEASE_0_5
    }

    /// An older schema lacks the later versions' sequences, which its own consequence says.
    fn refuses_reused_ids(&self, call: &AdmittedCall) -> bool {
        self.refuses(call, Kind::ReusedIds) && self.refuses(call, Kind::OlderSchema)
    }

    pub(super) fn fleet_permit(&self, call: &AdmittedCall) -> Result<Permit, Status> {
        Ok(policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?)
    }

    /// Finds an existing or deleted tenant by id or slug, if the caller may see that tenant.
    pub(super) async fn known_tenant(&self, call: &AdmittedCall, text: &str) -> Result<TenantId, Status> {
        lookup::check_short_text("tenant", text)?;
        let state = self.ctx.state_with(call, |state| state.find_tenant(text).is_ok()).await?;
        visible(&state, call, find(&state, text), text)
    }
}

/// Finds a tenant by id or slug. An existing tenant takes precedence over a deleted one.
fn find<'a>(state: &'a State, text: &str) -> Option<&'a TenantId> {
    let existing = state.find_tenant(text).ok().map(|tenant| &tenant.id);
    existing.or_else(|| deleted::find(state, text))
}

fn visible(
    state: &State,
    call: &AdmittedCall,
    id: Option<&TenantId>,
    text: &str,
) -> Result<TenantId, Status> {
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    id.filter(|id| grant.can_see_id(id)).cloned().ok_or_else(|| status::no_tenant(text))
}

pub(super) fn intent(command: impl Into<reeve_domain::Command>, key: Key) -> Intent {
    Intent::new(command.into()).once(key)
}

pub(super) fn new_operation() -> OperationId {
    OperationId::from_random(rand::random())
}
