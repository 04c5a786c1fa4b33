//! The description of a command: its cluster version, audit name, permission and effect.

use std::collections::BTreeSet;

use crate::access::role::{Action, Role};
use crate::backup::restore::differences::Accept;
use crate::backup::store;
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{ApprovalId, MaintenanceId, NodeId, OperationId, StreamId, TenantId};
use crate::relocation::evacuation;
use crate::schema::Push;
use crate::schema::migration::{migrate, rollout};
use crate::stream::cdc::Spec;
use crate::tenant;
use crate::values::Name;

/// The facts about one command that are needed to check its version, authorize it and write its audit record.
pub struct Description<'a> {
    /// The lowest cluster version at which the command may be proposed.
    pub since: u32,
    /// The action in the command's audit record.
    pub audit_name: &'a str,
    pub requirement: Requirement<'a>,
    pub effect: Effect<'a>,
    /// The action that policies check for this command, if it differs from the action of the API call.
    pub policy_action: Option<&'static str>,
    /// Other policy actions that the command implies, on the same tenants.
    pub implied: &'static [&'static str],
    /// The audit record's detail. It is computed lazily, because a command is described several times but recorded at
    /// most once.
    detail: Option<Box<dyn FnOnce() -> String + 'a>>,
}

impl<'a> Description<'a> {
    pub(crate) fn new(
        since: u32,
        audit_name: &'a str,
        requirement: Requirement<'a>,
        effect: Effect<'a>,
    ) -> Self {
        Description {
            since,
            audit_name,
            requirement,
            effect,
            policy_action: None,
            implied: &[],
            detail: None,
        }
    }

    /// Raises the field `since` to `version` if `is_used` is true. Call this for a field or a variant that the
    /// last release lacks.
    pub(crate) fn since_if(mut self, version: u32, is_used: bool) -> Self {
        if is_used {
            self.since = self.since.max(version);
        }
        self
    }

    /// Raises `since` to the first cluster version that supports this value of `accept`.
    pub(crate) fn accepting(self, accept: Accept) -> Self {
        self.since_if(RELEASE_0_5, accept.allows_other_settings())
    }

    /// Sets the text that precedes the caller's reason in the audit record.
    pub(crate) fn detail(mut self, detail: impl FnOnce() -> String + 'a) -> Self {
        self.detail = Some(Box::new(detail));
        self
    }

    pub(crate) fn checked_as(mut self, policy_action: &'static str) -> Self {
        self.policy_action = Some(policy_action);
        self
    }

    pub(crate) fn implies(self, actions: &'static [&'static str]) -> Self {
        self.implies_if(actions, true)
    }

    pub(crate) fn implies_if(mut self, actions: &'static [&'static str], applies: bool) -> Self {
        if applies {
            self.implied = actions;
        }
        self
    }

    /// The detail for the command's audit record. The detail may be empty.
    pub(crate) fn into_detail(self) -> String {
        self.detail.map(|detail| detail()).unwrap_or_default()
    }
}

/// The authorization that is required to propose a command.
#[derive(Clone, Copy, Debug)]
pub enum Requirement<'a> {
    /// The first node, while it bootstraps the cluster.
    FirstNode,
    /// The leader's controllers.
    Controller,
    /// A join token, which the state machine verifies itself.
    Token,
    /// A response from the identity provider. A sign-in call or a controller has already verified the response.
    Provider,
    /// A caller who may do this action on the given tenant, or on the fleet if no tenant is given.
    Action(Action, Option<&'a TenantId>),
    /// The leader's controllers, or a caller who may do this action.
    ControllerOr(Action, Option<&'a TenantId>),
    /// A caller who may do this action, or the given node itself, for example when it rejoins under a new id.
    ActionOrNode(Action, NodeId),
    /// A node to which someone has presented the root key, or a caller who may do this action.
    RootKeyOr(Option<Action>),
    /// Any node, reporting the calls that it refused.
    AnyNode,
    /// An agent that reports about itself.
    Agent(&'a Name),
    /// No further authorization. The command records a certificate that is issued to the caller, and the certificate's
    /// subject was already authorized before signing.
    Certificate,
    /// No caller may propose the command.
    Never,
}

pub(crate) fn on_fleet(action: Action) -> Requirement<'static> {
    Requirement::Action(action, None)
}

pub(crate) fn on_tenant(action: Action, tenant: &TenantId) -> Requirement<'_> {
    Requirement::Action(action, Some(tenant))
}

/// The resources that a command affects. The registry looks up the affected tenants, and evaluates the policies for
/// each tenant.
#[derive(Clone, Copy, Debug)]
pub enum Effect<'a> {
    /// The tenant in the command's requirement, or the fleet if the requirement names no tenant.
    Plain,
    /// The fleet. Policies also check the command as this additional action.
    FleetAndAction(&'static str),
    /// The fleet, and every tenant.
    AllTenants,
    Tenant(&'a TenantId),
    /// These tenants. The response names them, so the caller must also be allowed to see them.
    Tenants(&'a [TenantId]),
    /// The tenants of this maintenance run.
    Maintenance(&'a MaintenanceId),
    /// The tenant of this operation.
    Operation(&'a OperationId),
    /// The tenants in this region.
    Region(&'a Name),
    /// The tenants of this group.
    Group(&'a Name),
    /// The tenants of this member's group.
    GroupOf(&'a Name),
    /// The tenants on this schema channel.
    Channel(&'a Name),
    /// The tenants of this change stream.
    Stream(&'a StreamId),
    /// The tenants whose backups this store may hold.
    Store(&'a Name),
    /// The tenants in this group's evacuation.
    Evacuation(&'a Name),
    /// The resources that this approval request refers to.
    Approval(&'a ApprovalId),

    /// Creates a tenant, in any of its regions.
    Creates(&'a tenant::Create),
    /// Like `Creates`, but policies do not check the command as `tenant.create`.
    TriesImport(&'a tenant::Create),
    /// May change the tenant's labels.
    Updates(&'a tenant::Update),
    /// Copies this tenant's data and labels to a new tenant. The new tenant's slug defaults to the original slug.
    Copies(&'a TenantId, Option<&'a str>),
    /// Moves the tenant to a group or a region. The string is a policy action. If the region changes, the caller must
    /// also be allowed that action in the new region.
    Relocates(&'static str, Option<&'a Name>),
    /// Moves this tenant back to a group that kept a copy of its database.
    MovesBack(&'a TenantId),
    Evacuates(&'a evacuation::Start),
    /// Adds a backup store, which may shorten the window for point-in-time recovery.
    AddsStore(&'a store::Add),

    /// Lets an agent join this group. This affects all of the group's tenants, because a standby receives every
    /// database.
    AddsMember(&'a Name),
    /// Creates a credential for a role. If the set of tenants is not empty, the credential is limited to those tenants.
    Credential(Role, &'a BTreeSet<TenantId>),
    /// Sends the rows of the source's tenants to a sink.
    CreatesStream(&'a Spec),
    /// Sends the rows of the stream's tenants to a sink.
    EditsStream(&'a Spec),

    // The following commands run migration files, which may drop data.
    Pushes(&'a Push),
    Migrates(&'a migrate::Request),
    JoinsChannel(&'a Name),
    StartsRollout(&'a rollout::Start),
    ManagesRollout(&'a rollout::Manage),
    /// Runs the caller's command in the selected tenants.
    ExecsRollout(&'a rollout::Start),
}
