//! Turns PostgreSQL's log into audit records, and sends them to the registry.
//!
//! ```text
//! jsonlog ─► follow ─► line ─► interpret (sql, command, names) ─┬─► collector ─► spool ─► sync ─► the registry's leader
//! settings and catalogs ─► watch, catalog ──────────────────────┘
//! ```
//! PostgreSQL's own logging is always on. pgaudit, where it is loaded, adds the DDL that runs inside functions and DO
//! blocks, and the use of audited tables. `own` tells the agent's sessions from those of a person who uses the same role.

mod catalog;
mod collector;
mod command;
mod follow;
mod interpret;
pub(crate) mod line;
mod names;
pub(crate) mod own;
pub(crate) mod settings;
mod spool;
pub(crate) mod sql;
mod sync;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_domain::{Stamp, TenantId};
use reeve_pki::Credentials;
use reeve_proto::convert::time;
use reeve_proto::v1::{AuditLogProblem, DatabaseAuditRecord as Record};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

pub use self::collector::Collector;
pub(crate) use self::collector::{prepare, unread_files};
pub(crate) use self::names::Names;
pub use self::spool::Spool;
pub use self::watch::Watcher;
use crate::backup::roles::DUMP_ROLE;
use crate::executor::StepExecutor;
use crate::postgres::Instance;

const READ_EVERY: Duration = Duration::from_millis(500);
/// After a start, reading waits this long for the owners of personal logins.
const OWNERS_WAIT: Duration = Duration::from_secs(3);
/// How long a problem is reported after it was last found.
const REPORT_FOR_MS: i64 = 3_600_000;

/// The audit of PostgreSQL itself: `[postgres.audit]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSettings {
    /// Loads pgaudit at PostgreSQL's next start, if it is installed. PostgreSQL's own logging is used in any case.
    pub pgaudit: bool,
    /// The most audit records to keep on this machine while the audit store is unreachable, at least 1 MB.
    pub max_spool_mb: u64,
    /// The interval between comparisons of the catalogs with the log, 1 s to 1 day.
    pub compare_every_s: u64,
}

impl Default for AuditSettings {
    fn default() -> AuditSettings {
        AuditSettings {
            pgaudit: true,
            max_spool_mb: 1_024,
            compare_every_s: 60,
        }
    }
}

/// Starts the tasks, which run as long as the agent does.
pub fn start(member: &str, executor: Arc<StepExecutor>, api: Api, credentials: Credentials) {
    let host = executor.host.clone();
    let Some(collector) = Collector::open(member, &host) else {
        return;
    };
    tokio::spawn(sync::run(host.clone(), collector.spool(), api, credentials));
    tokio::spawn(collect(host, collector));
    tokio::spawn(Watcher::new(executor).run());
}

async fn collect(host: Instance, mut collector: Collector) {
    let began = Instant::now();
    while host.auditing().shared.lock().owners.is_none() && began.elapsed() < OWNERS_WAIT {
        tokio::time::sleep(READ_EVERY / 10).await;
    }
    loop {
        let host = host.clone();
        let round = tokio::task::spawn_blocking(move || (collector.round(&host), collector));
        let Ok((has_more, returned)) = round.await else {
            return;
        };
        collector = returned;
        if !has_more {
            tokio::time::sleep(READ_EVERY).await;
        }
    }
}

/// Why records may be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Problem {
    LoggingChanged,
    UnloggedChange,
    LogLost,
    SpoolFull,
}

impl Problem {
    fn name(self) -> &'static str {
        match self {
            Problem::LoggingChanged => "LOGGING_CHANGED",
            Problem::UnloggedChange => "UNLOGGED_CHANGE",
            Problem::LogLost => "LOG_LOST",
            Problem::SpoolFull => "SPOOL_FULL",
        }
    }

    /// A record of it that concerns the whole server.
    fn record(self, detail: impl Into<String>) -> Record {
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
        Record {
            kind: kind.to_owned(),
            action: self.name().to_owned(),
            detail,
            ..base
        }
    }
}

