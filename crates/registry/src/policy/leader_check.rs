//! Authorizes every proposal again on the leader, with the same policy and the leader's own State.
//!
//! The leader trusts the other node for the caller's identity, since that node verified the certificate. It derives the
//! action from the command itself, so that no proposal can be labelled as a harmless one.

use std::net::SocketAddr;

use reeve_domain::access::MintToken;
use reeve_domain::access_policy;
use reeve_domain::backup;
use reeve_domain::cdc;
use reeve_domain::command::AuditOnly;
use reeve_domain::login;
use reeve_domain::migration::{self, drift};
use reeve_domain::policy::{Action, Role};
use reeve_domain::relocation;
use reeve_domain::usage;
use reeve_domain::values::Name;
use reeve_domain::webhook;
use reeve_domain::{Actor, Command, NodeId, Refusal, State, TenantId};
use reeve_pki::SpiffeId;
use serde::{Deserialize, Serialize};

use super::enforce::{self, CheckedCall};
use crate::policy::{Caller, Denied, Permit, decide};
use reeve_consensus::{ForwardedProposal, Unavailable};

/// Authorizes proposals again on the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderCheck;

/// The verified caller, on its way to the leader.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ForwardedCaller {
    spiffe: Option<String>,
    certificate: Option<[u8; 32]>,
    source: SocketAddr,
    /// See `for_root_key`. Left out otherwise, because older nodes reject unknown fields.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_root_key: bool,
    /// Left out for a caller with an enrolled certificate, for the same reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sign_in: Option<std::sync::Arc<super::SignIn>>,
    /// Left out unless policies apply, which needs nodes that know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    call: Option<CheckedCall>,
}

/// Encodes the caller that this node authenticated. Empty for a proposal without a caller.
pub(super) fn pack(permit: &Permit) -> Result<Vec<u8>, Unavailable> {
    match &permit.caller {
        Some(caller) => write(caller, permit.has_root_key, permit.call.clone()),
        None => Ok(Vec::new()),
    }
}

/// Encodes the caller that this node authenticated.
pub fn write_caller(caller: &Caller) -> Result<Vec<u8>, Unavailable> {
    write(caller, false, None)
}

fn write(caller: &Caller, has_root_key: bool, call: Option<CheckedCall>) -> Result<Vec<u8>, Unavailable> {
    let seen = ForwardedCaller {
        spiffe: caller.spiffe().map(ToString::to_string),
        certificate: caller.certificate,
        source: caller.address,
        sign_in: caller.sign_in.clone(),
        call,
        has_root_key,
    };
    rmp_serde::to_vec_named(&seen).map_err(|error| Unavailable::Broken(error.to_string()))
}

/// Decodes the caller that another node authenticated.
pub fn read_caller(bytes: &[u8]) -> Result<Caller, Refusal> {
    let seen: ForwardedCaller = rmp_serde::from_slice(bytes)
        .map_err(|_| Refusal::Unauthenticated("the forwarded caller".to_owned()))?;
    seen.caller()
}

/// Whether a permit matches this command's action and tenant.
pub(super) fn covers(permit: &Permit, command: &Command) -> bool {
    match needs(command) {
        Requirement::Founding | Requirement::Nobody => false,
        Requirement::Pilot => permit.actor == Actor::Pilot,
        Requirement::Token => permit.action == Action::Join,
        Requirement::Provider => permit.action == Action::Join || permit.actor == Actor::Pilot,
        Requirement::Action(action, tenant) => permit.action == action && permit.tenant.as_ref() == tenant,
        Requirement::PilotOr(action, tenant) => {
            permit.actor == Actor::Pilot || (permit.action == action && permit.tenant.as_ref() == tenant)
        }
        Requirement::ActionOrNode(action, node) => {
            let is_own = permit.caller.as_ref().is_some_and(|caller| is_node(caller, node));
            permit.tenant.is_none()
                && (permit.action == action || (permit.action == Action::KnowSelf && is_own))
        }
        Requirement::RootKeyOr(action) => {
            permit.has_root_key || (Some(permit.action) == action && permit.tenant.is_none())
        }
        Requirement::AnyNode => permit
            .caller
            .as_ref()
            .is_some_and(|caller| caller.node().is_some()),
        Requirement::Agent(_) => permit.action == Action::ServeAsAgent,
        Requirement::Certificate => {
            matches!(
                permit.action,
                Action::Join | Action::KnowSelf | Action::ServeAsAgent
            )
        }
    }
}

