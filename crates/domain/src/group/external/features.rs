//! Lists which features work on an external group, whose server is run by a hosting provider. The answer depends on
//! the capabilities of Reeve's account on that server.
//! Request checks, status output and the compliance report all use this table.

use std::collections::BTreeSet;
use std::fmt;

use crate::cluster::version::{RELEASE_0_4, RELEASE_0_5};
use crate::group::Group;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::relocation::move_tenant;
use crate::schema::Channel;
use crate::tenant::Tenant;
use crate::values::Name;

/// An agent lists this name among its capabilities if it sends passwords to the server as plain text.
pub const PLAIN_PASSWORDS: &str = "plain_passwords";

/// An agent lists this among the account's capabilities while the account may not alter Reeve's roles. That happens
/// when a server is upgraded from PostgreSQL 15.
pub const LACKS_ADMIN_OPTION: &str = "lacks_admin_option";

/// A feature that every Reeve-managed group has, and that an external group may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    Tenants,
    IsolationChecks,
    Backups,
    ForcedRowSecurity,
    Moves,
    OnlineMovesOut,
    OnlineMovesIn,
    ChangeStreams,
    PersonalLogins,
    StatementLogging,
    BlockingQuotas,
    LargeObjects,
    UntrustedExtensions,
    Allowlists,
    AuditedTables,
    AuditLog,
    Failover,
    PointInTimeRestore,
    Settings,
    Disks,
    EncryptionAtRest,
    IntegrityChecks,
}

/// How well a feature works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Works,
    Limited,
    Unavailable,
    /// The provider is responsible for the feature. Reeve neither provides nor checks it.
    Providers,
}

/// One row of a group's feature table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureSupport {
    pub feature: Feature,
    pub level: Level,
    /// Explains the limitation and any workaround. Empty if the feature works fully.
    pub reason: String,
}

/// The feature table for an external server on which Reeve's account has these capabilities.
pub fn support(capabilities: &BTreeSet<String>) -> Vec<FeatureSupport> {
    let has = |name: &str| capabilities.contains(name);
    Feature::ALL.map(|feature| feature.support(&has)).into()
}

/// A group's feature table. It is empty for a Reeve-managed group. A row that depends on the account's capabilities
/// appears only once the agent has measured them.
pub fn of_group(state: &State, group: &Group) -> Vec<FeatureSupport> {
    let rows = Feature::ALL.into_iter().filter_map(|feature| row(state, &group.name, feature));
    let mut rows: Vec<FeatureSupport> = rows.collect();
    // Only the table changes. Requests are still accepted, and their operations wait for the grant.
    if state.external_server(group).is_some_and(|server| server.capabilities.contains(LACKS_ADMIN_OPTION)) {
        for row in rows.iter_mut().filter(|row| row.level.is_usable()) {
            row.level = Level::Unavailable;
            row.reason =
                "the account lacks ADMIN OPTION; run the statement in the agent's problem".to_owned();
        }
    }
    rows
}

/// Whether a feature is known not to work on a group.
pub fn lacks(state: &State, group: &Name, feature: Feature) -> bool {
    row(state, group, feature).is_some_and(|row| !row.level.is_usable())
}

/// Why a feature does not work on a group.
pub fn obstacle(state: &State, group: &Name, feature: Feature) -> Option<String> {
    let FeatureSupport { level, reason, .. } = row(state, group, feature)?;
    let why = format!("Reeve does not offer {feature} on the external group {group}: {reason}");
    (!level.is_usable()).then_some(why)
}

/// Checks that a feature works on a group. If it does not, the refusal names `field` as the request's invalid field.
pub fn require(state: &State, group: &Name, feature: Feature, field: &str) -> Result<(), Refusal> {
    obstacle(state, group, feature).map_or(Ok(()), |why| Err(Refusal::field(field, why)))
}

/// Like [`require`], but checks the tenant's current group and, during a move, the target group too.
pub(crate) fn require_for(
    state: &State,
    tenant: &Tenant,
    feature: Feature,
    field: &str,
) -> Result<(), Refusal> {
    let mut groups = state
        .groups
        .keys()
        .filter(|group| **group == tenant.placement.group || move_tenant::involves(state, &tenant.id, group));
    groups.try_for_each(|group| require(state, group, feature, field))
}