/// What a logged statement may have changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Scope {
    /// The objects inside this database.
    Inside(String),
    /// The role or the database of this name.
    Named(String),
    /// A tenant's roles and databases.
    Tenant(TenantId),
    /// Any role or database.
    Shared,
}

/// The owner and the expiry of each personal login, by its role.
pub(crate) type Owners = BTreeMap<String, (String, Stamp)>;

/// What the tasks of one instance share.
#[derive(Default)]
pub(crate) struct Auditing {
    /// Whether postgresql.conf loads pgaudit.
    wants_pgaudit: AtomicBool,
    /// Whether the running server has loaded it.
    has_pgaudit: AtomicBool,
    pub(crate) names: Names,
    shared: Mutex<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Records that did not come from the log, until they are spooled.
    reported: Vec<Record>,
    /// The latest detail and time of each kind of problem.
    problems: BTreeMap<String, (String, i64)>,
    /// Those that are not saved yet. `None` until the registry has answered.
    owners: Option<Owners>,
    /// Who started each operation, by its id, until that is saved.
    requesters: Owners,
    /// When a logged statement last concerned each scope.
    changed: HashMap<Scope, i64>,
    /// The time of the last line that was read.
    read_until_ms: i64,
    /// When the last round began that read the log to its end.
    caught_up: Option<Instant>,
}

impl Auditing {
    /// A login may begin and end between two rounds.
    pub(crate) fn add_owners(&self, owners: Owners) {
        self.shared.lock().owners.get_or_insert_default().extend(owners);
    }

    /// Names a person in the records of an operation's step, which may take this long.
    pub(crate) fn add_requester(&self, operation: &str, requester: &str, timeout: Duration) {
        if !requester.is_empty() {
            let (requesters, now) = (&mut self.shared.lock().requesters, now());
            // An instance without an audit folder saves none.
            requesters.retain(|_, (_, until)| *until >= now);
            let until = now.plus_millis(timeout.as_millis() as u64);
            requesters.insert(operation.to_owned(), (requester.to_owned(), until));
        }
    }

    /// Records a problem, and reports it to the registry.
    fn report(&self, record: Record) {
        self.note(&record);
        self.shared.lock().reported.push(record);
    }

    /// Reports the problem that a record describes, if it describes one.
    fn note(&self, record: &Record) {
        if matches!(record.kind.as_str(), "tampering" | "gap") {
            warn!(
                kind = record.action,
                detail = record.detail,
                "audit records may be incomplete"
            );
            self.renew(&record.action, &record.detail);
        }
    }

    /// Keeps reporting a problem that lasts.
    fn renew(&self, kind: &str, detail: &str) {
        let problems = &mut self.shared.lock().problems;
        problems.insert(kind.to_owned(), (detail.to_owned(), now_ms()));
    }

    fn problems(&self) -> Vec<AuditLogProblem> {
        let (mut shared, now) = (self.shared.lock(), now_ms());
        shared.problems.retain(|_, (_, at)| now - *at < REPORT_FOR_MS);
        let problems = shared
            .problems
            .iter()
            .map(|(kind, (detail, at))| AuditLogProblem {
                kind: kind.clone(),
                detail: detail.clone(),
                time: Some(time::from_micros(at * 1_000)),
            });
        problems.collect()
    }
}

/// The tenant that a role or a database belongs to, by its name.
pub(crate) fn tenant_of(name: &str) -> Option<TenantId> {
    let (id, suffix) = name.split_at_checked(14)?;
    let is_whole = suffix.is_empty() || suffix.starts_with('_');
    TenantId::parse(id).ok().filter(|_| is_whole)
}

/// Whether it is a role of a migration or a restore, which runs only the SQL of files.
fn runs_files(role: &str) -> bool {
    tenant_of(role).is_some()
        && role
            .get(14..)
            .is_some_and(|end| end == "_mig" || end.starts_with("_new_"))
}

/// Whether Reeve logs in as this role to work in a tenant's database.
pub(crate) fn is_reeves_role(role: &str) -> bool {
    runs_files(role) || [own::SUPERUSER, DUMP_ROLE].contains(&role)
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

fn now() -> Stamp {
    Stamp(now_ms().unsigned_abs())
}
