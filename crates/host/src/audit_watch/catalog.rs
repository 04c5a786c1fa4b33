//! Compares the catalogs with their earlier state, and reports changes that no logged statement explains.
//!
//! This detects changes even if a superuser turns logging off. Each round compares all roles and databases. It also
//! compares the objects inside a few of the databases, which are chosen in round-robin order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_database::Error;
use reeve_database::redact::catalog_names;
use reeve_domain::TenantId;
use reeve_proto::v1::DatabaseAuditRecord as Record;
use sqlx::PgConnection;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::TenantLocks;
use crate::audit_log::databases::Databases;
use crate::audit_log::interpret::printable;
use crate::audit_log::{Auditing, Problem, Scope};
use crate::handle::Host;
use crate::round_robin::RoundRobin;

const SHARED: &str = include_str!("catalog_shared.sql");
const INSIDE: &str = include_str!("catalog_inside.sql");
/// The start time of the oldest open transaction or running statement in this database. If `$1` is true, the query
/// covers all databases.
const OLDEST_WORK: &str = "SELECT floor(extract(epoch FROM least(now(), min(least(xact_start, query_start)))) * 1000)::int8 \
    FROM pg_stat_activity WHERE backend_type = 'client backend' AND state <> 'idle' AND usename <> 'ctl_dump' \
        AND ($1 OR datname = current_database())";
const NOW: &str = "SELECT floor(extract(epoch FROM clock_timestamp()) * 1000)::int8";

const DATABASES_PER_ROUND: usize = 16;
const DATABASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of changes that a round records. A single change is enough to raise the alert.
const CHANGES_MAX: usize = 100;
/// If the log has no new line for this long after a comparison, stop waiting for a statement that explains a change.
const SILENCE: Duration = Duration::from_secs(10);
const NAMES_KEPT_MS: i64 = 86_400_000;

/// An object's description, the names by which a statement could refer to the object, and a hash of its state.
type Entry = (String, Vec<String>, i64);

struct Snapshot<T> {
    state: T,
    taken: Instant,
    /// The start of the oldest transaction that was open when the snapshot was taken. Any statement whose change is
    /// not in `state` yet was logged at this time or later.
    since_ms: i64,
}

/// A change in a catalog. The statement that made the change may still be in the unread part of the log.
struct Difference {
    object: String,
    tenant: Option<TenantId>,
    explained_by: Vec<Scope>,
    since_ms: i64,
}

#[derive(Default)]
pub(super) struct Comparison {
    shared: Option<Snapshot<BTreeSet<Entry>>>,
    /// The database's OID, and a hash of its objects.
    inside: BTreeMap<TenantId, Snapshot<(i64, String)>>,
    turns: RoundRobin,
    differences: Vec<Difference>,
    /// When `differences` were found, by PostgreSQL's clock and by the agent's.
    /// The differences are not reported until the log has been read up to that time.
    until: Option<(i64, Instant)>,
}

impl Comparison {
    pub(super) fn forget_snapshots(&mut self) {
        self.shared = None;
        self.inside.clear();
    }

    pub(super) async fn compare(&mut self, host: &Host, locks: &dyn TenantLocks) -> Result<(), Error> {
        self.until = None;
        let mut session = host.server().acquire("postgres").await?;
        self.compare_shared(&host.auditing().databases, locks, &mut session).await?;
        let tenants: BTreeSet<TenantId> = host.hba().allowlists().keys().cloned().collect();
        self.inside.retain(|tenant, _| tenants.contains(tenant));
        let busy = locks.touched_since(Instant::now());
        for tenant in self.turns.next(&tenants, DATABASES_PER_ROUND) {
            if busy.contains(&tenant) {
                continue;
            }
            let compared =
                locks.while_no_step_runs(&tenant, Box::pin(self.compare_inside(host, locks, &tenant)));
            if !matches!(timeout(DATABASE_TIMEOUT, compared).await, Ok(Ok(()))) {
                debug!(%tenant, "the database's catalog could not be compared");
            }
        }
        if !self.differences.is_empty() {
            let now_ms: i64 = sqlx::query_scalar(NOW).fetch_one(&mut session).await?;
            self.until = Some((now_ms, Instant::now()));
            // Open a connection only to make PostgreSQL log a line with a time after `now_ms`. Once the collector has
            // read that line, `report` knows that all earlier statements have been read.
            host.server().control("postgres").await?;
        }
        host.server().release("postgres", session).await;
        Ok(())
    }