/// The features that a channel's tenants need because of the channel's options.
pub(crate) fn needed_by(channel: &Channel) -> impl Iterator<Item = Feature> + use<> {
    let audits = channel.options().is_some_and(|options| !options.audited_tables.is_empty());
    let needs = [(Feature::AuditedTables, audits), (Feature::LargeObjects, channel.large_objects)];
    needs.into_iter().filter_map(|(feature, is_needed)| is_needed.then_some(feature))
}

/// One feature's row. Returns `None` if the feature depends on the account's capabilities and the agent has not
/// measured them yet. Without this exception, the table would report missing privileges for a server that is merely
/// unreachable.
fn row(state: &State, group: &Name, feature: Feature) -> Option<FeatureSupport> {
    if !state.is_external(group) {
        return None;
    }
    let server = state.external_server(state.groups.get(group)?);
    let measured = server.filter(|server| {
        !server.capabilities.is_empty() || (server.problem.is_empty() && !server.account.is_empty())
    });
    // Nodes of release 0.3 ignore `PLAIN_PASSWORDS`, and all nodes must give the same reason for a refusal.
    let is_known = |name: &str| name != PLAIN_PASSWORDS || state.cluster.version >= RELEASE_0_4;
    let mut row = match measured {
        Some(server) => feature.support(&|name| server.capabilities.contains(name) && is_known(name)),
        None => Some(feature.support(&|_| false)).filter(|row| *row == feature.support(&|_| true))?,
    };
    if feature == Feature::PointInTimeRestore && state.cluster.version >= RELEASE_0_5 {
        row.reason.push_str("; a server that you run yourself can be taken over");
    }
    Some(row)
}

impl Feature {
    pub const ALL: [Feature; 22] = [
        Feature::Tenants,
        Feature::IsolationChecks,
        Feature::Backups,
        Feature::ForcedRowSecurity,
        Feature::Moves,
        Feature::OnlineMovesOut,
        Feature::OnlineMovesIn,
        Feature::ChangeStreams,
        Feature::PersonalLogins,
        Feature::StatementLogging,
        Feature::BlockingQuotas,
        Feature::LargeObjects,
        Feature::UntrustedExtensions,
        Feature::Allowlists,
        Feature::AuditedTables,
        Feature::AuditLog,
        Feature::Failover,
        Feature::PointInTimeRestore,
        Feature::Settings,
        Feature::Disks,
        Feature::EncryptionAtRest,
        Feature::IntegrityChecks,
    ];

