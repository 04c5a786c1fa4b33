//! The commands of the state machine, and their results.

use serde::{Deserialize, Serialize};

use crate::access::{MintToken, RedeemToken, RedeemedToken, Validity};
use crate::alert::{Acknowledge, MarkDelivered, ReportAlerts, TestAlert};
use crate::backup;
use crate::credential::{self, CredentialRead};
use crate::group::{Region, ReportMember, config};
use crate::health::ReportReadiness;
use crate::ids::{AlertId, NodeId, OperationId, RolloutId, TenantId, TokenId};
use crate::isolation::ReportFindings;
use crate::migration;
use crate::operation::{
    Cancel, Report, Retry, Rotate, Scan, SetAllowlist, SetLimits, StartOperation, Timeout,
};
use crate::replication;
use crate::schema::{Push, Pushed, Upload};
use crate::secret::Sealed;
use crate::tenant::{Create, Delete, Update};
use crate::values::Name;
use crate::version::{self, RaiseVersion};

/// One command. A new feature is a new variant and a new function beside its noun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(
    clippy::large_enum_variant,
    reason = "a command lives for one apply; boxing would change its encoding's reader for nothing"
)]
pub enum Command {
    Found(BootstrapCluster),
    CreateRegion(Region),
    MintToken(MintToken),
    RedeemToken(RedeemToken),
    RevokePrincipal {
        principal: String,
    },
    RemoveNode {
        node: NodeId,
    },
    CreateTenant(Create),
    UpdateTenant(Update),
    SuspendTenant {
        tenant: TenantId,
        etag: String,
    },
    ResumeTenant {
        tenant: TenantId,
        etag: String,
    },
    DeleteTenant(Delete),
    ReportMember(ReportMember),
    FenceGroup {
        group: Name,
    },
    UnfenceGroup {
        group: Name,
    },
    ConfirmAdmission(crate::group::opening::Confirm),
    ReportStep(Report),
    TimeoutStep(Timeout),
    CancelOperation(Cancel),
    /// Nothing changes but the audit log: a secret is about to be read, a certificate to be issued.
    Witness(AuditOnly),
    /// From now on the commands of a later version may be proposed.
    RaiseVersion(RaiseVersion),
    ReportFindings(ReportFindings),
    ScanTenant(Scan),
    RetryOperation(Retry),
    SetAllowlist(SetAllowlist),
    RotateCredential(Rotate),
    /// A service is about to be given the password in force.
    ReadCredential(CredentialRead),
    AcknowledgeCredential(credential::Acknowledge),
    /// An operation need not wait for those of its region that nobody hears.
    BeginOperation(StartOperation),
    SetOperationLimits(SetLimits),
    ReportReadiness(ReportReadiness),
    ReportAlerts(ReportAlerts),
    ReportDamage(crate::integrity::ReportDamage),
    ReportSilence(crate::group::silence::Report),
    /// The webhook was told.
    NoteTold(MarkDelivered),
    AcknowledgeAlert(Acknowledge),
    TestAlert(TestAlert),
    UploadSchemaChunks(Upload),
    PushSchema(Push),
    UpdateGroupConfig(config::Update),
    RestartGroup {
        group: Name,
    },
    CordonGroup {
        group: Name,
        cordoned: bool,
    },
    SetOfflineLimit(crate::group::offline::Set),
    Ca(crate::ca::Order),
    Encryption(crate::encryption::Order),
    Checkpoint(crate::checkpoint::Order),
    Cdc(crate::cdc::Order),
    AdvanceReplication(replication::Advance),
    ManageReplication(replication::commands::Manage),
    Backup(backup::Command),
    Webhook(crate::webhook::Order),
    Migration(migration::Order),
    Policy(crate::access_policy::Order),
    SetGroupPolicy(crate::group::policy::SetPolicy),
    Usage(crate::usage::Order),
    AuditStore(crate::audit_store::Order),
    Keys(crate::keys::Order),
    Identity(crate::identity::Command),
    Login(crate::login::Order),
    /// What a later release might bring: a command that only rehearsals of an upgrade know.
    #[cfg(feature = "mutants")]
    Rehearse(Region),
}

/// The beginning of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapCluster {
    pub cluster: Name,
    pub cluster_id: String,
    pub root_ca_pem: String,
    /// Certificates of the issuing CA and the root.
    pub issuing_chain_pem: String,
    pub issuing_key: Sealed,
    /// The root CA's key, with which the issuing CA renews itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_ca_key: Option<Sealed>,
    pub audit_key: Sealed,
    pub regions: Vec<Region>,
    pub admin: String,
    pub node: NodeId,
    pub api_address: String,
    pub peer_address: String,
    /// The version that the cluster begins with: the founding program's own. Programs that knew one only named none.
    #[serde(default = "first_version", skip_serializing_if = "is_first_version")]
    pub version: u32,
}

fn first_version() -> u32 {
    version::FIRST
}

fn is_first_version(version: &u32) -> bool {
    *version == version::FIRST
}

/// Something that must be written down before it happens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditOnly {
    /// "credential.read", "certificate.issue".
    pub action: String,
    pub resource: String,
    /// The shard it belongs to; the fleet's when unset.
    pub tenant: Option<TenantId>,
    /// What identifies the thing: a version, a serial.
    pub detail: String,
    /// Of a certificate for the principal that `resource` names; it is kept in `State::certificates`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validity: Option<Validity>,
}

/// What a command brought. Ids only: bodies are read from State at the answer's revision or later. A day's answers are
/// remembered, so the rare one that is long takes no more room than the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Answer {
    Done,
    Tenant(TenantId),
    Operation {
        operation: OperationId,
        tenant: TenantId,
    },
    Token(TokenId),
    Redeemed(Box<RedeemedToken>),
    Region(Name),
    Group(Name),
    Principal(String),
    Witnessed {
        shard: String,
        sequence: u64,
    },
    Alert(AlertId),
    Schema(Box<Pushed>),
    Rollout(RolloutId),
}
