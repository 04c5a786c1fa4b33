//! Checks PostgreSQL's logging settings, and turns on statement logging for superusers and personal logins.

mod catalog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use reeve_database::Error;
use reeve_database::roles::{self, EVERY_STATEMENT, FAILED_STATEMENTS};
use reeve_database::schema::audited_tables::AUDIT_ROLE;
use reeve_domain::TenantId;
use tokio::time::{Instant, timeout};
use tracing::debug;

use self::catalog::Comparison;
use crate::audit_log::Problem;
use crate::audit_log::interpret::printable;
use crate::audit_log::settings::{self, PRELOADED, WANTED};
use crate::handle::Host;
use crate::mode::Mode;

const CHECK_EVERY: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of wrong settings that one audit record lists.
const NAMED_MAX: usize = 5;

/// Reads the last line for each setting from postgresql.conf and from the file that `ALTER SYSTEM` writes.
const IN_FILES: &str = "SELECT DISTINCT ON (lower(name)) lower(name), coalesce(setting, '') FROM pg_file_settings \
    WHERE name IS NOT NULL ORDER BY lower(name), seqno DESC";
/// Lists the logging settings that are set on roles and databases, except those that Reeve itself sets. Reeve may set
/// `$1` and `$2` on any role. It also sets an empty `pgaudit.role` on the temporary role that loads a tenant's data.
/// Foreign databases and roles keep their settings.
const IN_CATALOG: &str = "SELECT lower(split_part(v, '=', 1)), \
        coalesce('role ' || r.rolname, 'database ' || d.datname, 'every role') \
    FROM pg_db_role_setting s LEFT JOIN pg_authid r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase, \
        unnest(s.setconfig) v \
    WHERE v ~* '^(log|lc_messages|pgaudit|update_process_title)' AND NOT (s.setdatabase = 0 AND s.setrole <> 0 AND v IN ($1, $2)) \
        AND NOT (v = 'pgaudit.role=' AND coalesce(r.rolname ~ '^t_[0-9a-f]{12}_new_[0-9a-f]{16}$', false)) \
        AND CASE WHEN s.setdatabase <> 0 THEN s.setdatabase IN {our_databases} \
            ELSE s.setrole = 0 OR r.rolname = {account} OR s.setrole IN {our_roles} END";
/// Lists the roles for which every statement must be logged, and whether each role has the necessary settings. A
/// foreign superuser is left alone: an application may use it, and the log would then fill with its data.
const ROLES: &str = "SELECT r.rolname::text, coalesce($1 = ANY (s.setconfig) AND (r.rolname !~ '^t_' OR $2 = ANY (s.setconfig)), false) \
    FROM pg_authid r LEFT JOIN pg_db_role_setting s ON s.setrole = r.oid AND s.setdatabase = 0 \
    WHERE r.rolcanlogin AND (r.rolsuper AND r.rolname !~ '^t_' OR r.rolname ~ '^t_[0-9a-f]{12}_r[ow][0-9a-f]{12}$') \
        AND (r.rolname = {account} OR r.oid IN {our_roles})";
const HAS_AUDITED_TABLES: &str = "SELECT EXISTS (SELECT FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = to_regrole($1))";

/// Work that waits for a tenant's lock.
pub type Work<'a> = BoxFuture<'a, Result<(), Error>>;

/// Coordinates the catalog comparison with the step executor, so that the comparison does not report changes made by
/// steps.
pub trait TenantLocks: Send + Sync {
    /// Tenants on which a step ran at any time after `since`.
    fn touched_since(&self, since: Instant) -> BTreeSet<TenantId>;

    /// Runs the read-only `work` while no step runs on the tenant.
    fn while_no_step_runs<'a>(&'a self, tenant: &'a TenantId, work: Work<'a>) -> Work<'a>;
}

/// Detects changes to the logging settings. Also detects catalog changes that are missing from the log.
pub struct Watcher {
    host: Host,
    locks: Arc<dyn TenantLocks>,
    comparison: Comparison,
    /// The problems that the last check found.
    wrong: BTreeSet<String>,
    /// The roles that had the settings for statement logging at the last check.
    logged_roles: BTreeSet<String>,
}

impl Watcher {
    pub fn new(host: Host, locks: Arc<dyn TenantLocks>) -> Watcher {
        Watcher {
            host,
            locks,
            comparison: Comparison::default(),
            wrong: BTreeSet::new(),
            logged_roles: BTreeSet::new(),
        }
    }

    pub async fn run(mut self) {
        let host = self.host.clone();
        let compare_every = Duration::from_secs(host.settings().audit.compare_every_s);
        let (mut mode, mut compared) = (host.watch_mode(), None::<Instant>);
        loop {
            if host.postmaster().is_ready() {
                log_failure(timeout(CHECK_TIMEOUT, self.check_settings()).await);
                if host.mode() == Mode::Primary && compared.is_none_or(|at| at.elapsed() >= compare_every) {
                    compared = Some(Instant::now());
                    log_failure(timeout(CHECK_TIMEOUT, self.compare_catalogs()).await);
                }
            }
            self.report_unlogged_changes();
            if timeout(CHECK_EVERY.min(compare_every), mode.changed()).await.is_ok() {
                // Start afresh after a change of mode. Another member may have been the primary meanwhile, and the
                // statements that ran there are not in this member's log.
                (compared, self.logged_roles) = (None, BTreeSet::new());
                self.comparison.forget_snapshots();
            }
        }
    }

