//! Defines the commands about backups. Applies each command to State, and describes it for authorization and auditing.

use serde::{Deserialize, Serialize};

use super::deleted::give_up;
use super::retention::{expire, remove};
use super::{deleted, export, policy, restore, store, take, verify, wal_archive};
use crate::audit::detail;
use crate::backup::mask::copy;
use crate::backup::wal_archive::{bases, drill};
use crate::cluster::version::{RELEASE_0_1, RELEASE_0_2, RELEASE_0_4, RELEASE_0_5};
use crate::ids::Stamp;
use crate::machine::command::{Answer, Description, Effect, Requirement, on_fleet, on_tenant};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::erasure::erase;
use crate::tenant::{location_history, slots};

/// A command about backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    AddStore(store::Add),
    RemoveStore(store::Remove),
    CheckStore(store::Add),
    ReportStoreCheck(store::check::Report),
    ReportStoreCopy(store::copy::Report),
    UpdatePolicy(policy::Update),
    SetHold(policy::Hold),
    Create(take::Create),
    Verify(verify::Start),
    Expire(expire::Start),
    Discard(expire::Discard),
    Restore(restore::Replace),
    UndoRestore(restore::Undo),
    Clone(Box<restore::CloneTenant>),
    Undelete(Box<deleted::Undelete>),
    Import(Box<restore::Import>),
    Recover(restore::Recover),
    GiveUp(give_up::GiveUp),
    Export(export::Start),
    ReportWalArchive(wal_archive::Report),
    Remove(remove::Start),
    Erase(erase::Start),
    MakeCopy(Box<copy::MakeCopy>),
    ExportMasked(Box<export::StartMasked>),
    DraftMaskRules(export::StartDraft),
    SetCopyExpiry(copy::SetExpiry),
    ExpireCopy(copy::ExpireCopy),
    RequestBaseJob(bases::Request),
    DrillTime(drill::Start),
    Reclaim(Box<restore::reclaim::Reclaim>),
    BackfillLocations(location_history::Backfill),
}

