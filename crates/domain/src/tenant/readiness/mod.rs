//! Tenant readiness: whether the agent's login probe of a tenant's database succeeds.

pub mod check_schedule;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::Status;
use crate::text::clip;
use crate::values::Name;

/// Why a tenant is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The server does not answer, or not in time.
    Unreachable,
    /// The server refuses the login, because of an HBA rule, a privilege or the password.
    #[serde(rename = "TurnedAway")]
    LoginRefused,
    /// The connection limit is reached.
    Full,
    /// The database's schema version differs from the registry's.
    Schema,
    /// The instance has seen a later epoch than the registry's.
    /// Either another registry has controlled the instance, or this registry was restored from a backup.
    Epoch,
}

impl Cause {
    /// The name of the cause in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::LoginRefused => "login refused",
            other => other.audit_label(),
        }
    }

    /// The name of the cause in audit records. Records are hashed into State, so these strings must not change.
    fn audit_label(self) -> &'static str {
        match self {
            Cause::Unreachable => "unreachable",
            Cause::LoginRefused => "turned away",
            Cause::Full => "full",
            Cause::Schema => "another schema version",
            Cause::Epoch => "a later epoch",
        }
    }
}

/// Why a tenant's services cannot connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unready {
    pub since: Stamp,
    pub cause: Cause,
    pub detail: String,
}

/// The result of a login probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The login succeeded, over TLS and as the tenant's role. `schema_version` is set if the role may read the
    /// version.
    In {
        schema_version: Option<u32>,
    },
    Not(Cause, String),
}

/// A change in one tenant's readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadinessChange {
    pub tenant: TenantId,
    /// `None`: the tenant is ready.
    pub cause: Option<Cause>,
    pub detail: String,
}

/// An agent's report of the tenants that became ready or not ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportReadiness {
    pub agent: Name,
    /// The group's epoch at the time of the report.
    pub epoch: Epoch,
    #[serde(rename = "turned")]
    pub changes: Vec<ReadinessChange>,
}

/// The most tenants that one report may name. The rest go into the next report.
pub const CHANGES_MAX: usize = 500;
/// The longest detail kept.
pub const DETAIL_BYTES_MAX: usize = 200;
/// The longest audit summary of one report. It is enough for [`CHANGES_MAX`] tenants.
const SUMMARY_BYTES_MAX: usize = 10_000;

impl ReportReadiness {
    /// One line for the audit log, with each tenant's new readiness, cut to fit.
    pub fn summary(&self) -> String {
        let mut by_label: BTreeMap<&str, Vec<&TenantId>> = BTreeMap::new();
        for change in &self.changes {
            let label = change.cause.map_or("ready", Cause::audit_label);
            by_label.entry(label).or_default().push(&change.tenant);
        }
        let mut summary = String::new();
        let mut left = self.changes.len();
        for (label, tenants) in by_label {
            let mut mark = format!("{}{label}: ", if summary.is_empty() { "" } else { "; " });
            for tenant in tenants {
                let name = format!("{mark}{tenant}");
                if summary.len() + name.len() > SUMMARY_BYTES_MAX {
                    return format!("{summary}; {left} more");
                }
                summary.push_str(&name);
                mark = ", ".to_owned();
                left -= 1;
            }
        }
        summary
    }
}

/// Compares an agent's probe results with State, and lists the tenants whose readiness has changed. Returns `None` if
/// nothing has changed.
///
/// `held` is the latest epoch that the agent has seen. It is normal for `held` to be below the group's epoch, because
/// the agent learns of a new epoch only when the registry sends it the next step to run.
pub fn delta(
    state: &State,
    agent: &Name,
    held: Epoch,
    tried: Vec<(TenantId, ProbeOutcome)>,
) -> Option<ReportReadiness> {
    let group = state.group_of_agent(agent).filter(|group| state.is_primary(group, agent))?;
    let changes = tried.into_iter().filter_map(|(id, tried)| {
        let tenant = state.tenants.get(&id)?;
        let is_here = tenant.placement.group == group.name;
        // Readiness applies only to active tenants that are placed on this group.
        if !is_here || tenant.status != Status::Active {
            return None;
        }
        // Skip a tenant that an online move is switching to another group. The move has deliberately closed the
        // tenant's database on this group.
        if crate::relocation::online::switch::is_held(state, &id) {
            return None;
        }
        let (cause, detail) = match tried {
            ProbeOutcome::In { .. } if held > group.epoch => {
                let why = format!("epoch {held} is on the instance, {} in the registry", group.epoch);
                (Some(Cause::Epoch), why)
            }
            ProbeOutcome::In { schema_version } => {
                // Ignore a version mismatch during a migration. Each migration file commits in the database before
                // the registry records the new version.
                let is_migrating =
                    state.holder(&id).is_some_and(|o| o.kind == crate::machine::operation::Kind::Migrate);
                match schema_version.filter(|found| *found != tenant.schema.applied && !is_migrating) {
                    None => (None, String::new()),
                    Some(found) => {
                        let label = |version| {
                            crate::schema::migration::version_names::label(
                                state,
                                &tenant.schema.channel,
                                version,
                            )
                        };
                        let (found, applied) = (label(found), label(tenant.schema.applied));
                        let why = format!("version {found} is in the database, {applied} in the registry");
                        (Some(Cause::Schema), why)
                    }
                }
            }
            ProbeOutcome::Not(cause, detail) => (Some(cause), detail),
        };
        let known = tenant.unready.as_ref().map(|unready| unready.cause);
        let change = ReadinessChange { tenant: id, cause, detail: clip(&detail, DETAIL_BYTES_MAX) };
        (known != cause).then_some(change)
    });
    let changes: Vec<ReadinessChange> = changes.take(CHANGES_MAX).collect();
    (!changes.is_empty()).then(|| ReportReadiness { agent: agent.clone(), epoch: group.epoch, changes })
}

/// Stores changes of readiness. A change is ignored if it is already stored, or if its tenant is not on the agent's
/// group.
pub fn report(state: &mut State, at: Stamp, command: ReportReadiness) -> Result<Change, Refusal> {
    if command.changes.len() > CHANGES_MAX {
        let why = format!("has {}; at most {CHANGES_MAX} are allowed", command.changes.len());
        return Err(Refusal::field("turned", why));
    }
    let Some(group) = state.group_of_agent(&command.agent) else {
        return Err(Refusal::GroupNotFound(format!("of agent {}", command.agent)));
    };
    if group.epoch != command.epoch {
        return Err(Refusal::Fenced(format!("group {} is at epoch {}", group.name, group.epoch)));
    }
    group.check_primary(state, &command.agent)?;
    let group = group.name.clone();
    let placed: BTreeSet<TenantId> = state.placed.get(&group).into_iter().flatten().cloned().collect();
    let mut change = Change::none();
    for readiness in command.changes {
        let Some(tenant) = state.tenants.get(&readiness.tenant).filter(|t| placed.contains(&t.id)) else {
            continue;
        };
        if tenant.unready.as_ref().map(|unready| unready.cause) == readiness.cause {
            continue;
        }
        let since = tenant.unready.as_ref().map_or(at, |unready| unready.since);
        state.edit_tenant(&readiness.tenant, at, |tenant| {
            tenant.unready = readiness.cause.map(|cause| {
                Box::new(Unready { since, cause, detail: clip(&readiness.detail, DETAIL_BYTES_MAX) })
            });
            Ok(())
        })?;
        change = Change::group(&group);
    }
    Ok(change)
}
