//! The PostgreSQL server as a client sees it: admin sessions, and the sessions of migrations and dumps.

mod admin_pool;
pub mod capabilities;
pub mod connector;
pub mod settings;
mod stale_backends;
pub mod stream;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::TenantId;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection};

use self::admin_pool::AdminPool;
use self::capabilities::{Capabilities, Capability};
use self::connector::{Connector, DUMP_ROLE, Transport};
use self::settings::SessionSettings;
use crate::error::{Error, sqlstate_of};
use crate::identifiers::{self, Ident, RoleSuffix};
use crate::marks;
use crate::redact::Names;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks for blocking sessions. An incidental blocker is gone by then.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL needs a moment to free a closed session's connection slot.
const SLOT_FREE_AFTER: Duration = Duration::from_millis(100);
/// How long a dump or a load waits for a lock.
pub(crate) const BULK_LOCK_TIMEOUT: &str = "30s";
const STARTS_OR_STOPS: &str = "57P03";
/// Terminates the sessions that block session `$1`, including one that is still logging in and has no user name. Spares
/// the agent's own sessions and PostgreSQL's background processes.
const END_BLOCKERS: &str = "SELECT pg_terminate_backend(b.pid) FROM unnest(pg_blocking_pids($1)) AS b (pid) \
    LEFT JOIN pg_stat_activity a ON a.pid = b.pid WHERE b.pid > 0 AND a.usename IS DISTINCT FROM session_user \
    AND coalesce(a.backend_type, 'client backend') = 'client backend'";

/// The first word of the `application_name` of the agent's sessions as a tenant.
pub const PROBE: &str = "reeve-probe";

/// A statement made of quoted parts.
pub type Statement = String;

/// A handle to one PostgreSQL server. Cheap to clone.
///
/// `&Server` is also a sqlx executor, which runs one query as the admin account in the database `postgres`.
#[derive(Clone)]
pub struct Server {
    connector: Arc<Connector>,
    capabilities: Capabilities,
    admin_pool: Arc<AdminPool>,
    reserved: Arc<Mutex<Option<PgConnection>>>,
    names: Names,
}

impl Server {
    /// Opens no connection yet.
    pub fn new(connector: Connector, capabilities: Capabilities) -> Server {
        Server {
            connector: Arc::new(connector),
            capabilities,
            admin_pool: Arc::new(AdminPool::empty()),
            reserved: Arc::default(),
            names: Names::default(),
        }
    }

    /// Logs in, and measures the server's version and the account's capabilities.
    pub async fn measure(mut connector: Connector) -> Result<Server, Error> {
        let options = connector.options(SessionSettings::peer(), &connector.account, "postgres");
        let mut session = connect(&options).await.map_err(|error| {
            let error = match error {
                sqlx::Error::Database(_) => Error::from(error),
                // Such as a certificate that cannot be verified, which the server's log does not explain.
                other => Error::retry("CONNECTION", other),
            };
            error.of(format!("cannot log in as {}", connector.account))
        })?;
        let major = sqlx::query_scalar("SELECT current_setting('server_version_num')::integer / 10000");
        let major: i32 = major.fetch_one(&mut session).await?;
        connector.major = major.unsigned_abs();
        let capabilities = Capabilities::measure(&mut session, connector.major).await?;
        Ok(Server::new(connector, capabilities))
    }

    /// A physical copy of this server at another address, such as one that was recovered to a point in time.
    pub fn copy_at(&self, transport: Transport, port: u16) -> Server {
        let connector = Connector {
            transport,
            port,
            ..self.connector().clone()
        };
        Server {
            names: self.names.clone(),
            ..Server::new(connector, self.capabilities)
        }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    pub fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    /// The catalog of roles that the account can read. In `pg_roles`, every password is `********`.
    fn roles_catalog(&self) -> &'static str {
        match self.capabilities.has(Capability::ReadVerifiers) {
            true => "pg_authid",
            false => "pg_roles",
        }
    }

    /// Replaces `{roles}` in Reeve's own SQL with the catalog of roles, and `{account}` with the account's name as a literal.
    pub(crate) fn fill(&self, sql: &str) -> AssertSqlSafe<String> {
        let sql = sql.replace("{roles}", self.roles_catalog());
        identifiers::ours(sql.replace("{account}", &identifiers::literal(&self.connector.account)))
    }

    pub(crate) fn admin_settings(&self) -> SessionSettings {
        SessionSettings::admin(self.connector.major, self.capabilities)
    }

    /// The names from its catalogs, which messages and records may show.
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// Holds one admin session outside the pool, for when no login succeeds. The session is closed when the server
    /// begins to stop, because a smart shutdown would wait for it.
    pub fn reserved_session(&self) -> &Mutex<Option<PgConnection>> {
        &self.reserved
    }

    /// The options for a session that may take as long as its data needs, as in a dump or a load.
    pub fn bulk_options(&self, role: &str, database: &str) -> PgConnectOptions {
        let settings = match role == self.connector.account {
            true => self.admin_settings(),
            false => SessionSettings::unprivileged(self.connector.major),
        };
        let settings = settings.with([("lock_timeout", BULK_LOCK_TIMEOUT)]);
        // If the dump role may lack BYPASSRLS, a policy must raise an error instead of hiding rows.
        let meets_policies = role == DUMP_ROLE && !self.capabilities.has(Capability::ActAsAnyRole);
        let settings = settings.with(meets_policies.then_some(("row_security", "off")));
        let options = self.connector.options(settings, role, database);
        options.application_name("reeve-backup")
    }