/// The authorization that a command requires.
enum Requirement<'a> {
    /// Bootstrapping the cluster.
    Founding,
    /// The leader's controllers.
    Pilot,
    /// A join token, which the state machine verifies itself.
    Token,
    /// An answer of the identity provider, which a sign-in call or a controller has verified.
    Provider,
    Action(Action, Option<&'a TenantId>),
    /// The leader's controllers, or a caller who may do this action.
    PilotOr(Action, Option<&'a TenantId>),
    /// A caller who may do this action, or this node when it rejoins under a new id.
    ActionOrNode(Action, NodeId),
    /// A node that was given the root key, or a caller who may do this action.
    RootKeyOr(Option<Action>),
    /// A node that reports what it refused.
    AnyNode,
    /// An agent that reports about itself.
    Agent(&'a Name),
    /// The caller's own certificate. Its subject was authorized when it was signed.
    Certificate,
    /// No caller may propose it.
    Nobody,
}

impl LeaderCheck {
    /// Accepts a proposal, or returns the refusal that the state machine would.
    pub fn admit(&self, state: &State, proposal: &ForwardedProposal) -> Result<(), Refusal> {
        self.check_role(state, proposal)?;
        match &proposal.entry.actor {
            Actor::Principal(id)
                if state.policies.are_in_force()
                    || access_policy::approval::is_access_request(state, id, &proposal.entry.command) =>
            {
                check_policies(state, id, proposal)
            }
            _ => Ok(()),
        }
    }

    fn check_role(&self, state: &State, proposal: &ForwardedProposal) -> Result<(), Refusal> {
        let entry = &proposal.entry;
        let needs = needs(&entry.command);
        if let (Actor::Principal(id), Command::MintToken(_) | Command::Identity(_)) =
            (&entry.actor, &entry.command)
        {
            let checked = super::check_escalation(&unpack(id, proposal)?.caller()?, &entry.command);
            checked.map_err(|_| Refusal::PrincipalRevoked(id.clone()))?;
        }
        match (&entry.actor, needs) {
            // The state machine accepts the bootstrap actor only before any principal exists.
            (Actor::Founder, Requirement::Founding)
            | (Actor::Pilot, Requirement::Pilot | Requirement::PilotOr(..)) => Ok(()),
            (Actor::Joiner, Requirement::Token | Requirement::Certificate) => Ok(()),
            (Actor::Joiner | Actor::Pilot, Requirement::Provider) => Ok(()),
            (
                Actor::Principal(id),
                Requirement::Action(action, tenant) | Requirement::PilotOr(action, tenant),
            ) => {
                let caller = unpack(id, proposal)?.caller()?;
                decided(id, decide(state, &caller, action, tenant))
            }
            (Actor::Principal(id), Requirement::ActionOrNode(action, node)) => {
                let caller = unpack(id, proposal)?.caller()?;
                let action = match is_node(&caller, node) {
                    true => Action::KnowSelf,
                    false => action,
                };
                decided(id, decide(state, &caller, action, None))
            }
            (Actor::Principal(id), Requirement::RootKeyOr(action)) => {
                let seen = unpack(id, proposal)?;
                let caller = seen.caller()?;
                let action = match seen.has_root_key && caller.node().is_some() {
                    true => Action::KnowSelf,
                    false => action.ok_or_else(|| Refusal::PrincipalRevoked(id.clone()))?,
                };
                decided(id, decide(state, &caller, action, None))
            }
            (Actor::Principal(id), Requirement::Certificate) => {
                let caller = unpack(id, proposal)?.caller()?;
                decided(id, decide(state, &caller, Action::KnowSelf, None))
            }
            (Actor::Principal(id), Requirement::AnyNode) => {
                let caller = unpack(id, proposal)?.caller()?;
                caller
                    .node()
                    .ok_or_else(|| Refusal::PrincipalRevoked(id.clone()))?;
                decided(id, decide(state, &caller, Action::KnowSelf, None))
            }
            (Actor::Principal(id), Requirement::Agent(name)) => {
                let caller = unpack(id, proposal)?.caller()?;
                if caller.agent().as_ref() != Some(name) {
                    return Err(Refusal::Fenced(format!("{id} may not act for agent {name}")));
                }
                decided(id, decide(state, &caller, Action::ServeAsAgent, None))
            }
            (actor, _) => Err(Refusal::PrincipalRevoked(actor.name().to_owned())),
        }
    }
}

fn check_policies(state: &State, id: &str, proposal: &ForwardedProposal) -> Result<(), Refusal> {
    let tenant = match needs(&proposal.entry.command) {
        Requirement::Action(Action::KnowSelf, _) | Requirement::Certificate => return Ok(()),
        Requirement::Action(_, tenant) | Requirement::PilotOr(_, tenant) => tenant,
        _ => None,
    };
    let seen = unpack(id, proposal)?;
    enforce::check_again(
        state,
        &proposal.entry,
        &seen.caller()?,
        seen.call.as_ref(),
        tenant,
    )
}

fn is_node(caller: &Caller, node: NodeId) -> bool {
    caller.node() == Some(node.0)
}

fn needs(command: &Command) -> Requirement<'_> {
    match command {
        Command::Found(_) => Requirement::Founding,
        Command::TimeoutStep(_)
        | Command::RaiseVersion(_)
        | Command::BeginOperation(_)
        | Command::AdvanceReplication(_)
        | Command::ConfirmAdmission(_)
        | Command::AuditStore(_)
        | Command::ReportAlerts(_)
        | Command::ReportDamage(_)
        | Command::ReportSilence(_)
        | Command::NoteTold(_) => Requirement::Pilot,
        Command::Ca(reeve_domain::ca::Order::Confirm(_)) => Requirement::Action(Action::KnowSelf, None),
        Command::Ca(reeve_domain::ca::Order::Renew(_)) => Requirement::PilotOr(Action::ChangeCluster, None),
        Command::Encryption(reeve_domain::encryption::Order::Attest { .. }) => {
            Requirement::Action(Action::ChangeGroup, None)
        }
        Command::Ca(_) | Command::Encryption(_) => Requirement::Action(Action::ChangeCluster, None),
        Command::Checkpoint(
            reeve_domain::checkpoint::Order::Configure { .. } | reeve_domain::checkpoint::Order::Request,
        ) => Requirement::Action(Action::ChangeCluster, None),
        Command::Checkpoint(_) => Requirement::Pilot,
        Command::Cdc(cdc::Order::Create(spec)) => {
            Requirement::Action(Action::ExportTenant, spec.source.tenant())
        }
        Command::Cdc(cdc::Order::Edit(order)) => {
            Requirement::Action(Action::ExportTenant, order.spec.source.tenant())
        }
        Command::Cdc(cdc::Order::Expire) => Requirement::Pilot,
        Command::Cdc(cdc::Order::Manage(order)) => {
            Requirement::Action(Action::ChangeTenant, order.tenant.as_ref())
        }
        Command::Cdc(cdc::Order::Report(report)) => Requirement::Agent(&report.agent),
        Command::CordonGroup { .. } => Requirement::Action(Action::ChangeGroup, None),
        Command::SetOfflineLimit(_) => Requirement::Action(Action::ChangeCluster, None),
        Command::RedeemToken(_) => Requirement::Token,
        Command::Identity(command) => for_identity(command),
        Command::CreateRegion(_) | Command::FenceGroup { .. } | Command::UnfenceGroup { .. } => {
            Requirement::Action(Action::ChangeGroup, None)
        }
        Command::MintToken(MintToken {
            role: Role::Node,
            former: Some(former),
            ..
        }) => Requirement::ActionOrNode(Action::ChangeAccess, *former),
        Command::MintToken(MintToken {
            role: Role::Admin, ..
        }) => Requirement::RootKeyOr(Some(Action::ChangeAccess)),
        Command::MintToken(_) | Command::RevokePrincipal { .. } => {
            Requirement::Action(Action::ChangeAccess, None)
        }
        Command::RemoveNode { node } => Requirement::ActionOrNode(Action::ChangeCluster, *node),
        Command::SetOperationLimits(_) => Requirement::Action(Action::ChangeCluster, None),
        Command::CreateTenant(_) => Requirement::Action(Action::CreateTenant, None),
        Command::UpdateTenant(order) => Requirement::Action(Action::ChangeTenant, Some(&order.tenant)),
        Command::SuspendTenant { tenant, .. } | Command::ResumeTenant { tenant, .. } => {
            Requirement::Action(Action::ChangeTenant, Some(tenant))
        }
        Command::DeleteTenant(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Command::CancelOperation(_) | Command::RetryOperation(_) => {
            Requirement::Action(Action::CancelOperation, None)
        }
        Command::AcknowledgeAlert(_) | Command::TestAlert(_) => {
            Requirement::Action(Action::ChangeAlert, None)
        }
        Command::UploadSchemaChunks(_) | Command::PushSchema(_) => {
            Requirement::Action(Action::PushSchema, None)
        }
        Command::UpdateGroupConfig(_)
        | Command::SetGroupPolicy(_)
        | Command::RestartGroup { .. }
        | Command::ManageReplication(_) => Requirement::Action(Action::ChangeGroup, None),
        Command::ReportMember(order) => Requirement::Agent(&order.agent),
        Command::ReportStep(report) => Requirement::Agent(&report.agent),
        Command::ReportFindings(order) => Requirement::Agent(&order.agent),
        Command::ReportReadiness(order) => Requirement::Agent(&order.agent),
        Command::SetAllowlist(order) => Requirement::Action(Action::ChangeTenant, Some(&order.tenant)),
        Command::RotateCredential(order) => Requirement::PilotOr(Action::ChangeTenant, Some(&order.tenant)),
        Command::ReadCredential(order) => Requirement::Action(Action::ReadCredential, Some(&order.tenant)),
        Command::AcknowledgeCredential(order) => {
            Requirement::Action(Action::ReadCredential, Some(&order.tenant))
        }
        Command::ScanTenant(order) => Requirement::Action(Action::ChangeTenant, Some(&order.tenant)),
        Command::Policy(order) => match order {
            access_policy::Order::Apply { .. } | access_policy::Order::Remove { .. } => {
                Requirement::Action(Action::ChangeAccess, None)
            }
            access_policy::Order::RequestApproval(_) => Requirement::Action(Action::KnowSelf, None),
            access_policy::Order::Decide(_) => Requirement::Action(Action::CancelOperation, None),
            access_policy::Order::RecordRefusal(_) => Requirement::AnyNode,
        },
        Command::Webhook(webhook::Order::Report(_)) => Requirement::Pilot,
        Command::Webhook(webhook::Order::ChangeAllowedHosts { .. }) => {
            Requirement::Action(Action::ChangeCluster, None)
        }
        Command::Webhook(_) => Requirement::Action(Action::ChangeAlert, None),
        Command::Backup(command) => for_backup(command),
        Command::Migration(order) => for_migration(order),
        Command::Login(order) => for_login(order),
        Command::Usage(usage::Order::SetLimits(order)) => {
            Requirement::Action(Action::ChangeTenant, Some(&order.update.tenant))
        }
        Command::Usage(usage::Order::ReportShortage(_)) => Requirement::Pilot,
        Command::Keys(order) => for_keys(order),
        Command::Witness(witness) => witnessed(witness),
        #[cfg(feature = "mutants")]
        Command::Rehearse(_) => Requirement::Action(Action::ChangeGroup, None),
    }
}

fn for_identity(command: &reeve_domain::identity::Command) -> Requirement<'_> {
    use reeve_domain::identity::Command::*;
    match command {
        CreateToken(_)
        | EndSession(_)
        | Reinstate(_)
        | UpdateProfile(_)
        | CreateEnrollmentToken(_)
        | RevokeEnrollmentToken(_) => Requirement::Action(Action::ChangeAccess, None),
        CreateLink(_) | Touch(_) | SignOut(_) => Requirement::Action(Action::KnowSelf, None),
        // The state machine verifies a link, and the proposing node has verified an ID token.
        RedeemLink(_) | SignIn(_) | Enroll(_) => Requirement::Token,
        Withdraw(_) => Requirement::Provider,
        Refresh(_) => Requirement::Pilot,
    }
}

/// What can destroy a tenant's data, now or by expiry, needs the right to delete it.
fn for_backup(command: &backup::Command) -> Requirement<'_> {
    use backup::Command::*;
    match command {
        AddStore(_) | RemoveStore(_) | CheckStore(_) => Requirement::Action(Action::ChangeCluster, None),
        ReportStoreCheck(report) => Requirement::Agent(&report.agent),
        ReportStoreCopy(report) => Requirement::Agent(&report.agent),
        SetHold(order) => Requirement::Action(Action::ChangeTenant, Some(&order.tenant)),
        Create(order) => Requirement::PilotOr(Action::ChangeTenant, Some(&order.tenant)),
        Verify(order) => Requirement::PilotOr(Action::ChangeTenant, Some(&order.tenant)),
        Expire(_) => Requirement::Pilot,
        UpdatePolicy(order) => Requirement::Action(Action::DeleteTenant, order.tenant.as_ref()),
        Discard(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Remove(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Erase(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Restore(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        UndoRestore(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Recover(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        GiveUp(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        Evacuate(order) => match order.plan {
            relocation::evacuation::Plan::Drain { .. } | relocation::evacuation::Plan::Upgrade(_) => {
                Requirement::Action(Action::ChangeTenant, None)
            }
            relocation::evacuation::Plan::Recover(_) => Requirement::Action(Action::DeleteTenant, None),
        },
        CancelEvacuation(_) => Requirement::Action(Action::ChangeTenant, None),
        AdvanceEvacuation(_) => Requirement::Pilot,
        ExportMasked(order) => Requirement::Action(Action::ExportTenant, Some(&order.start.tenant)),
        DraftMaskRules(order) => Requirement::Action(Action::ChangeTenant, Some(&order.start.tenant)),
        SetCopyExpiry(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        ExpireCopy(_) => Requirement::Pilot,
        Clone(_) | MakeCopy(_) | Undelete(_) | Import(_) => Requirement::Action(Action::CreateTenant, None),
        Export(order) => Requirement::Action(Action::ExportTenant, Some(&order.tenant)),
        Move(order) => Requirement::Action(Action::ChangeTenant, Some(&order.tenant)),
        MoveBack(order) => Requirement::Action(Action::DeleteTenant, Some(&order.tenant)),
        ReportWalArchive(report) => Requirement::Agent(&report.agent),
    }
}

fn for_login(order: &login::Order) -> Requirement<'_> {
    match order {
        login::Order::Create(order) => match order.access {
            login::Access::ReadOnly => Requirement::Action(Action::CreateReadOnlyLogin, Some(&order.tenant)),
            login::Access::ReadWrite => {
                Requirement::Action(Action::CreateReadWriteLogin, Some(&order.tenant))
            }
        },
        // The state machine checks that the login is the actor's.
        login::Order::Release { .. } => Requirement::Action(Action::KnowSelf, None),
        login::Order::Revoke { tenant, .. } => Requirement::Action(Action::ChangeTenant, Some(tenant)),
        login::Order::Report { agent, .. } => Requirement::Agent(agent),
    }
}

fn for_keys(order: &reeve_domain::keys::Order) -> Requirement<'_> {
    use reeve_domain::keys::Order::*;
    match order {
        Stage { .. } => Requirement::PilotOr(Action::ChangeCluster, None),
        Cancel | SetSchedule { .. } => Requirement::Action(Action::ChangeCluster, None),
        Activate { .. } | Rewrap(_) => Requirement::Pilot,
        ReportNode { node, .. } | ReportProvider { node, .. } => {
            Requirement::ActionOrNode(Action::ChangeCluster, *node)
        }
        ReportStore { agent, .. } => Requirement::Agent(agent),
    }
}

fn for_migration(order: &migration::Order) -> Requirement<'_> {
    use migration::Order::*;
    let tenant = match order {
        Migrate(order) => Some(&order.tenant),
        Pin(order) => Some(&order.tenant),
        ChangeChannel(order) => Some(&order.tenant),
        TryPush(_) | DeleteChannel(_) => return Requirement::Action(Action::PushSchema, None),
        TryImport(_) => return Requirement::Action(Action::CreateTenant, None),
        BuildTemplate(_) | ExecRollout(_) => return Requirement::Action(Action::ExportTenant, None),
        RequestDriftChecks(drift::Request::Tenant(tenant)) => Some(tenant),
        RequestDriftChecks(drift::Request::Channel(_)) | StartRollout(_) | ManageRollout(_) => None,
        RequestDriftChecks(drift::Request::Scheduled(_)) | StartDriftCheck(_) | AdvanceRollout(_) => {
            return Requirement::Pilot;
        }
    };
    Requirement::Action(Action::ChangeTenant, tenant)
}

/// Only known actions may be written as audit-only records.
fn witnessed(witness: &AuditOnly) -> Requirement<'_> {
    match (witness.action.as_str(), &witness.tenant) {
        (super::CREDENTIAL_READ, Some(tenant)) => Requirement::Action(Action::ReadCredential, Some(tenant)),
        (super::SESSION_CANCEL, Some(tenant)) => Requirement::Action(Action::ChangeTenant, Some(tenant)),
        (access_policy::approval::READ_ERRORS, Some(tenant)) => {
            Requirement::Action(Action::CreateReadOnlyLogin, Some(tenant))
        }
        (super::INTEGRITY_CHECK, tenant) => Requirement::Action(Action::ChangeTenant, tenant.as_ref()),
        (super::CERTIFICATE_ISSUE, None) => Requirement::Certificate,
        (super::LEADER_TRANSFER | super::SNAPSHOT_SAVE, None) => {
            Requirement::Action(Action::ChangeCluster, None)
        }
        (super::ADMIN_RECOVER, None) => Requirement::RootKeyOr(None),
        (super::SNAPSHOT_KEEP, None) => Requirement::Pilot,
        _ => Requirement::Nobody,
    }
}

fn decided(id: &str, decision: Result<Permit, Denied>) -> Result<(), Refusal> {
    decision.map(drop).map_err(|denied| match denied {
        Denied::NoIdentity | Denied::Unknown(_) => Refusal::Unauthenticated(id.to_owned()),
        Denied::SignInRequired => Refusal::PrincipalRevoked(id.to_owned()),
        // The receiving node authorized it a moment ago, so the rights have changed since.
        Denied::Revoked(_) | Denied::WrongRole { .. } => Refusal::PrincipalRevoked(id.to_owned()),
        Denied::OutOfScope => Refusal::TenantNotFound("of this id".to_owned()),
        Denied::Policy { message, .. } => Refusal::Forbidden(message),
    })
}

fn unpack(id: &str, proposal: &ForwardedProposal) -> Result<ForwardedCaller, Refusal> {
    let seen: Option<ForwardedCaller> = rmp_serde::from_slice(&proposal.caller).ok();
    // The recorded actor must be the one whose certificate was verified.
    let own = seen.filter(|seen| {
        seen.spiffe.as_deref() == Some(id) && seen.certificate == proposal.entry.seed.certificate
    });
    own.ok_or_else(|| Refusal::Unauthenticated(id.to_owned()))
}

impl ForwardedCaller {
    fn caller(&self) -> Result<Caller, Refusal> {
        let text = self.spiffe.clone().unwrap_or_default();
        let spiffe = SpiffeId::parse(&text).map_err(|_| Refusal::Unauthenticated(text))?;
        let mut caller = Caller::new(Some(spiffe), self.certificate, self.source);
        caller.sign_in = self.sign_in.clone();
        Ok(caller)
    }
}
