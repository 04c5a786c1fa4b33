//! Turns PostgreSQL's log into audit records, and sends them to the registry.
//!
//! ```text
//! jsonlog ─► follow ─► line ─► interpret (sql, command, names) ─┬─► collector ─► spool ─► sync ─► the registry's leader
//! settings and catalogs ─► audit_watch ─────────────────────────┘
//! ```
//! PostgreSQL's own logging is always on. If pgaudit is loaded, it also logs reads and writes of audited tables, and
//! the DDL that runs inside functions and DO blocks. The module `marks` distinguishes the agent's sessions from those
//! of a person who uses the same role. The collector also passes the errors of tenants' sessions to `error_counts`.

pub mod collector;
pub(crate) mod databases;
mod error_counts;
mod failures;
mod follow;
pub(crate) mod interpret;
pub(crate) mod line;
mod names;
pub(crate) mod probes;
pub(crate) mod settings;
mod spool;
pub mod sync;
#[cfg(test)]
mod tests;

pub use self::collector::Collector;
pub(crate) use self::collector::{prepare, unread_files};
pub use self::spool::Spool;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_convert::time;
use reeve_database::marks;
use reeve_database::redact::Names;
use reeve_database::roles::DUMP_ROLE;
use reeve_domain::audit::store::reports::EMERGENCY_ACCESS;
use reeve_domain::group::usage::crashes::CrashLog;
use reeve_domain::monitoring::errors::ErrorLog;
use reeve_domain::{Stamp, TenantId};
use reeve_proto::v1::{AuditLogProblem, DatabaseAuditRecord as Record};
use tokio::time::Instant;
use tracing::warn;

use self::databases::Databases;

/// How long a problem is reported after it was last found.
const REPORT_FOR_MS: i64 = 3_600_000;

/// Why records may be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    LoggingChanged,
    UnloggedChange,
    LogLost,
    SpoolFull,
}

impl Problem {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Problem::LoggingChanged => "LOGGING_CHANGED",
            Problem::UnloggedChange => "UNLOGGED_CHANGE",
            Problem::LogLost => "LOG_LOST",
            Problem::SpoolFull => "SPOOL_FULL",
        }
    }

    /// Builds a record of this problem. The record concerns the whole server, not a particular tenant.
    pub(crate) fn record(self, detail: impl Into<String>) -> Record {
        let base = Record {
            time: Some(time::from_micros(now_ms() * 1_000)),
            source: "agent".to_owned(),
            ..Record::default()
        };
        self.record_from(base, detail.into())
    }

    fn record_from(self, base: Record, detail: String) -> Record {
        let kind = match self {
            Problem::LoggingChanged | Problem::UnloggedChange => "tampering",
            Problem::LogLost | Problem::SpoolFull => "gap",
        };
        Record { kind: kind.to_owned(), action: self.name().to_owned(), detail, ..base }
    }
}

/// A set of objects that a logged statement may have changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Scope {
    /// The objects inside this database.
    Inside(String),
    /// The role or the database of this name.
    Named(String),
    /// A tenant's roles and databases.
    Tenant(TenantId),
    /// Any role or database.
    Shared,
}

/// The owner and the expiry of each personal login, by role name.
pub type Owners = BTreeMap<String, (String, Stamp)>;

/// The state that the audit log tasks of one instance share.
#[derive(Default)]
pub struct Auditing {
    /// Whether postgresql.conf loads pgaudit.
    pub(crate) wants_pgaudit: AtomicBool,
    /// Whether the running server has loaded pgaudit.
    pub(crate) has_pgaudit: AtomicBool,
    pub(crate) names: Names,
    pub(crate) databases: Databases,
    pub(crate) shared: Mutex<Shared>,
    /// The counts of tenants' errors. The collector adds to them.
    pub errors: Mutex<ErrorLog>,
    /// The collector adds the crashes in PostgreSQL's log, and the supervisor adds the postmaster's own exits.
    pub crashes: Mutex<CrashLog>,
    /// The databases in which a change of an index has failed. The health check removes each one that it checks.
    pub failed_index_changes: Mutex<HashSet<String>>,
    /// When the log last showed a foreign role's session in an adopted database, by tenant and role.
    pub old_logins: Mutex<BTreeMap<(TenantId, String), Stamp>>,
}

