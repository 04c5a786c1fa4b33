//! The cluster version: which commands may be proposed, and which releases may take part.
//!
//! ```text
//! every node tells (min ..= max) ─► plan::raise: all of the roll, lately ─► RaiseVersion ─► State.cluster.version
//!                    a command of a later version is refused until then ◄───────────────────────┘
//! ```
//! A program that knows a version knows every command, field and layout that may be written at it. What is new comes
//! with a new version: a number here, and a line in `tests/golden/since.txt`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::backup::differences;
use crate::command::Command;
use crate::ids::NodeId;
use crate::operation::StepResult;
use crate::refusal::Refusal;
use crate::replication::commands::{Action, Manage};
use crate::replication::{Advance, Transition};
use crate::state::{Change, State};
use crate::tenant::Create;
use crate::{alert, backup};

/// The cluster versions that a program knows, both ends included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Versions {
    /// What this program knows.
    pub const KNOWN: Versions = Versions { min: OLDEST, max: 10 };

    /// Whether a cluster at this version may be taken part in.
    pub fn holds(self, version: u32) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Versions { min: 0, max: 0 } => write!(f, "none that it told"),
            Versions { min, max } if min == max => write!(f, "{min}"),
            Versions { min, max } => write!(f, "{min} to {max}"),
        }
    }
}

/// The oldest version that a release wrote. A node refuses to run a cluster at a lower one.
pub const OLDEST: u32 = 8;
/// The version of a `Found` command that names none.
pub const FIRST: u32 = 1;

// A node's version is 0 until it has applied `Found`, so it can write the layouts from before these three in any cluster.
/// Since here a node's snapshot holds State in pieces.
pub const PIECES: u32 = 5;
/// Since here a node's archive appends its blocks to a file of their own.
pub const BLOCK_FILE: u32 = 6;
/// Since here a node's archive keeps the index of audit records in pages.
pub const INDEX_PAGES: u32 = 7;

/// Since here the registry stores pushed schemas, agents list their schema folders, and a step keeps a longer error.
pub const SCHEMAS: u32 = 9;
/// Since here the state holds when each principal's newest certificate expires.
pub const CERTIFICATE_EXPIRY: u32 = 9;
/// Since here a group has PostgreSQL settings, and a tenant can have a locale.
pub const GROUP_CONFIG: u32 = 9;
/// Since here a tenant's claims can be changed.
pub const EDITED_CLAIMS: u32 = 9;
/// Since here a group can have standbys.
pub const REPLICATION: u32 = 9;
/// Since here tenants have backups, and operations can carry a task.
pub const BACKUPS: u32 = 9;
/// Since here tenants can be migrated while they are in use.
pub const MIGRATIONS: u32 = 9;
/// Since here restores are compared with their backups, a whole server can be recovered, and a region can have a second store.
pub const CHECKED_RESTORES: u32 = 10;

/// Layouts of a log entry, and since which version each is written.
const ENTRY_FORMATS: [(u32, u16); 1] = [(1, 1)];

/// The layout of an entry that is written at a version.
pub fn entry_format(version: u32) -> u16 {
    let written = ENTRY_FORMATS.iter().rev().find(|(since, _)| *since <= version);
    written.map_or(ENTRY_FORMATS[0].1, |(_, format)| *format)
}

/// Whether a program that knows these versions can read an entry of this layout.
pub fn reads_entry(known: Versions, format: u16) -> bool {
    ENTRY_FORMATS
        .iter()
        .any(|(since, written)| *written == format && *since <= known.max)
}