    /// The feature's name in the API. These names must not change.
    pub fn name(self) -> &'static str {
        self.names().0
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Feature::Tenants => ("tenants", "tenants, rollouts and rotation"),
            Feature::IsolationChecks => ("isolation_checks", "isolation checks"),
            Feature::Backups => ("backups", "backups and exports"),
            Feature::ForcedRowSecurity => ("forced_row_security", "dumps with forced row-level security"),
            Feature::Moves => ("moves", "moves"),
            // "Away" means out of the external group, and "in" means into it.
            Feature::OnlineMovesOut => ("online_moves_out", "online moves away"),
            Feature::OnlineMovesIn => ("online_moves_in", "online moves and imports in"),
            Feature::ChangeStreams => ("change_streams", "change streams"),
            Feature::PersonalLogins => ("personal_logins", "personal logins"),
            Feature::StatementLogging => ("statement_logging", "logging of personal logins"),
            Feature::BlockingQuotas => ("blocking_quotas", "quotas that block growth"),
            Feature::LargeObjects => ("large_objects", "large objects"),
            Feature::UntrustedExtensions => ("untrusted_extensions", "untrusted extensions"),
            Feature::Allowlists => ("allowlists", "allowlists"),
            Feature::AuditedTables => ("audited_tables", "audited tables"),
            Feature::AuditLog => ("audit_log", "records from PostgreSQL's log"),
            Feature::Failover => ("failover", "standbys and failover"),
            Feature::PointInTimeRestore => ("point_in_time_restore", "point-in-time restore"),
            Feature::Settings => ("settings", "settings and restarts"),
            Feature::Disks => ("disks", "disk monitoring"),
            Feature::EncryptionAtRest => ("encryption_at_rest", "checks of encryption at rest"),
            Feature::IntegrityChecks => ("integrity_checks", "integrity checks"),
        }
    }

    /// Each reason is shown after the feature's name, so "they" and "their" in a reason refer to the feature.
    fn support(self, has: &dyn Fn(&str) -> bool) -> FeatureSupport {
        use Level::{Limited, Providers, Unavailable, Works};
        let (level, reason) = match self {
            Feature::Moves if !has("pg_dump") => (
                Limited,
                "tenants can move in, but not away until the agent has a pg_dump that fits the server",
            ),
            Feature::Backups if !has("pg_dump") => (
                Unavailable,
                "the agent has no pg_dump that fits the server; install PostgreSQL's client programs of the \
                 server's version on its host, and restart it",
            ),
            Feature::ForcedRowSecurity if !has("bypass_rls") => (
                Unavailable,
                "a tenant with FORCE ROW LEVEL SECURITY on a table can be dumped or loaded only by an account with \
                 BYPASSRLS, or by a superuser on PostgreSQL 15",
            ),
            Feature::ChangeStreams | Feature::OnlineMovesOut if !has("replication") => (
                Unavailable,
                "logical decoding is not allowed; set wal_level = logical, and give the account REPLICATION or the provider's role for that",
            ),
            Feature::OnlineMovesIn | Feature::PersonalLogins if has(PLAIN_PASSWORDS) => (
                Unavailable,
                "the server accepts only plain passwords, and the agent gets only verifiers for their logins",
            ),
            Feature::OnlineMovesIn if !has("replication_role") => (
                Unavailable,
                "the account may not let a login set session_replication_role, so triggers would fire twice",
            ),
            Feature::PersonalLogins if !has("event_triggers") => {
                (Limited, "without event triggers, only privileges keep a read-only login from writing")
            }
            Feature::StatementLogging if !has("log_settings") => (
                Unavailable,
                "the account may not set log_statement, log_min_error_statement and pgaudit.log",
            ),
            Feature::BlockingQuotas if !has("event_triggers") => (
                Unavailable,
                "they need event triggers, which only a superuser can create; use a quota that warns",
            ),
            Feature::LargeObjects if !has("built_in_privileges") => (
                Unavailable,
                "only a superuser can grant their functions; use a channel without --large-objects",
            ),
            Feature::UntrustedExtensions if !has("untrusted_extensions") => (
                Limited,
                "the account is not a superuser, so the provider decides which extensions it may create",
            ),
            Feature::Tenants
            | Feature::Backups
            | Feature::ForcedRowSecurity
            | Feature::OnlineMovesOut
            | Feature::OnlineMovesIn
            | Feature::PersonalLogins
            | Feature::BlockingQuotas
            | Feature::LargeObjects
            | Feature::UntrustedExtensions => (Works, ""),
            Feature::IsolationChecks => (Limited, "the server's HBA rules and files are not checked"),
            Feature::Moves => {
                (Limited, "an offline move away stops the tenant's reads as well as its writes")
            }
            Feature::ChangeStreams => {
                (Limited, "schema changes are found by polling, and the provider's failover may cause a gap")
            }
            Feature::StatementLogging => {
                (Limited, "their statements go to the provider's log, and not to Reeve's audit store")
            }
            // In the next two messages, "an own group" means a Reeve-managed group.
            Feature::Allowlists => (
                Unavailable,
                "they need pg_hba.conf; limit addresses with the provider's firewall, or use an own group",
            ),
            Feature::AuditedTables => (
                Unavailable,
                "their records come from the server's log, which Reeve cannot read; use an own group",
            ),
            Feature::AuditLog => (Providers, "the provider keeps the server's log"),
            Feature::Failover => (Providers, "the provider replicates the server and fails it over"),
            Feature::PointInTimeRestore => (
                Providers,
                "the provider keeps the WAL; restore a backup, or import the tenant from the provider's \
                 point-in-time copy",
            ),
            Feature::Settings => (Providers, "the provider configures, updates and restarts the server"),
            Feature::Disks => (Providers, "the provider measures the server's disks"),
            Feature::EncryptionAtRest => (
                Providers,
                "the disks are the provider's; if they are encrypted, record that with `reeve encryption attest`",
            ),
            Feature::IntegrityChecks => {
                (Providers, "page checksums and amcheck are the provider's to verify")
            }
        };
        FeatureSupport { feature: self, level, reason: reason.to_owned() }
    }
}

impl Level {
    /// Whether Reeve accepts requests for the feature.
    pub fn is_usable(self) -> bool {
        matches!(self, Level::Works | Level::Limited)
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.names().1)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Level::Works => "supported",
            Level::Limited => "limited",
            Level::Unavailable => "unavailable",
            Level::Providers => "the provider's",
        })
    }
}
