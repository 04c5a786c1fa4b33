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
use crate::replication::Transition;
use crate::replication::commands::Action;
use crate::state::{Change, State};
use crate::tenant::Create;
use crate::{alert, backup, identity, mask, migration};

/// The cluster versions that a program knows, both ends included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Versions {
    /// What this program knows.
    pub const KNOWN: Versions = Versions {
        min: OLDEST,
        max: RELEASE_0_3,
    };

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

/// The version of release 0.1, which added pushed schemas, rollouts, standbys, group settings, tenants' backups and moves.
pub const RELEASE_0_1: u32 = 9;
/// The version of release 0.2, which added checked restores, single sign-on, policies, key rotation, the audit store,
/// masking, webhooks and change streams, among others.
pub const RELEASE_0_2: u32 = 10;
/// The version of release 0.3. Its formats may change until it is released.
pub const RELEASE_0_3: u32 = 11;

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
        Command::PushSchema(order) if order.settings.options.is_some() => RELEASE_0_3,
        Command::Migration(
            migration::Order::TryPush(_)
            | migration::Order::TryImport(_)
            | migration::Order::DeleteChannel(_),
        ) => RELEASE_0_3,
        Command::Login(crate::login::Order::Report { statuses, .. })
            if statuses
                .values()
                .any(|status| matches!(status, crate::login::Status::ReadyWithWarning(_))) =>
        {
            RELEASE_0_3
        }
        Command::Policy(crate::access_policy::Order::RequestApproval(order))
            if !order.summary.is_empty() || !order.reason.is_empty() =>
        {
            RELEASE_0_3
        }
        Command::Webhook(crate::webhook::Order::Create(spec))
            if spec.types.iter().any(|kind| kind.is_about_approvals())
                || spec.client_certificate.is_some()
                || spec.bearer_token.is_some() =>
        {
            RELEASE_0_3
        }
        Command::Webhook(crate::webhook::Order::Update(_)) => RELEASE_0_3,
        Command::Keys(order) if order.needs_release_0_3() => RELEASE_0_3,
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|alert| alert.kind == alert::Kind::KeyProviderFailing) =>
        {
            RELEASE_0_3
        }
        Command::ReportSilence(_) => RELEASE_0_3,
        Command::Cdc(order) if order.needs_release_0_3() => RELEASE_0_3,
        Command::AuditStore(
            crate::audit_store::Order::UseRegional(_) | crate::audit_store::Order::Verified(_),
        ) => RELEASE_0_3,
        Command::Checkpoint(crate::checkpoint::Order::Configure { stores, .. }) if !stores.is_empty() => {
            RELEASE_0_3
        }
        Command::ReportAlerts(order)
            if order
                .raised
                .iter()
                .any(|alert| alert.kind.is_about_verification()) =>
        {
            RELEASE_0_3
        }
        Command::ReportDamage(_) => RELEASE_0_3,
        Command::ReportAlerts(order) if order.raised.iter().any(|alert| alert.kind.is_about_integrity()) => {
            RELEASE_0_3
        }
        Command::Backup(order) if order.restores_latest_time() => RELEASE_0_3,
        Command::Backup(order) if mask::rules_of(order).is_some_and(|rules| rules.needs_release_0_3()) => {
            RELEASE_0_3
        }
        Command::Backup(backup::Command::SetCopyExpiry(order)) if order.go_live => RELEASE_0_3,
        Command::Identity(
            identity::Command::CreateEnrollmentToken(_)
            | identity::Command::Enroll(_)
            | identity::Command::UpdateProfile(_)
            | identity::Command::Withdraw(_)
            | identity::Command::Refresh(_)
            | identity::Command::SignIn(identity::sso::SignIn { details: Some(_), .. })
            | identity::Command::RevokeEnrollmentToken(_),
        ) => RELEASE_0_3,
        _ if has_field_of_0_2(command) => RELEASE_0_2,
        Command::AuditStore(_)
        | Command::Ca(_)
        | Command::Cdc(_)
        | Command::Checkpoint(_)
        | Command::ConfirmAdmission(_)
        | Command::CordonGroup { .. }
        | Command::Encryption(_)
        | Command::Identity(_)
        | Command::Keys(_)
        | Command::Login(_)
        | Command::Policy(_)
        | Command::SetGroupPolicy(_)
        | Command::SetOfflineLimit(_)
        | Command::Usage(_)
        | Command::Webhook(_) => RELEASE_0_2,
        _ if has_field_of_0_1(command) => RELEASE_0_1,
        Command::AdvanceReplication(_)
        | Command::Backup(_)
        | Command::ManageReplication(_)
        | Command::Migration(_)
        | Command::PushSchema(_)
        | Command::RestartGroup { .. }
        | Command::UpdateGroupConfig(_)
        | Command::UploadSchemaChunks(_) => RELEASE_0_1,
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