#[derive(Default)]
pub(crate) struct Shared {
    /// Audit records that did not come from PostgreSQL's log and are waiting to be spooled.
    pub(crate) reported: Vec<Record>,
    /// The latest detail and time of each kind of problem.
    pub(crate) problems: BTreeMap<String, (String, i64)>,
    /// Owners of personal logins, kept here until the collector has saved them. `None` until the registry has listed
    /// the owners.
    pub(crate) owners: Option<Owners>,
    /// The requester of each operation, by operation id. An entry is kept here until the collector has saved it.
    pub(crate) requesters: Owners,
    /// For each scope, the time of the last logged statement that may have changed it.
    pub(crate) changed: HashMap<Scope, i64>,
    /// The time of the last line that was read.
    pub(crate) read_until_ms: i64,
    /// The start time of the collector's last round that reached the end of the log.
    pub(crate) caught_up: Option<Instant>,
}

impl Auditing {
    /// Whether the registry has listed the owners of personal logins.
    pub fn has_owners(&self) -> bool {
        self.shared.lock().owners.is_some()
    }

    /// Adds owners of personal logins for the collector to save. Earlier entries are kept, because the owner must be
    /// saved even if a login is created and expires between two rounds of the collector.
    pub fn add_owners(&self, owners: Owners) {
        self.shared.lock().owners.get_or_insert_default().extend(owners);
    }

    /// Attributes the records of an operation's step to `requester`. `timeout` is the longest that the step can take.
    pub fn add_requester(&self, operation: &str, requester: &str, timeout: Duration) {
        if !requester.is_empty() {
            let (requesters, now) = (&mut self.shared.lock().requesters, now());
            // Drop expired entries here: an instance without an audit folder has no collector to remove them.
            requesters.retain(|_, (_, until)| *until >= now);
            let until = now.plus_millis(timeout.as_millis() as u64);
            requesters.insert(operation.to_owned(), (requester.to_owned(), until));
        }
    }

    /// Records a problem, and reports it to the registry.
    pub(crate) fn report(&self, record: Record) {
        self.note(&record);
        self.shared.lock().reported.push(record);
    }

    /// If the record describes a problem or an emergency access, reports that to the registry.
    fn note(&self, record: &Record) {
        if record.action == EMERGENCY_ACCESS && record.kind == "login" {
            warn!(person = record.person, database = record.database, "a person opened psql as superuser");
            // Leave the person's reason out of this report, because the reason may name a tenant. It appears only in
            // the audit record.
            self.renew(EMERGENCY_ACCESS, &format!("the latest use was by {}", record.person));
        }
        if matches!(record.kind.as_str(), "tampering" | "gap") {
            warn!(kind = record.action, detail = record.detail, "audit records may be incomplete");
            self.renew(&record.action, &record.detail);
        }
    }

    /// Keeps reporting a problem that is still present.
    pub(crate) fn renew(&self, kind: &str, detail: &str) {
        let problems = &mut self.shared.lock().problems;
        problems.insert(kind.to_owned(), (detail.to_owned(), now_ms()));
    }

    fn problems(&self) -> Vec<AuditLogProblem> {
        let (mut shared, now) = (self.shared.lock(), now_ms());
        shared.problems.retain(|_, (_, at)| now - *at < REPORT_FOR_MS);
        let problems = shared.problems.iter().map(|(kind, (detail, at))| AuditLogProblem {
            kind: kind.clone(),
            detail: detail.clone(),
            time: Some(time::from_micros(at * 1_000)),
        });
        problems.collect()
    }
}

/// Returns the tenant that a role or a database belongs to, judging by its name.
pub(crate) fn tenant_of(name: &str) -> Option<TenantId> {
    let (id, suffix) = name.split_at_checked(14)?;
    let is_whole = suffix.is_empty() || suffix.starts_with('_');
    TenantId::parse(id).ok().filter(|_| is_whole)
}

/// Whether the role belongs to a migration or a restore. Such a role runs only SQL that comes from files.
fn runs_files(role: &str) -> bool {
    tenant_of(role).is_some() && role.get(14..).is_some_and(|end| end == "_mig" || end.starts_with("_new_"))
}

/// Whether Reeve logs in as this role to work in a tenant's database.
pub(crate) fn is_reeves_role(role: &str) -> bool {
    runs_files(role) || [marks::SUPERUSER, DUMP_ROLE].contains(&role)
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

fn now() -> Stamp {
    Stamp(now_ms().unsigned_abs())
}
