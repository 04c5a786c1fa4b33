//! Defines the state machine's commands and their results, and applies and describes each command.
//!
//! A module with several commands has an enum of its own, with its own `apply` and `describe`.

pub mod audit_only;
mod description;
mod stored;

use serde::{Deserialize, Serialize};

pub use self::audit_only::AuditOnly;
pub use self::description::{Description, Effect, Requirement};
pub(crate) use self::description::{on_fleet, on_tenant};
pub(crate) use self::stored::SHARED_TAG;
use crate::access::policy::last_resort;
use crate::access::principal::{self, MintToken, RedeemToken, RedeemedToken};
use crate::access::role::Role;
use crate::backup;
use crate::cluster::bootstrap;
use crate::cluster::bootstrap::BootstrapCluster;
use crate::cluster::version::{
    self, FIRST, OLDEST, RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_5, RaiseVersion,
};
use crate::group::replication::{self, Transition};
use crate::group::{self, Region, ReportMember, config};
use crate::ids::{AlertId, NodeId, OperationId, RolloutId, Stamp, TenantId, TokenId};
use crate::machine::operation::{
    self, Cancel, Limits, Report, Retry, SetLimits, StartOperation, StepResult, Timeout,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::monitoring::alert::{self, Acknowledge, MarkDelivered, ReportAlerts, TestAlert};
use crate::relocation;
use crate::schema::{self, Push, Pushed, Upload, migration};
use crate::tenant::allowlist::{self, SetAllowlist};
use crate::tenant::credential::{self, CredentialRead, Rotate};
use crate::tenant::isolation::{self, ReportFindings, Scan};
use crate::tenant::readiness::{self, ReportReadiness};
use crate::tenant::{self, Create, Delete, Update};
use crate::values::Name;

/// One command. A new feature adds a variant here, and a function in the feature's own module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
#[allow(
    clippy::large_enum_variant,
    reason = "a command lives only for one apply, so boxing its large variants would gain nothing"
)]
pub enum Command {
    #[serde(rename = "Found")]
    Bootstrap(BootstrapCluster),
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
    ConfirmAdmission(crate::group::primary_opening::Confirm),
    ReportStep(Report),
    TimeoutStep(Timeout),
    CancelOperation(Cancel),
    /// Only writes an audit record, for example before a secret is read or a certificate is issued.
    #[serde(rename = "Witness")]
    AuditOnly(AuditOnly),
    /// Raises the cluster version, which allows that version's commands.
    RaiseVersion(RaiseVersion),
    ReportFindings(ReportFindings),
    ScanTenant(Scan),
    RetryOperation(Retry),
    SetAllowlist(SetAllowlist),
    RotateCredential(Rotate),
    /// Records that a service is about to receive the current password.
    ReadCredential(CredentialRead),
    AcknowledgeCredential(credential::Acknowledge),
    /// Starts a queued operation although its region is at the concurrency limit. The leader does this when the region
    /// would be below the limit without the operations that are stuck on unreachable servers.
    BeginOperation(StartOperation),
    SetOperationLimits(SetLimits),
    ReportReadiness(ReportReadiness),
    ReportAlerts(ReportAlerts),
    ReportDamage(crate::group::integrity::ReportDamage),
    ReportSilence(crate::group::silence::Report),
    /// Records what a receiver of alerts has accepted, or that it fails.
    #[serde(rename = "NoteTold")]
    MarkDelivered(MarkDelivered),
    AcknowledgeAlert(Acknowledge),
    TestAlert(TestAlert),
    Incident(alert::IncidentCommand),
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
    Ca(crate::cluster::ca::CaCommand),
    Encryption(crate::group::encryption::EncryptionCommand),
    Checkpoint(crate::audit::checkpoint::CheckpointCommand),
    Cdc(crate::stream::cdc::CdcCommand),
    AdvanceReplication(replication::Advance),
    ManageReplication(replication::commands::Manage),
    Backup(backup::Command),
    Webhook(crate::stream::webhook::WebhookCommand),
    Migration(migration::MigrationCommand),
    Policy(crate::access::policy::PolicyCommand),
    SetGroupPolicy(crate::group::policy::SetPolicy),
    Usage(crate::group::usage::UsageCommand),
    AuditStore(crate::audit::store::AuditStoreCommand),
    Keys(crate::cluster::keys::KeysCommand),
    Identity(crate::access::identity::Command),
    Login(crate::access::database_login::LoginCommand),
    Maintenance(crate::tenant::maintenance::MaintenanceCommand),
    Reverted(crate::group::reverted::RevertedCommand),
    Adoption(crate::tenant::adoption::AdoptionCommand),
    Receiver(crate::monitoring::receiver::ReceiverCommand),
    /// Shares its stored tag with `Backup`. See the module `stored`.
    #[serde(rename(serialize = "Backup"), skip_deserializing)]
    Relocation(relocation::Command),
    /// A stand-in for a later release's command. It exists only for upgrade tests.
    #[cfg(feature = "mutants")]
    Rehearse(Region),
}