    /// An admin session in a database, opened now. It never runs anything that a tenant wrote.
    pub async fn control(&self, database: &str) -> Result<PgConnection, Error> {
        Ok(self.open(database).await?)
    }

    pub async fn open(&self, database: &str) -> sqlx::Result<PgConnection> {
        self.open_with(database, self.admin_settings()).await
    }

    /// An admin session that is read-only if the server's configuration makes clients' sessions so.
    pub async fn control_as_configured(&self) -> Result<PgConnection, Error> {
        let own = self.admin_settings().without("default_transaction_read_only");
        Ok(self.open_with("postgres", own).await?)
    }

    async fn open_with(&self, database: &str, own: SessionSettings) -> sqlx::Result<PgConnection> {
        let own = own.with([
            // Shorter than any step's timeout, so that a statement does not keep running after its step gives up.
            ("statement_timeout", "50s"),
            ("idle_in_transaction_session_timeout", "10min"),
            // Sessions are reused while catalogs grow, so a plan that suited few rows must not be cached.
            ("plan_cache_mode", "force_custom_plan"),
        ]);
        let options = self.connector.options(own, &self.connector.account, database);
        let options = options.application_name("reeve-agent");
        let opened = connect(&options).await;
        if opened
            .as_ref()
            .err()
            .and_then(sqlstate_of)
            .is_some_and(|code| code == STARTS_OR_STOPS)
        {
            self.reserved.lock().take();
        }
        if opened.is_ok() || !self.admin_pool.close_all() {
            return opened;
        }
        // Each idle session used a connection slot, and a smart shutdown waits for it.
        tokio::time::sleep(SLOT_FREE_AFTER).await;
        connect(&options).await
    }

    /// Logs in as the tenant's migration role, with its one-job password.
    pub async fn as_migrator(&self, tenant: &TenantId, password: &str) -> Result<PgConnection, Error> {
        let settings = SessionSettings::migration(self.connector.major)
            // A notice may hold row data, and sqlx would write it to the agent's log.
            .with([("client_min_messages", "error")]);
        let (role, database) = (Ident::role(tenant, RoleSuffix::Mig), Ident::of(tenant));
        let options = self.connector.options(settings, role.as_str(), database.as_str());
        Ok(connect(&options.password(password).application_name("reeve-migrate")).await?)
    }

    /// Runs the agent's statements in one transaction, with short locks, and keeps password verifiers out of
    /// PostgreSQL's log if the account can.
    pub async fn in_one_transaction(&self, database: &str, statements: &[Statement]) -> Result<(), Error> {
        self.run(database, self.transaction(statements)).await
    }

    /// Like `in_one_transaction`, but terminates blocking sessions.
    pub async fn execute_ending_blockers(
        &self,
        database: &str,
        statements: &[Statement],
    ) -> Result<(), Error> {
        self.run_ending_blockers(database, self.transaction(statements))
            .await
    }

    /// Runs one statement that cannot run in a transaction, such as CREATE DATABASE.
    pub async fn execute_outside_transaction(&self, statement: Statement) -> Result<(), Error> {
        self.run("postgres", statement).await
    }

    /// Like `execute_outside_transaction`, but terminates blocking sessions. For DROP DATABASE.
    pub async fn execute_outside_transaction_ending_blockers(
        &self,
        statement: Statement,
    ) -> Result<(), Error> {
        self.run_ending_blockers("postgres", statement).await
    }

    async fn run(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await?;
        self.run_script(&mut session, script).await?;
        self.release(database, session).await;
        Ok(())
    }

    /// Runs a script, and terminates the sessions that block it. Any tenant's session can lock another tenant's
    /// database and roles indefinitely by naming them.
    async fn run_ending_blockers(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await?;
        let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()")
            .fetch_one(&mut session)
            .await?;
        {
            let mut execution = pin!(self.run_script(&mut session, script));
            loop {
                tokio::select! {
                    result = &mut execution => break result?,
                    () = tokio::time::sleep(POLL_INTERVAL) => {
                        sqlx::query(END_BLOCKERS).bind(pid).execute(self).await?;
                    }
                }
            }
        }
        self.release(database, session).await;
        Ok(())
    }

    fn transaction(&self, statements: &[Statement]) -> String {
        let mut script = String::from("BEGIN; ");
        if self.capabilities.has(Capability::LogSettings) {
            script.push_str("SET LOCAL log_min_error_statement = 'panic'; ");
        }
        script.push_str("SET LOCAL lock_timeout = '1500ms';\n");
        for statement in statements {
            script.push_str(statement);
            script.push_str(";\n");
        }
        script.push_str("COMMIT");
        script
    }

    async fn run_script(&self, session: &mut PgConnection, script: String) -> Result<(), Error> {
        // In a message of its own, since PostgreSQL logs a message before it runs any of it.
        if self.capabilities.has(Capability::LogSettings)
            && let Some(announcement) = marks::announcement(&script)
        {
            sqlx::raw_sql(identifiers::ours(announcement))
                .execute(&mut *session)
                .await?;
        }
        sqlx::raw_sql(identifiers::ours(marks::with_operation(script)))
            .execute(session)
            .await?;
        Ok(())
    }
}

/// Opens a session within a time limit, and marks it as the agent's own.
pub async fn connect(options: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    let options = marks::mark(options.clone()).disable_statement_logging();
    match tokio::time::timeout(TIMEOUT, options.connect()).await {
        Ok(session) => session,
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}