/// Whether an older command uses a field or a variant that release 0.2 added.
fn has_field_of_0_2(command: &Command) -> bool {
    let has_new_field =
        |order: &Create| order.encrypted || order.zone.is_some() || !order.database_settings.is_empty();
    match command {
        Command::CreateTenant(order) => has_new_field(order),
        Command::DeleteTenant(order) => order.skip_drill,
        Command::PushSchema(order) => {
            !order.repair.is_empty()
                || order.baseline.is_some()
                || order.large_objects
                || !order.settings.is_empty()
        }
        Command::Migration(order) => matches!(
            order,
            migration::Order::ChangeChannel(_)
                | migration::Order::BuildTemplate(_)
                | migration::Order::ExecRollout(_)
        ),
        Command::AdvanceReplication(order) => matches!(
            order.transition,
            Transition::Distrust(_)
                | Transition::AwaitMembers(_)
                | Transition::SwitchOverForUpdate { .. }
                | Transition::ConfirmLease { .. }
        ),
        Command::ManageReplication(order) => matches!(
            order.action,
            Action::ForceDurability(_) | Action::SetLease { .. } | Action::DismissWal { .. }
        ),
        Command::ReportMember(order) => {
            order.facts.encryption.is_some()
                || order.facts.software.is_some()
                || order.facts.config.iter().any(|status| status.needs_version_10())
        }
        Command::ReportStep(report) => match &report.result {
            Some(StepResult::ServerReplaced(_)) => true,
            Some(StepResult::DatabaseLoaded(loaded)) if !loaded.later_versions.is_empty() => true,
            result => differences::are_in(result.as_ref()),
        },
        Command::ReportAlerts(order) => order.raised.iter().any(|alert| is_alert_of_0_2(alert.kind)),
        Command::Backup(backup::Command::Import(order)) if has_new_field(&order.create) => true,
        Command::Backup(
            backup::Command::AdvanceEvacuation(_)
            | backup::Command::CancelEvacuation(_)
            | backup::Command::Erase(_)
            | backup::Command::Evacuate(_)
            | backup::Command::GiveUp(_)
            | backup::Command::MoveBack(_)
            | backup::Command::Remove(_),
        ) => true,
        Command::Backup(order) => {
            differences::are_accepted_by(order)
                || mask::is_used_by(order)
                || order.is_about_checks_or_copies()
        }
        _ => false,
    }
}

fn is_alert_of_0_2(kind: alert::Kind) -> bool {
    matches!(
        kind,
        alert::Kind::AuditCheckpointOverdue
            | alert::Kind::CollationVersionsDiffer
            | alert::Kind::EncryptionMissing
            | alert::Kind::KeyChangeStalled
            | alert::Kind::RestartPending
            | alert::Kind::RestoreFailed
            | alert::Kind::WebhookFailing
    ) || kind.is_about_auditing()
        || kind.is_about_copies()
        || kind.is_about_streams()
        || kind.is_about_usage()
}

/// Whether an older command uses a field or a variant that release 0.1 added.
fn has_field_of_0_1(command: &Command) -> bool {
    match command {
        Command::CreateTenant(order) => order.locale.is_some(),
        Command::UpdateTenant(order) => order.claims.is_some(),
        Command::DeleteTenant(order) => order.skip_backup,
        Command::Witness(witness) => witness.validity.is_some(),
        Command::ReportStep(report) => report.result.is_some(),
        Command::ReportMember(order) => {
            let facts = &order.facts;
            facts.schemas.is_some()
                || facts.config.is_some()
                || facts.icu_locales
                || facts.replication
                || !facts.steps.is_empty()
        }
        Command::ReportAlerts(order) => order.raised.iter().any(|alert| {
            alert.kind.is_about_replication()
                || alert.kind.is_about_schemas()
                || alert.kind.is_about_backups()
        }),
        _ => false,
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
        Command::ReportDamage(_) => "ReportDamage",
        Command::ReportSilence(_) => "ReportSilence",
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