impl Command {
    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let drop_slots = match &self {
            Command::Restore(order) => order.drop_slots,
            Command::UndoRestore(order) => order.drop_slots,
            _ => false,
        };
        let change = match self {
            Command::AddStore(order) => store::add(state, at, order),
            Command::RemoveStore(order) => store::remove(state, at, &order),
            Command::CheckStore(order) => store::check::start(state, at, order),
            Command::ReportStoreCheck(report) => store::check::report(state, at, report),
            Command::ReportStoreCopy(report) => store::copy::report(state, at, report),
            Command::UpdatePolicy(order) => policy::update(state, &order),
            Command::SetHold(order) => policy::hold(state, at, &order),
            Command::Create(order) => take::create(state, at, actor, order),
            Command::Verify(order) => verify::start(state, at, actor, order),
            Command::DrillTime(order) => drill::start(state, at, actor, order),
            Command::RequestBaseJob(order) => bases::request(state, &order),
            Command::Expire(order) => expire::start(state, at, actor, order),
            Command::Discard(order) => expire::discard(state, at, actor, order),
            Command::Remove(order) => remove::start(state, at, actor, order),
            Command::Erase(order) => erase::start(state, at, actor, order),
            Command::Restore(order) => restore::replace(state, at, actor, order),
            Command::UndoRestore(order) => restore::undo(state, at, actor, order),
            Command::Clone(order) => copy::make(state, at, actor, copy::MakeCopy::plain(*order)),
            Command::MakeCopy(order) => copy::make(state, at, actor, *order),
            Command::SetCopyExpiry(order) => copy::set_expiry(state, at, &order),
            Command::ExpireCopy(order) => copy::expire(state, at, actor, order),
            Command::ExportMasked(order) => export::start_masked(state, at, actor, *order),
            Command::DraftMaskRules(order) => export::start_draft(state, at, actor, order),
            Command::Undelete(order) => deleted::undelete(state, at, actor, *order),
            Command::Reclaim(order) => restore::reclaim::start(state, at, actor, *order),
            Command::Import(order) => restore::import(state, at, actor, *order),
            Command::Recover(order) => restore::recover(state, at, actor, order, None),
            Command::BackfillLocations(order) => Ok(location_history::backfill(state, order)),
            Command::GiveUp(order) => give_up::give_up(state, at, actor, order),
            Command::Export(order) => export::start(state, at, actor, order),
            Command::ReportWalArchive(report) => wal_archive::report(state, at, report),
        }?;
        slots::record_acceptance(state, &change, drop_slots);
        let answer = Answer::of_change(&change);
        Ok((change, answer))
    }

    #[rustfmt::skip]
    pub fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeCluster, ChangeGroup, ChangeTenant, CreateTenant, DeleteTenant, ExportTenant};
        // A command needs the permission `DeleteTenant` if it can destroy a tenant's data, either directly or by
        // making the data expire.
        match self {
            Command::AddStore(order) =>
                Description::new(RELEASE_0_1, "store.add", on_fleet(ChangeCluster), Effect::AddsStore(order))
                    .detail(move || match &order.copy_of {
                        Some(original) => format!("{} as a copy of {original}", order.url),
                        None => format!("{} in {}", order.url, order.region),
                    }),
            Command::RemoveStore(order) =>
                Description::new(RELEASE_0_1, "store.remove", on_fleet(ChangeCluster), Effect::Store(&order.name))
                    .detail(move || if order.force { "forced" } else { "" }.to_owned()),
            Command::CheckStore(order) =>
                Description::new(RELEASE_0_2, "store.check", on_fleet(ChangeCluster), Effect::AddsStore(order))
                    .detail(move || format!("{} in {}", order.url, order.region)),
            Command::ReportStoreCheck(report) =>
                Description::new(RELEASE_0_2, "store.check_report", Requirement::Agent(&report.agent), Effect::Plain)
                    .detail(move || report.check.clone()),
            Command::ReportStoreCopy(report) =>
                Description::new(RELEASE_0_2, "store.copy_report", Requirement::Agent(&report.agent), Effect::Plain),
            Command::ReportWalArchive(report) =>
                Description::new(RELEASE_0_1, "wal_archive.report", Requirement::Agent(&report.agent), Effect::Plain)
                    .detail(move || report.archive.folder()),
            Command::RequestBaseJob(order) => {
                let name = if order.job == bases::Job::Create { "base_backup.create" } else { "base_backup.verify" };
                Description::new(RELEASE_0_4, name, on_fleet(ChangeGroup), Effect::Group(&order.group))
            }
            Command::UpdatePolicy(order) => {
                let requirement = Requirement::Action(DeleteTenant, order.tenant.as_ref());
                let effect = if order.tenant.is_none() { Effect::AllTenants } else { Effect::Plain };
                Description::new(RELEASE_0_1, "backup.policy", requirement, effect).detail(move || order.summary())
            }
            Command::SetHold(order) if order.hold =>
                Description::new(RELEASE_0_1, "tenant.hold", on_tenant(ChangeTenant, &order.tenant), Effect::Plain),
            Command::SetHold(order) =>
                Description::new(RELEASE_0_1, "tenant.unhold", on_tenant(ChangeTenant, &order.tenant), Effect::Plain)
                    .checked_as("tenant.unhold"),

            Command::Create(order) => {
                let requirement = Requirement::ControllerOr(ChangeTenant, Some(&order.tenant));
                Description::new(RELEASE_0_1, "backup.create", requirement, Effect::Plain)
                    .detail(move || order.operation.to_string())
            }
            Command::Verify(order) => {
                let name = if order.drill { "backup.drill" } else { "backup.verify" };
                let requirement = Requirement::ControllerOr(ChangeTenant, Some(&order.tenant));
                Description::new(RELEASE_0_1, name, requirement, Effect::Plain)
                    .detail(move || order.operation.to_string())
            }
            Command::DrillTime(order) => {
                let requirement = Requirement::ControllerOr(ChangeTenant, Some(&order.tenant));
                Description::new(RELEASE_0_4, "backup.drill", requirement, Effect::Plain)
                    .detail(move || format!("{}, by time", order.operation))
            }
            Command::Expire(order) =>
                Description::new(RELEASE_0_1, "backup.expire", Requirement::Controller, Effect::Plain)
                    .detail(move || order.operation.to_string()),
            Command::Discard(order) =>
                Description::new(RELEASE_0_1, "backup.discard", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .detail(move || order.operation.to_string()),
            Command::Remove(order) =>
                Description::new(RELEASE_0_2, "backup.remove", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .detail(move || match order.force {
                        true => format!("{}, forced", order.backup),
                        false => order.backup.to_string(),
                    }),
            Command::Erase(order) =>
                Description::new(RELEASE_0_2, "tenant.erase", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .detail(move || order.operation.to_string()),

            Command::Restore(order) =>
                Description::new(RELEASE_0_1, "backup.restore", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .since_if(RELEASE_0_5, order.drop_slots)
                    .accepting(order.accept_differences)
                    .since_if(RELEASE_0_5, order.refuses_older_schema || order.refuses_reused_ids)
                    .detail(move || order.point.to_string()),
            Command::UndoRestore(order) =>
                Description::new(RELEASE_0_1, "backup.undo_restore", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .since_if(RELEASE_0_5, order.refuses_reused_ids || order.drop_slots)
                    .detail(move || order.operation.to_string()),
            Command::Clone(order) => {
                let effect = Effect::Copies(&order.original, Some(order.slug.as_str()));
                Description::new(RELEASE_0_1, "tenant.clone", on_fleet(CreateTenant), effect)
                    .accepting(order.accept_differences)
                    .detail(move || detail::of_clone(order.slug.as_str(), &order.point, &order.original))
            }
            Command::Undelete(order) =>
                Description::new(RELEASE_0_1, "tenant.undelete", on_fleet(CreateTenant), Effect::Copies(&order.tenant, None))
                    .accepting(order.accept_differences)
                    .detail(move || detail::of_undelete(&order.tenant)),
            Command::Reclaim(order) =>
                Description::new(RELEASE_0_4, "tenant.reclaim", on_fleet(CreateTenant), Effect::Creates(&order.create))
                    .accepting(order.accept_differences)
                    .detail(move || format!("{} from group {}", order.create.slug, order.group)),
            Command::Import(order) =>
                Description::new(RELEASE_0_1, "tenant.import", on_fleet(CreateTenant), Effect::Creates(&order.create))
                    .accepting(order.accept_differences)
                    .checked_as("tenant.import")
                    .detail(move || order.create.slug.to_string()),
            Command::Recover(order) => {
                let effect = Effect::Relocates("tenant.recover", Some(&order.to));
                Description::new(RELEASE_0_1, "tenant.recover", on_tenant(DeleteTenant, &order.tenant), effect)
                    .accepting(order.accept_differences)
                    .detail(move || format!("from {} to {}", order.from, order.to))
            }
            Command::GiveUp(order) =>
                Description::new(RELEASE_0_2, "tenant.delete", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    // The tenant was deleted without a cleanup of its database, because its group is lost. Released
                    // audit records contain this text, so it must not change.
                    .detail(|| "given up with its lost group".to_owned()),
            Command::Export(order) =>
                Description::new(RELEASE_0_1, "tenant.export", on_tenant(ExportTenant, &order.tenant), Effect::Plain)
                    .detail(move || order.operation.to_string()),

            Command::BackfillLocations(_) =>
                Description::new(RELEASE_0_4, "cluster.backfill_locations", Requirement::Controller, Effect::Plain),

            Command::MakeCopy(order) => {
                let name = if order.mask.is_some() { "tenant.clone_masked" } else { "tenant.clone" };
                let rules = order.mask.as_ref().map(|mask| &mask.rules);
                let effect = Effect::Copies(&order.clone.original, Some(order.clone.slug.as_str()));
                Description::new(RELEASE_0_2, name, on_fleet(CreateTenant), effect)
                    .accepting(order.clone.accept_differences)
                    .implies_if(&["tenant.clone"], rules.is_some_and(|rules| rules.keep_everything()))
                    .detail(move || order.summary())
            }
            Command::ExportMasked(order) => {
                let requirement = on_tenant(ExportTenant, &order.start.tenant);
                Description::new(RELEASE_0_2, "tenant.export_masked", requirement, Effect::Plain)
                    .implies_if(&["tenant.export"], order.mask.rules.keep_everything())
                    .detail(move || format!("{}; {}", order.start.operation, order.mask.rules.summary()))
            }
            Command::DraftMaskRules(order) =>
                Description::new(RELEASE_0_2, "mask.draft", on_tenant(ChangeTenant, &order.start.tenant), Effect::Plain)
                    .detail(move || order.start.operation.to_string()),
            Command::SetCopyExpiry(order) => {
                let name = if order.go_live { "tenant.go_live" } else { "tenant.set_expiry" };
                Description::new(RELEASE_0_2, name, on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .implies_if(&["tenant.delete"], order.lifetime_ms.is_some())
                    .detail(move || match order.lifetime_ms {
                        _ if order.go_live => String::new(),
                        Some(ms) => format!("in {} s", ms / 1_000),
                        None => "never".to_owned(),
                    })
            }
            Command::ExpireCopy(_) =>
                Description::new(RELEASE_0_2, "tenant.delete", Requirement::Controller, Effect::Plain)
                    .detail(|| "the copy expired".to_owned()),
        }
    }
}
