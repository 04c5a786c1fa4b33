//! The commands about backups, and how each appears in the audit log.

use serde::{Deserialize, Serialize};

use super::{
    deleted, expire, export, give_up, policy, remove, restore, store, store_check, store_copy, take, verify,
    wal_archive,
};
use crate::command::Answer;
use crate::erasure::erase;
use crate::ids::Stamp;
use crate::mask::copy;
use crate::refusal::Refusal;
use crate::relocation::{evacuation, move_back, relocate};
use crate::state::{Change, State};

/// A command about backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    AddStore(store::Add),
    RemoveStore(store::Remove),
    CheckStore(store::Add),
    ReportStoreCheck(store_check::Report),
    ReportStoreCopy(store_copy::Report),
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
    Evacuate(evacuation::Start),
    AdvanceEvacuation(evacuation::Advance),
    CancelEvacuation(evacuation::Cancel),
    GiveUp(give_up::GiveUp),
    Export(export::Start),
    Move(relocate::Start),
    MoveBack(move_back::Start),
    ReportWalArchive(wal_archive::Report),
    Remove(remove::Start),
    Erase(erase::Start),
    MakeCopy(Box<copy::MakeCopy>),
    ExportMasked(Box<export::StartMasked>),
    DraftMaskRules(export::StartDraft),
    SetCopyExpiry(copy::SetExpiry),
    ExpireCopy(copy::ExpireCopy),
}

impl Command {
    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let change = match self {
            Command::AddStore(order) => store::add(state, at, order),
            Command::RemoveStore(order) => store::remove(state, &order),
            Command::CheckStore(order) => store_check::start(state, at, order),
            Command::ReportStoreCheck(report) => store_check::report(state, at, report),
            Command::ReportStoreCopy(report) => store_copy::report(state, at, report),
            Command::UpdatePolicy(order) => policy::update(state, &order),
            Command::SetHold(order) => policy::hold(state, at, &order),
            Command::Create(order) => take::create(state, at, actor, order),
            Command::Verify(order) => verify::start(state, at, actor, order),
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
            Command::Import(order) => restore::import(state, at, actor, *order),
            Command::Recover(order) => restore::recover(state, at, actor, order, None),
            Command::Evacuate(order) => evacuation::start(state, at, actor, order),
            Command::AdvanceEvacuation(order) => evacuation::advance(state, at, &order),
            Command::CancelEvacuation(order) => evacuation::cancel(state, at, &order),
            Command::GiveUp(order) => give_up::give_up(state, at, actor, order),
            Command::Export(order) => export::start(state, at, actor, order),
            Command::Move(order) => relocate::start(state, at, actor, order),
            Command::MoveBack(order) => move_back::start(state, at, actor, order),
            Command::ReportWalArchive(report) => wal_archive::report(state, at, report),
        }?;
        let answer = match (change.operation.clone(), change.tenant.clone()) {
            (Some(operation), Some(tenant)) => Answer::Operation { operation, tenant },
            _ => Answer::Done,
        };
        Ok((change, answer))
    }

    /// Whether it restores to the last time in a WAL archive.
    pub(crate) fn restores_latest_time(&self) -> bool {
        let point = match self {
            Command::Restore(order) => &order.point,
            Command::Clone(order) => &order.point,
            Command::MakeCopy(order) => &order.clone.point,
            _ => return false,
        };
        *point == restore::Point::LatestTime
    }

    /// Whether it tests a store, or concerns a store's copy.
    pub(crate) fn is_about_checks_or_copies(&self) -> bool {
        matches!(
            self,
            Command::AddStore(store::Add { copy_of: Some(_), .. })
                | Command::CheckStore(_)
                | Command::ReportStoreCheck(_)
                | Command::ReportStoreCopy(_)
        )
    }

    /// The action and the reason of its audit record.
    pub fn summary(&self) -> (&'static str, String) {
        let none = String::new;
        match self {
            Command::AddStore(store::Add {
                url,
                copy_of: Some(original),
                ..
            }) => ("store.add", format!("{url} as a copy of {original}")),
            Command::AddStore(order) => ("store.add", format!("{} in {}", order.url, order.region)),
            Command::RemoveStore(order) if order.force => ("store.remove", "forced".to_owned()),
            Command::RemoveStore(_) => ("store.remove", none()),
            Command::CheckStore(order) => ("store.check", format!("{} in {}", order.url, order.region)),
            Command::ReportStoreCheck(report) => ("store.check_report", report.check.clone()),
            Command::ReportStoreCopy(_) => ("store.copy_report", none()),
            Command::UpdatePolicy(order) => ("backup.policy", order.summary()),
            Command::SetHold(order) if order.hold => ("tenant.hold", none()),
            Command::SetHold(_) => ("tenant.unhold", none()),
            Command::Create(order) => ("backup.create", order.operation.to_string()),
            Command::Verify(order) if order.drill => ("backup.drill", order.operation.to_string()),
            Command::Verify(order) => ("backup.verify", order.operation.to_string()),
            Command::Expire(order) => ("backup.expire", order.operation.to_string()),
            Command::Discard(order) => ("backup.discard", order.operation.to_string()),
            Command::Remove(order) if order.force => ("backup.remove", format!("{}, forced", order.backup)),
            Command::Remove(order) => ("backup.remove", order.backup.to_string()),
            Command::Erase(order) => ("tenant.erase", order.operation.to_string()),
            Command::Restore(order) => ("backup.restore", order.point.to_string()),
            Command::UndoRestore(order) => ("backup.undo_restore", order.operation.to_string()),
            Command::Clone(order) => (
                "tenant.clone",
                format!("{} from {} of {}", order.slug, order.point, order.original),
            ),
            Command::Undelete(order) => ("tenant.undelete", format!("was {}", order.tenant)),
            Command::Import(order) => ("tenant.import", order.create.slug.to_string()),
            Command::Recover(order) => ("tenant.recover", format!("from {} to {}", order.from, order.to)),
            Command::Evacuate(order) => (order.plan.action(), order.group.to_string()),
            Command::AdvanceEvacuation(order) => ("evacuation.advance", order.group.to_string()),
            Command::CancelEvacuation(order) => ("evacuation.cancel", order.group.to_string()),
            Command::GiveUp(_) => ("tenant.delete", "given up with its lost group".to_owned()),
            Command::Export(order) => ("tenant.export", order.operation.to_string()),
            Command::MakeCopy(order) => order.summary(),
            Command::ExportMasked(order) => (
                "tenant.export_masked",
                format!("{}; {}", order.start.operation, order.mask.rules.summary()),
            ),
            Command::DraftMaskRules(order) => ("mask.draft", order.start.operation.to_string()),
            Command::SetCopyExpiry(order) if order.go_live => ("tenant.go_live", String::new()),
            Command::SetCopyExpiry(order) => (
                "tenant.set_expiry",
                order
                    .lifetime_ms
                    .map_or("never".to_owned(), |ms| format!("in {} s", ms / 1_000)),
            ),
            Command::ExpireCopy(_) => ("tenant.delete", "the copy expired".to_owned()),
            Command::Move(order) => ("tenant.move", order.operation.to_string()),
            Command::MoveBack(order) if order.compare_only => ("backup.compare", order.operation.to_string()),
            Command::MoveBack(order) => ("tenant.move_back", order.operation.to_string()),
            Command::ReportWalArchive(report) => ("wal_archive.report", report.archive.folder()),
        }
    }
}