    /// Compares the catalogs with their state at the previous call.
    pub async fn compare_catalogs(&mut self) -> Result<(), Error> {
        let mode = self.host.watch_mode();
        let result = self.comparison.compare(&self.host, &*self.locks).await;
        if mode.has_changed().unwrap_or(true) {
            self.comparison = Comparison::default();
        }
        result
    }

    /// Reports the catalog differences that the log does not explain. Returns the number of differences that must wait
    /// until more of the log is read.
    pub fn report_unlogged_changes(&mut self) -> usize {
        self.comparison.report(self.host.auditing())
    }

    pub async fn check_settings(&mut self) -> Result<(), Error> {
        let host = self.host.clone();
        let auditing = host.auditing();
        let loaded = sqlx::query_scalar("SELECT current_setting('shared_preload_libraries')");
        let loaded: String = loaded.fetch_one(host.server()).await?;
        auditing.has_pgaudit.store(settings::has_pgaudit(&loaded), Ordering::Relaxed);
        reopen_removed_log(&host).await?;

        let mut wrong = wrong_settings(&host).await?;
        if !settings::has_pgaudit(&loaded)
            && sqlx::query_scalar(HAS_AUDITED_TABLES).bind(AUDIT_ROLE).fetch_one(host.server()).await?
        {
            wrong.insert("a channel audits tables on this server, which runs without pgaudit".to_owned());
        }
        let roles = sqlx::query_as(host.server().fill(ROLES)).bind(EVERY_STATEMENT).bind(FAILED_STATEMENTS);
        let roles: Vec<(String, bool)> = roles.fetch_all(host.server()).await?;
        let (logged, unlogged): (Vec<_>, Vec<_>) = roles.into_iter().partition(|(_, is_logged)| *is_logged);
        let reset = unlogged.iter().filter(|(role, _)| self.logged_roles.contains(role));
        wrong
            .extend(reset.map(|(role, _)| format!("role {} lost its settings for logging", printable(role))));
        self.logged_roles = logged.into_iter().map(|(role, _)| role).collect();

        let named = wrong.difference(&self.wrong).chain(wrong.intersection(&self.wrong));
        let detail = named.take(NAMED_MAX).cloned().collect::<Vec<_>>().join("; ");
        if !wrong.is_subset(&self.wrong) {
            auditing.report(Problem::LoggingChanged.record(detail));
        } else if !wrong.is_empty() {
            auditing.renew(Problem::LoggingChanged.name(), &detail);
        }
        self.wrong = wrong;

        if host.mode() == Mode::Primary && !unlogged.is_empty() {
            // This commit must not wait for a standby.
            let mut statements = vec!["SET LOCAL synchronous_commit = local".to_owned()];
            statements.extend(unlogged.iter().flat_map(|(role, _)| roles::log_every_statement(role)));
            host.server().in_one_transaction("postgres", &statements).await?;
            self.logged_roles.extend(unlogged.into_iter().map(|(role, _)| role));
        }
        Ok(())
    }
}

async fn wrong_settings(host: &Host) -> Result<BTreeSet<String>, Error> {
    let wants_pgaudit = host.auditing().wants_pgaudit.load(Ordering::Relaxed);
    let in_files: Vec<(String, String)> = sqlx::query_as(IN_FILES).fetch_all(host.server()).await?;
    let in_files: BTreeMap<String, String> = in_files.into_iter().collect();
    let value = |name: &str| in_files.get(name).map_or("", String::as_str);
    let mut wrong = BTreeSet::new();
    for (name, wanted) in WANTED.into_iter().filter(|(name, wanted)| value(name) != *wanted) {
        wrong.insert(format!("the configuration files do not set {name} to {wanted}"));
    }
    if wants_pgaudit && !settings::has_pgaudit(value(PRELOADED)) {
        wrong.insert("the configuration files do not load pgaudit".to_owned());
    }
    let in_catalog =
        sqlx::query_as(host.server().fill(IN_CATALOG)).bind(EVERY_STATEMENT).bind(FAILED_STATEMENTS);
    let in_catalog: Vec<(String, String)> = in_catalog.fetch_all(host.server()).await?;
    for (name, owner) in in_catalog {
        let name = settings::watched(&name);
        wrong.extend(name.map(|name| format!("{} has its own value of {name}", printable(&owner))));
    }
    Ok(wrong)
}

/// Reopens the log if its file was removed. PostgreSQL would otherwise write to that file until its next rotation.
async fn reopen_removed_log(host: &Host) -> Result<(), Error> {
    let data_dir = &host.settings().data_dir;
    let current = std::fs::read_to_string(data_dir.join("current_logfiles")).unwrap_or_default();
    let file = current.lines().find_map(|line| line.strip_prefix("jsonlog "));
    if file.is_some_and(|file| !data_dir.join(file).exists()) {
        if !data_dir.join("log").exists() {
            host.installation().make_owned_folder(&data_dir.join("log"), 0o700)?;
        }
        sqlx::query("SELECT pg_rotate_logfile()").execute(host.server()).await?;
    }
    Ok(())
}

/// Logs a failed check. The debug level is enough, because the health check already reports an unresponsive server.
fn log_failure<E: std::fmt::Debug>(result: Result<Result<(), Error>, E>) {
    if !matches!(result, Ok(Ok(()))) {
        debug!(error = ?result.map(Result::err), "a check of PostgreSQL's auditing failed");
    }
}