/// Since which version a command may be proposed. One that uses a later field needs that field's version.
pub fn since(command: &Command) -> u32 {
    match command {
        Command::Found(order) => order.version,
        Command::Ca(_) | Command::Encryption(_) | Command::CreateTenant(Create { encrypted: true, .. }) => {
            CHECKED_RESTORES
        }
        Command::Checkpoint(_) => CHECKED_RESTORES,
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|a| a.kind == alert::Kind::AuditCheckpointOverdue) =>
        {
            CHECKED_RESTORES
        }
        Command::Backup(backup::Command::Import(order)) if order.create.encrypted => CHECKED_RESTORES,
        Command::ReportMember(order) if order.facts.encryption.is_some() => CHECKED_RESTORES,
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|a| a.kind == alert::Kind::EncryptionMissing) =>
        {
            CHECKED_RESTORES
        }
        Command::Identity(_) => CHECKED_RESTORES,
        Command::SetGroupPolicy(_)
        | Command::CreateTenant(Create { zone: Some(_), .. })
        | Command::AdvanceReplication(Advance {
            transition:
                Transition::Distrust(_) | Transition::AwaitMembers(_) | Transition::SwitchOverForUpdate { .. },
            ..
        })
        | Command::ManageReplication(Manage {
            action: Action::ForceDurability(_),
            ..
        }) => CHECKED_RESTORES,
        Command::Backup(backup::Command::Import(order)) if order.create.zone.is_some() => CHECKED_RESTORES,
        Command::ReportMember(order) if order.facts.config.iter().any(|status| status.needs_version_10()) => {
            CHECKED_RESTORES
        }
        Command::ReportAlerts(order)
            if order.raised.iter().any(|a| a.kind == alert::Kind::RestartPending) =>
        {
            CHECKED_RESTORES
        }
        Command::ConfirmAdmission(_) | Command::Policy(_) => CHECKED_RESTORES,
        Command::AdvanceReplication(order)
            if matches!(
                order.transition,
                crate::replication::Transition::ConfirmLease { .. }
            ) =>
        {
            CHECKED_RESTORES
        }
        Command::ManageReplication(order)
            if matches!(
                order.action,
                crate::replication::commands::Action::SetLease { .. }
            ) =>
        {
            CHECKED_RESTORES
        }
        Command::Webhook(_) => CHECKED_RESTORES,
        Command::ReportAlerts(order)
            if order.raised.iter().any(|a| a.kind == alert::Kind::WebhookFailing) =>
        {
            CHECKED_RESTORES
        }
        Command::Cdc(_) => CHECKED_RESTORES,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_streams()) => {
            CHECKED_RESTORES
        }
        Command::Usage(_) => CHECKED_RESTORES,
        Command::AuditStore(_) => CHECKED_RESTORES,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_auditing()) => {
            CHECKED_RESTORES
        }
        Command::Keys(_) => CHECKED_RESTORES,
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|a| a.kind == alert::Kind::KeyChangeStalled) =>
        {
            CHECKED_RESTORES
        }
        Command::Login(_) | Command::Backup(backup::Command::Erase(_)) => CHECKED_RESTORES,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_usage()) => {
            CHECKED_RESTORES
        }
        Command::Backup(order) if differences::are_accepted_by(order) => CHECKED_RESTORES,
        Command::ReportStep(report) if differences::are_in(report.result.as_ref()) => CHECKED_RESTORES,
        Command::PushSchema(order) if !order.repair.is_empty() || order.baseline.is_some() => {
            CHECKED_RESTORES
        }
        Command::Migration(crate::migration::Order::ChangeChannel(_)) => CHECKED_RESTORES,
        Command::ReportStep(report) if matches!(&report.result, Some(StepResult::DatabaseLoaded(loaded)) if !loaded.later_versions.is_empty()) => {
            CHECKED_RESTORES
        }
        Command::Backup(backup::Command::Remove(_)) => CHECKED_RESTORES,
        Command::Backup(backup::Command::MoveBack(_)) => CHECKED_RESTORES,
        Command::Backup(order) if crate::mask::is_used_by(order) => CHECKED_RESTORES,
        Command::CordonGroup { .. } | Command::SetOfflineLimit(_) => CHECKED_RESTORES,
        Command::ReportMember(order) if order.facts.software.is_some() => CHECKED_RESTORES,
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|a| a.kind == alert::Kind::CollationVersionsDiffer) =>
        {
            CHECKED_RESTORES
        }
        Command::DeleteTenant(order) if order.skip_drill => CHECKED_RESTORES,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind == alert::Kind::RestoreFailed) => {
            CHECKED_RESTORES
        }
        Command::Witness(witness) if witness.validity.is_some() => CERTIFICATE_EXPIRY,
        Command::PushSchema(order) if order.large_objects || !order.settings.is_empty() => CHECKED_RESTORES,
        Command::CreateTenant(order) if !order.database_settings.is_empty() => CHECKED_RESTORES,
        Command::Backup(crate::backup::Command::Import(order))
            if !order.create.database_settings.is_empty() =>
        {
            CHECKED_RESTORES
        }
        Command::UploadSchemaChunks(_) | Command::PushSchema(_) => SCHEMAS,
        Command::ReportMember(order) if order.facts.schemas.is_some() => SCHEMAS,
        Command::UpdateGroupConfig(_) | Command::RestartGroup { .. } => GROUP_CONFIG,
        Command::ReportMember(order) if order.facts.config.is_some() || order.facts.icu_locales => {
            GROUP_CONFIG
        }
        Command::ReportMember(order) if order.facts.replication => REPLICATION,
        Command::ManageReplication(order)
            if matches!(
                order.action,
                crate::replication::commands::Action::DismissWal { .. }
            ) =>
        {
            CHECKED_RESTORES
        }
        Command::AdvanceReplication(_) | Command::ManageReplication(_) => REPLICATION,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_copies()) => {
            CHECKED_RESTORES
        }
        Command::Backup(order) if order.is_about_checks_or_copies() => CHECKED_RESTORES,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_replication()) => {
            REPLICATION
        }
        Command::Backup(
            backup::Command::Evacuate(_)
            | backup::Command::AdvanceEvacuation(_)
            | backup::Command::CancelEvacuation(_)
            | backup::Command::GiveUp(_),
        ) => CHECKED_RESTORES,
        Command::ReportStep(report) if matches!(report.result, Some(StepResult::ServerReplaced(_))) => {
            CHECKED_RESTORES
        }
        Command::Backup(_) => BACKUPS,
        Command::Migration(
            crate::migration::Order::BuildTemplate(_) | crate::migration::Order::ExecRollout(_),
        ) => CHECKED_RESTORES,
        Command::Migration(_) => MIGRATIONS,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_schemas()) => MIGRATIONS,
        Command::ReportMember(order) if !order.facts.steps.is_empty() => BACKUPS,
        Command::ReportStep(report) if report.result.is_some() => BACKUPS,
        Command::DeleteTenant(order) if order.skip_backup => BACKUPS,
        Command::ReportAlerts(order) if order.raised.iter().any(|a| a.kind.is_about_backups()) => BACKUPS,
        Command::CreateTenant(Create { locale: Some(_), .. }) => GROUP_CONFIG,
        Command::UpdateTenant(order) if order.claims.is_some() => EDITED_CLAIMS,
        // Every node must be able to read a raise, whatever it raises to.
        Command::RaiseVersion(_) => FIRST,
        Command::CreateRegion(_)
        | Command::MintToken(_)
        | Command::RedeemToken(_)
        | Command::RevokePrincipal { .. }
        | Command::RemoveNode { .. }
        | Command::CreateTenant(_)
        | Command::UpdateTenant(_)
        | Command::SuspendTenant { .. }
        | Command::ResumeTenant { .. }
        | Command::DeleteTenant(_)
        | Command::ReportMember(_)
        | Command::FenceGroup { .. }
        | Command::UnfenceGroup { .. }
        | Command::ReportStep(_)
        | Command::TimeoutStep(_)
        | Command::CancelOperation(_)
        | Command::Witness(_)
        | Command::ReportFindings(_)
        | Command::ScanTenant(_)
        | Command::RetryOperation(_)
        | Command::SetAllowlist(_)
        | Command::RotateCredential(_)
        | Command::ReadCredential(_)
        | Command::AcknowledgeCredential(_)
        | Command::BeginOperation(_)
        | Command::SetOperationLimits(_)
        | Command::ReportReadiness(_)
        | Command::ReportAlerts(_)
        | Command::NoteTold(_)
        | Command::AcknowledgeAlert(_)
        | Command::TestAlert(_) => OLDEST,
        #[cfg(feature = "mutants")]
        Command::Rehearse(_) => Versions::KNOWN.max + 1,
    }
}