    async fn compare_shared(
        &mut self,
        databases: &Databases,
        locks: &dyn TenantLocks,
        session: &mut PgConnection,
    ) -> Result<(), Error> {
        let (taken, since_ms) = (Instant::now(), oldest_work(session, true).await?);
        let entries: Vec<Entry> = sqlx::query_as(SHARED).fetch_all(&mut *session).await?;
        let now = Snapshot { state: entries.into_iter().collect::<BTreeSet<Entry>>(), taken, since_ms };
        if let Some(before) = &self.shared {
            let touched = locks.touched_since(before.taken);
            let changed = before.state.symmetric_difference(&now.state);
            let changed: BTreeMap<&String, &Vec<String>> =
                changed.map(|entry| (&entry.0, &entry.1)).collect();
            for (object, names) in changed {
                let tenants: Vec<TenantId> = names.iter().filter_map(|name| databases.tenant(name)).collect();
                // The name `all` stands for the settings of every role.
                let is_foreign = names.iter().all(|name| name != "all" && databases.is_foreign(name));
                if is_foreign || tenants.iter().any(|tenant| touched.contains(tenant)) {
                    continue;
                }
                let named = names.iter().cloned().map(Scope::Named);
                let of_tenants = tenants.iter().cloned().map(Scope::Tenant);
                self.differences.push(Difference {
                    object: printable(object),
                    explained_by: named.chain(of_tenants).chain([Scope::Shared]).collect(),
                    tenant: tenants.into_iter().next(),
                    since_ms: before.since_ms,
                });
            }
        }
        self.shared = Some(now);
        Ok(())
    }

    async fn compare_inside(
        &mut self,
        host: &Host,
        locks: &dyn TenantLocks,
        tenant: &TenantId,
    ) -> Result<(), Error> {
        let database = host.server().database(tenant);
        let mut session = host.server().control(&database).await?;
        let database = printable(&database);
        let (taken, since_ms) = (Instant::now(), oldest_work(&mut session, false).await?);
        let state: (i64, String) = sqlx::query_as(INSIDE).fetch_one(&mut session).await?;
        if self.inside.get(tenant).is_none_or(|before| before.state != state) {
            host.auditing().names.add(catalog_names(&mut session).await?);
        }
        // Skip the database if its OID changed, which means that a restore replaced the database. Also skip it if a
        // step ran on the tenant. The step may be a migration, and without pgaudit the DDL inside a migration's DO
        // blocks is not logged.
        if let Some(before) = self.inside.get(tenant)
            && before.state.0 == state.0
            && before.state.1 != state.1
            && !locks.touched_since(before.taken).contains(tenant)
        {
            self.differences.push(Difference {
                object: format!("the schema or the privileges in database {database}"),
                tenant: Some(tenant.clone()),
                explained_by: vec![Scope::Inside(database)],
                since_ms: before.since_ms,
            });
        }
        self.inside.insert(tenant.clone(), Snapshot { state, taken, since_ms });
        Ok(())
    }

    /// Reports the differences that the log does not explain. Returns the number of differences that must wait until
    /// more of the log is read.
    pub(super) fn report(&mut self, auditing: &Auditing) -> usize {
        let mut shared = auditing.shared.lock();
        let is_read = |(until_ms, at): (i64, Instant)| {
            shared.read_until_ms >= until_ms || shared.caught_up.is_some_and(|read| read > at + SILENCE)
        };
        if !self.until.is_some_and(is_read) {
            return self.differences.len();
        }
        let mut unexplained = std::mem::take(&mut self.differences);
        unexplained.retain(|difference| {
            let mut times = difference.explained_by.iter().filter_map(|scope| shared.changed.get(scope));
            !times.any(|at_ms| *at_ms >= difference.since_ms)
        });
        let oldest_ms = self.shared.as_ref().map_or(0, |shared| shared.since_ms - NAMES_KEPT_MS);
        let is_needed =
            |scope: &Scope, at_ms: &mut i64| !matches!(scope, Scope::Named(_)) || *at_ms > oldest_ms;
        shared.changed.retain(is_needed);
        drop(shared);
        for Difference { object, tenant, .. } in unexplained.into_iter().take(CHANGES_MAX) {
            let detail = format!("no statement in the log explains a change to {object}");
            auditing.report(Record {
                tenant_id: tenant.map(|id| id.to_string()).unwrap_or_default(),
                object,
                source: "catalog".to_owned(),
                ..Problem::UnloggedChange.record(detail)
            });
        }
        0
    }
}

async fn oldest_work(session: &mut PgConnection, in_any_database: bool) -> Result<i64, Error> {
    let query = sqlx::query_scalar(OLDEST_WORK).bind(in_any_database);
    Ok(query.fetch_one(session).await?)
}