impl From<backup::Command> for Command {
    fn from(command: backup::Command) -> Command {
        Command::Backup(command)
    }
}

impl From<relocation::Command> for Command {
    fn from(command: relocation::Command) -> Command {
        Command::Relocation(command)
    }
}

impl Command {
    /// Applies the command to the state. `reason` is the caller's reason for the command.
    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
        reason: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let plain = |change: Change| (change, Answer::Done);
        match self {
            Command::Bootstrap(order) => bootstrap::apply(state, at, order).map(plain),
            Command::CreateRegion(region) => {
                let name = region.name.clone();
                Ok((group::create_region(state, region)?, Answer::Region(name)))
            }
            Command::MintToken(order) => {
                let id = order.id.clone();
                let change = principal::mint(state, at, order)?;
                crate::access::identity::note_invitation(state, &id, actor);
                Ok((change, Answer::Token(id)))
            }
            Command::Identity(command) => command.apply(state, at, actor),
            Command::RedeemToken(order) => {
                let is_recovery = last_resort::is_recovery(state, &order.id);
                let (change, redeemed) = principal::redeem(state, at, order)?;
                if is_recovery {
                    state.policies.recovered.insert(redeemed.principal.clone(), at);
                }
                Ok((change, Answer::Redeemed(Box::new(redeemed))))
            }
            Command::RevokePrincipal { principal } => {
                Ok((principal::revoke(state, &principal)?, Answer::Principal(principal)))
            }
            Command::RemoveNode { node } => principal::remove_node(state, node).map(plain),
            Command::CreateTenant(order) => {
                let answer =
                    Answer::Operation { operation: order.operation.clone(), tenant: order.id.clone() };
                Ok((tenant::create(state, at, actor, order)?, answer))
            }
            Command::UpdateTenant(order) => {
                let answer = Answer::Tenant(order.tenant.clone());
                Ok((tenant::update(state, at, order)?, answer))
            }
            Command::SuspendTenant { tenant, etag } => {
                let change = tenant::suspend(state, at, &tenant, &etag)?;
                tenant::suspension::record(state, at, &tenant, actor, reason)?;
                Ok((change, Answer::Tenant(tenant)))
            }
            Command::ResumeTenant { tenant, etag } => {
                let change = tenant::resume(state, at, &tenant, &etag)?;
                group::primary_opening::await_tenant(state, &tenant)?;
                Ok((change, Answer::Tenant(tenant)))
            }
            Command::DeleteTenant(order) => {
                let answer =
                    Answer::Operation { operation: order.operation.clone(), tenant: order.tenant.clone() };
                let drop_slots = order.drop_slots;
                let change = tenant::delete(state, at, actor, order)?;
                tenant::slots::record_acceptance(state, &change, drop_slots);
                Ok((change, answer))
            }
            Command::ReportMember(order) => group::report(state, at, order).map(plain),
            Command::FenceGroup { group } => Ok((group::fence(state, &group)?, Answer::Group(group))),
            Command::UnfenceGroup { group } => Ok((group::unfence(state, &group)?, Answer::Group(group))),
            Command::ConfirmAdmission(order) => group::primary_opening::confirm(state, at, order).map(plain),
            Command::UpdateGroupConfig(order) => {
                let answer = Answer::Group(order.group.clone());
                Ok((group::config::update(state, order)?, answer))
            }
            Command::RestartGroup { group } => {
                let change = group::config::restart(state, &group, actor, reason)?;
                Ok((change, Answer::Group(group)))
            }
            Command::SetGroupPolicy(order) => {
                let answer = Answer::Group(order.group.clone());
                Ok((group::policy::set(state, order)?, answer))
            }
            Command::Cdc(order) => order.apply(state, at, actor).map(plain),
            Command::Ca(order) => crate::cluster::ca::apply(state, at, actor, order).map(plain),
            Command::Encryption(order) => crate::group::encryption::apply(state, at, actor, order).map(plain),
            Command::Checkpoint(order) => order.apply(state, at).map(plain),
            Command::CordonGroup { group, cordoned } => {
                Ok((group::cordon::set(state, &group, cordoned)?, Answer::Group(group)))
            }
            Command::SetOfflineLimit(order) => {
                let answer = Answer::Group(order.group.clone());
                Ok((group::offline::set(state, order)?, answer))
            }
            Command::AdvanceReplication(order) => {
                group::replication::failover::advance(state, at, order).map(plain)
            }
            Command::ManageReplication(order) => {
                let answer = Answer::Group(order.group.clone());
                Ok((group::replication::failover::manage(state, at, actor, order)?, answer))
            }
            Command::Webhook(order) => order.apply(state, at, actor).map(plain),
            Command::Receiver(order) => order.apply(state, at, actor).map(plain),
            Command::Backup(command) => command.apply(state, at, actor),
            Command::Relocation(command) => command.apply(state, at, actor),
            Command::Migration(order) => migration::apply(state, at, actor, order),
            Command::Usage(order) => order.apply(state, at, actor),
            Command::ReportDamage(order) => crate::group::integrity::apply(state, at, order).map(plain),
            Command::AuditStore(order) => Ok(plain(order.apply(state, at))),
            Command::Keys(order) => order.apply(state, at).map(plain),
            Command::Login(order) => order.apply(state, at, actor),
            Command::Maintenance(order) => order.apply(state, at, actor),
            Command::Adoption(order) => order.apply(state, at, actor),
            Command::Reverted(order) => order.apply(state, at).map(plain),
            Command::Policy(order) => order.apply(state, at, actor).map(plain),
            Command::ReportStep(report) => operation::report(state, at, report).map(plain),
            Command::TimeoutStep(order) => operation::timeout(state, at, order).map(plain),
            Command::CancelOperation(order) => operation::cancel(state, at, order).map(plain),
            Command::BeginOperation(order) => operation::begin_one(state, at, &order).map(plain),
            Command::SetOperationLimits(order) => operation::set_limits(state, at, &order).map(plain),
            Command::AuditOnly(record) => Ok(record.apply(state)),
            Command::RaiseVersion(order) => version::raise(state, &order).map(plain),
            Command::RetryOperation(order) => operation::retry(state, at, order).map(plain),
            Command::ReportFindings(order) => isolation::report(state, at, order).map(plain),
            Command::ReportReadiness(order) => readiness::report(state, at, order).map(plain),
            Command::ReportAlerts(order) => alert::report(state, at, order).map(plain),
            Command::ReportSilence(order) => Ok(plain(group::silence::report(state, order))),
            Command::MarkDelivered(order) => alert::mark_delivered(state, order).map(plain),
            Command::AcknowledgeAlert(order) => {
                let answer = Answer::Alert(order.alert.clone());
                Ok((alert::acknowledge(state, at, actor, order)?, answer))
            }
            Command::Incident(order) => order.apply(state, at, actor),
            Command::TestAlert(order) => {
                let (change, id) = alert::test(state, at, order)?;
                Ok((change, Answer::Alert(id)))
            }
            Command::UploadSchemaChunks(order) => schema::upload(state, at, order).map(plain),
            Command::PushSchema(order) => {
                let (change, pushed) = schema::push(state, at, actor, &order)?;
                if change.happened {
                    crate::backup::mask::approved::note_push(state, at, &order.channel);
                }
                Ok((change, Answer::Schema(Box::new(pushed))))
            }
            Command::SetAllowlist(order) => {
                let answer =
                    Answer::Operation { operation: order.operation.clone(), tenant: order.tenant.clone() };
                Ok((allowlist::allow(state, at, actor, order)?, answer))
            }
            Command::RotateCredential(order) => {
                let tenant = order.tenant.clone();
                let opened = order.operation.clone();
                let change = credential::rotate(state, at, actor, order)?;
                // Return the new operation, or the operation that was already running.
                let operation = change.operation.clone().unwrap_or(opened);
                Ok((change, Answer::Operation { operation, tenant }))
            }
            Command::ReadCredential(order) => {
                let change = credential::read(state, at, actor, &order)?;
                Ok((change, Answer::Tenant(order.tenant)))
            }
            Command::AcknowledgeCredential(order) => {
                let change = credential::acknowledge(state, actor, &order)?;
                Ok((change, Answer::Tenant(order.tenant)))
            }
            Command::ScanTenant(order) => {
                let answer =
                    Answer::Operation { operation: order.operation.clone(), tenant: order.tenant.clone() };
                Ok((isolation::scan(state, at, actor, order)?, answer))
            }
            #[cfg(feature = "mutants")]
            Command::Rehearse(region) => {
                let name = region.name.clone();
                Ok((group::create_region(state, region)?, Answer::Region(name)))
            }
        }
    }

    /// The command's cluster version, audit name, permission and effect.
    #[rustfmt::skip]
    pub fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::*;
        match self {
            Command::Adoption(order) => order.describe(),
            Command::AuditStore(order) => order.describe(),
            Command::Backup(command) => command.describe(),
            Command::Ca(order) => order.describe(),
            Command::Cdc(order) => order.describe(),
            Command::Checkpoint(order) => order.describe(),
            Command::Encryption(order) => order.describe(),
            Command::Identity(command) => command.describe(),
            Command::Keys(order) => order.describe(),
            Command::Login(order) => order.describe(),
            Command::Incident(order) => order.describe(),
            Command::Maintenance(order) => order.describe(),
            Command::ManageReplication(order) => order.describe(),
            Command::Migration(order) => order.describe(),
            Command::Policy(order) => order.describe(),
            Command::Receiver(order) => order.describe(),
            Command::Relocation(command) => command.describe(),
            Command::Reverted(order) => order.describe(),
            Command::Usage(order) => order.describe(),
            Command::Webhook(order) => order.describe(),
            Command::AuditOnly(record) => record.describe(),

            Command::Bootstrap(order) =>
                Description::new(order.version, "cluster.found", Requirement::FirstNode, Effect::Plain),
            // Use `FIRST`, because every node must be able to read this command, regardless of the target version.
            Command::RaiseVersion(order) =>
                Description::new(FIRST, "cluster.raise_version", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("to {}", order.to)),
            Command::RemoveNode { node } =>
                Description::new(OLDEST, "node.remove", Requirement::ActionOrNode(ChangeCluster, *node), Effect::Plain),
            Command::MintToken(order) => {
                let requirement = match (order.role, order.former) {
                    (Role::Node, Some(former)) => Requirement::ActionOrNode(ChangeAccess, former),
                    (Role::Admin, _) => Requirement::RootKeyOr(Some(ChangeAccess)),
                    _ => on_fleet(ChangeAccess),
                };
                let effect = match order.role {
                    Role::Agent => Effect::AddsMember(order.group.as_ref().unwrap_or(&order.name)),
                    role => Effect::Credential(role, &order.tenants),
                };
                // A node of release 0.4 would enforce a person's limit only for some calls.
                Description::new(OLDEST, "token.mint", requirement, effect)
                    .since_if(RELEASE_0_5, order.role != Role::Service && !order.tenants.is_empty())
                    .since_if(RELEASE_0_5, order.role.is_narrow())
                    .since_if(RELEASE_0_5, order.take_over)
                    .detail(move || {
                        let kind = if order.external { "external " } else { "" };
                        let purpose = if order.take_over { ", to take over a server" } else { "" };
                        format!("{kind}{} {}{purpose}", order.role.as_str(), order.name)
                    })
            }
            Command::RedeemToken(order) =>
                Description::new(OLDEST, "token.redeem", Requirement::Token, Effect::Plain)
                    .since_if(RELEASE_0_5, order.take_over.is_some()),
            Command::RevokePrincipal { .. } =>
                Description::new(OLDEST, "principal.revoke", on_fleet(ChangeAccess), Effect::Plain),

            Command::CreateTenant(order) =>
                Description::new(OLDEST, "tenant.create", on_fleet(CreateTenant), Effect::Creates(order))
                    .detail(move || order.slug.to_string()),
            Command::UpdateTenant(order) =>
                Description::new(OLDEST, "tenant.update", on_tenant(ChangeTenant, &order.tenant), Effect::Updates(order))
                    .detail(move || order.summary()),
            Command::SuspendTenant { tenant, .. } =>
                Description::new(OLDEST, "tenant.suspend", on_tenant(ChangeTenant, tenant), Effect::Plain),
            Command::ResumeTenant { tenant, .. } =>
                Description::new(OLDEST, "tenant.resume", on_tenant(ChangeTenant, tenant), Effect::Plain),
            Command::DeleteTenant(order) =>
                Description::new(OLDEST, "tenant.delete", on_tenant(DeleteTenant, &order.tenant), Effect::Plain)
                    .since_if(RELEASE_0_5, order.drop_slots)
                    .detail(move || match (order.skip_backup, order.skip_drill) {
                        (true, _) => "no final backup".to_owned(),
                        (false, true) => "no drill".to_owned(),
                        (false, false) => String::new(),
                    }),
            Command::SetAllowlist(order) =>
                Description::new(OLDEST, "tenant.allow", on_tenant(ChangeTenant, &order.tenant), Effect::Plain)
                    .detail(move || {
                        let list: Vec<String> = order.allowlist.iter().map(ToString::to_string).collect();
                        let ends_all = if order.ends_all { ", ends all" } else { "" };
                        format!("{}{ends_all}", list.join(" "))
                    }),
            Command::ScanTenant(order) =>
                Description::new(OLDEST, "isolation.scan", on_tenant(ChangeTenant, &order.tenant), Effect::Plain),
            Command::RotateCredential(order) => {
                let requirement = Requirement::ControllerOr(ChangeTenant, Some(&order.tenant));
                Description::new(OLDEST, "credential.rotate", requirement, Effect::Plain).detail(move || {
                    let leaked = if order.leaked { ", leaked" } else { "" };
                    format!("to v{} slot {}{leaked}", order.next.version, order.next.slot.letter())
                })
            }
            Command::ReadCredential(order) =>
                Description::new(OLDEST, "credential.read", on_tenant(ReadCredential, &order.tenant), Effect::Plain)
                    .detail(move || {
                        let what = format!("v{} slot {}", order.version, order.slot.letter());
                        format!("{what} {}", order.instance).trim_end().to_owned()
                    }),
            Command::AcknowledgeCredential(order) =>
                Description::new(OLDEST, "credential.acknowledge", on_tenant(ReadCredential, &order.tenant), Effect::Plain)
                    .detail(move || format!("v{} {}", order.version, order.instance).trim_end().to_owned()),
            Command::UploadSchemaChunks(order) =>
                Description::new(RELEASE_0_1, "schema.upload", on_fleet(PushSchema), Effect::Plain)
                    .detail(move || order.summary()),
            Command::PushSchema(order) =>
                Description::new(RELEASE_0_1, "schema.push", on_fleet(PushSchema), Effect::Pushes(order))
                    .since_if(RELEASE_0_5, order.sets_new_tenants_at_once())
                    .detail(move || order.summary()),

            Command::CreateRegion(_) =>
                Description::new(OLDEST, "region.create", on_fleet(ChangeGroup), Effect::Plain),
            Command::FenceGroup { group } =>
                Description::new(OLDEST, "group.fence", on_fleet(ChangeGroup), Effect::Group(group)),
            Command::UnfenceGroup { group } =>
                Description::new(OLDEST, "group.unfence", on_fleet(ChangeGroup), Effect::Group(group)),
            Command::RestartGroup { group } =>
                Description::new(RELEASE_0_1, "group.restart", on_fleet(ChangeGroup), Effect::Group(group)),
            Command::CordonGroup { group, cordoned } => {
                let name = if *cordoned { "group.cordon" } else { "group.uncordon" };
                Description::new(RELEASE_0_2, name, on_fleet(ChangeGroup), Effect::Group(group))
            }
            Command::UpdateGroupConfig(order) =>
                Description::new(RELEASE_0_1, "group.configure", on_fleet(ChangeGroup), Effect::Group(&order.group))
                    .detail(move || order.summary()),
            Command::SetGroupPolicy(order) =>
                Description::new(RELEASE_0_2, "group.set_policy", on_fleet(ChangeGroup), Effect::Group(&order.group))
                    .detail(move || order.summary()),
            Command::SetOfflineLimit(order) =>
                Description::new(RELEASE_0_2, "group.offline", on_fleet(ChangeCluster), Effect::Group(&order.group))
                    .detail(move || order.summary()),
            Command::ConfirmAdmission(order) =>
                Description::new(RELEASE_0_2, "group.confirm_admission", Requirement::Controller, Effect::Plain)
                    .since_if(RELEASE_0_5, !order.not_blocked.is_empty())
                    .detail(move || order.agent.to_string()),
            Command::AdvanceReplication(order) => {
                let (name, detail) = order.summary();
                Description::new(RELEASE_0_1, name, Requirement::Controller, Effect::Plain)
                    .since_if(RELEASE_0_5, matches!(order.transition, Transition::Rebuild(_) | Transition::Trust(_)))
                    .since_if(RELEASE_0_5, order.unlogged_loss.is_some())
                    .detail(move || detail)
            }

            Command::ReportMember(order) => {
                let facts = &order.facts;
                Description::new(OLDEST, "member.report", Requirement::Agent(&order.agent), Effect::Plain)
                    .since_if(RELEASE_0_5, facts.external.iter().any(|server| !server.settings.is_empty()))
                    .detail(move || if facts.postgres_up { "up" } else { "down" }.to_owned())
            }
            Command::ReportFindings(order) =>
                Description::new(OLDEST, "isolation.report", Requirement::Agent(&order.agent), Effect::Plain)
                    .detail(move || order.summary()),
            Command::ReportReadiness(order) =>
                Description::new(OLDEST, "tenant.readiness", Requirement::Agent(&order.agent), Effect::Plain)
                    .detail(move || order.summary()),
            Command::ReportDamage(order) =>
                Description::new(RELEASE_0_3, "member.damage", Requirement::Controller, Effect::Plain)
                    .detail(move || order.summary()),
            Command::ReportSilence(order) =>
                Description::new(RELEASE_0_3, "member.silence", Requirement::Controller, Effect::Plain)
                    .detail(move || order.summary()),

            Command::ReportStep(report) =>
                Description::new(OLDEST, "step.report", Requirement::Agent(&report.agent), Effect::Plain)
                    .since_if(RELEASE_0_5, matches!(&report.result, Some(StepResult::DatabaseLoaded(loaded)) if loaded.connections.is_some()))
                    .since_if(RELEASE_0_5, matches!(report.result, Some(StepResult::SequencesRead(_) | StepResult::BranchApplied(_))))
                    .since_if(RELEASE_0_5, matches!(&report.result, Some(StepResult::DatabaseLoaded(loaded)) if !loaded.settings.is_empty()))
                    .detail(move || {
                        format!("{} step {} attempt {} {:?}", report.operation, report.step, report.attempt, report.outcome)
                    }),
            Command::TimeoutStep(order) =>
                Description::new(OLDEST, "step.timeout", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{} step {}", order.operation, order.step)),
            Command::BeginOperation(order) =>
                Description::new(OLDEST, "operation.begin", Requirement::Controller, Effect::Plain)
                    .detail(move || order.operation.to_string()),
            Command::CancelOperation(order) =>
                Description::new(OLDEST, "operation.cancel", on_fleet(CancelOperation), Effect::Operation(&order.operation))
                    .detail(move || order.reason.clone()),
            Command::RetryOperation(order) =>
                Description::new(OLDEST, "operation.retry", on_fleet(CancelOperation), Effect::Operation(&order.operation))
                    .detail(move || order.reason.clone()),
            Command::SetOperationLimits(order) =>
                Description::new(OLDEST, "operation.limit", on_fleet(ChangeCluster), Effect::Plain).detail(move || {
                    let Limits { per_server, per_region } = order.limits;
                    format!("{per_server} per server, {per_region} per region")
                }),

            Command::ReportAlerts(order) => {
                let since = order.raised.iter().map(|alert| alert.kind.since()).max().unwrap_or(OLDEST);
                Description::new(since, "alert.report", Requirement::Controller, Effect::Plain)
                    .detail(move || order.summary())
            }
            Command::MarkDelivered(order) =>
                Description::new(OLDEST, "alert.tell", Requirement::Controller, Effect::Plain)
                    .since_if(RELEASE_0_5, order.needs_release_0_5())
                    .detail(move || order.summary()),
            Command::AcknowledgeAlert(order) => {
                let name = if order.undo { "alert.disown" } else { "alert.acknowledge" };
                Description::new(OLDEST, name, on_fleet(ChangeAlert), Effect::Plain).detail(move || order.note.clone())
            }
            Command::TestAlert(order) =>
                Description::new(OLDEST, "alert.test", on_fleet(ChangeAlert), Effect::Plain)
                    .detail(move || order.note.clone()),

            #[cfg(feature = "mutants")]
            Command::Rehearse(_) =>
                Description::new(version::Versions::KNOWN.max + 1, "rehearse", on_fleet(ChangeGroup), Effect::Plain),
        }
    }
}

/// A command's result. It holds only ids; callers read the objects from State at the answer's revision or later.
/// Results are kept in memory for a day, so the rare large variants are boxed to keep the enum small.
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
    #[serde(rename = "Witnessed")]
    Audited {
        shard: String,
        sequence: u64,
    },
    Alert(AlertId),
    Schema(Box<Pushed>),
    Rollout(RolloutId),
    Maintenance(crate::ids::MaintenanceId),
}

impl Answer {
    /// Names the change's operation, if it has one.
    pub(crate) fn of_change(change: &Change) -> Answer {
        match (change.operation.clone(), change.tenant.clone()) {
            (Some(operation), Some(tenant)) => Answer::Operation { operation, tenant },
            _ => Answer::Done,
        }
    }
}