/// The name of a command, as its bytes have it.
pub fn name(command: &Command) -> &'static str {
    match command {
        Command::Found(_) => "Found",
        Command::CreateRegion(_) => "CreateRegion",
        Command::MintToken(_) => "MintToken",
        Command::RedeemToken(_) => "RedeemToken",
        Command::RevokePrincipal { .. } => "RevokePrincipal",
        Command::Identity(_) => "Identity",
        Command::RemoveNode { .. } => "RemoveNode",
        Command::CreateTenant(_) => "CreateTenant",
        Command::UpdateTenant(_) => "UpdateTenant",
        Command::SuspendTenant { .. } => "SuspendTenant",
        Command::ResumeTenant { .. } => "ResumeTenant",
        Command::DeleteTenant(_) => "DeleteTenant",
        Command::ReportMember(_) => "ReportMember",
        Command::FenceGroup { .. } => "FenceGroup",
        Command::UnfenceGroup { .. } => "UnfenceGroup",
        Command::ConfirmAdmission(_) => "ConfirmAdmission",
        Command::ReportStep(_) => "ReportStep",
        Command::TimeoutStep(_) => "TimeoutStep",
        Command::CancelOperation(_) => "CancelOperation",
        Command::Witness(_) => "Witness",
        Command::RaiseVersion(_) => "RaiseVersion",
        Command::ReportFindings(_) => "ReportFindings",
        Command::ScanTenant(_) => "ScanTenant",
        Command::RetryOperation(_) => "RetryOperation",
        Command::SetAllowlist(_) => "SetAllowlist",
        Command::RotateCredential(_) => "RotateCredential",
        Command::ReadCredential(_) => "ReadCredential",
        Command::AcknowledgeCredential(_) => "AcknowledgeCredential",
        Command::BeginOperation(_) => "BeginOperation",
        Command::SetOperationLimits(_) => "SetOperationLimits",
        Command::ReportReadiness(_) => "ReportReadiness",
        Command::ReportAlerts(_) => "ReportAlerts",
        Command::NoteTold(_) => "NoteTold",
        Command::AcknowledgeAlert(_) => "AcknowledgeAlert",
        Command::TestAlert(_) => "TestAlert",
        Command::UploadSchemaChunks(_) => "UploadSchemaChunks",
        Command::PushSchema(_) => "PushSchema",
        Command::UpdateGroupConfig(_) => "UpdateGroupConfig",
        Command::Cdc(_) => "Cdc",
        Command::Ca(_) => "Ca",
        Command::Encryption(_) => "Encryption",
        Command::Checkpoint(_) => "Checkpoint",
        Command::CordonGroup { .. } => "CordonGroup",
        Command::SetOfflineLimit(_) => "SetOfflineLimit",
        Command::RestartGroup { .. } => "RestartGroup",
        Command::Policy(_) => "Policy",
        Command::SetGroupPolicy(_) => "SetGroupPolicy",
        Command::AdvanceReplication(_) => "AdvanceReplication",
        Command::ManageReplication(_) => "ManageReplication",
        Command::Webhook(_) => "Webhook",
        Command::Backup(_) => "Backup",
        Command::Migration(_) => "Migration",
        Command::Usage(_) => "Usage",
        Command::AuditStore(_) => "AuditStore",
        Command::Keys(_) => "Keys",
        Command::Login(_) => "Login",
        #[cfg(feature = "mutants")]
        Command::Rehearse(_) => "Rehearse",
    }
}

/// Refuses a command that not every node of the cluster is known to understand.
pub fn check(state: &State, command: &Command) -> Result<(), Refusal> {
    let (needs, is) = (since(command), state.cluster.version);
    if needs <= is {
        return Ok(());
    }
    Err(Refusal::ClusterVersionTooLow {
        command: name(command).to_owned(),
        needs,
        is,
        behind: String::new(),
    })
}

/// An order to let the commands of a version in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaiseVersion {
    pub to: u32,
    /// What each node of the roll said that it knows. One that came in meanwhile ends the order.
    pub known: BTreeMap<NodeId, Versions>,
}

/// Raises the version; it never falls, and no node of the roll is left behind.
pub fn raise(state: &mut State, order: &RaiseVersion) -> Result<Change, Refusal> {
    if order.to <= state.cluster.version {
        return Ok(Change::none());
    }
    let knows = |id: &NodeId| order.known.get(id).is_some_and(|known| known.holds(order.to));
    if let Some(behind) = state.nodes.keys().find(|id| !knows(id)) {
        let why = format!(
            "node {behind} is not known to know version {}; upgrade it first",
            order.to
        );
        return Err(Refusal::Fenced(why));
    }
    state.cluster.version = order.to;
    Ok(Change::of("cluster".to_owned()))
}
