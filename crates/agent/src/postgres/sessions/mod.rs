//! Opens sessions: admin sessions over the Unix socket, and logins as a tenant's roles.

pub(super) mod admin_pool;
mod clients;
pub(super) mod lock_watchdog;
pub(super) mod process_title;
pub(super) mod settings;
pub(super) mod stale_backends;
pub(super) mod terminate;

use std::io;
use std::pin::pin;
use std::time::Duration;

use reeve_domain::TenantId;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, PgConnection};

use self::settings::SessionSettings;
use super::identifiers::{self, Ident, RoleSuffix};
use super::{Error, Instance, sqlstate_of};
use crate::audit_log::own;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks for blocking sessions. An incidental blocker is gone by then.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL needs a moment to free a closed session's connection slot.
const SEAT_FREE_AFTER: Duration = Duration::from_millis(100);
const NOT_ADMITTED: &str = "28000";
const STARTS_OR_STOPS: &str = "57P03";
/// Terminates the sessions that block session `$1`, including one that is still logging in and has no user name. Spares
/// the agent's own sessions and PostgreSQL's background processes.
const CLEAR: &str = "SELECT pg_terminate_backend(b.pid) FROM unnest(pg_blocking_pids($1)) AS b (pid) \
    LEFT JOIN pg_stat_activity a ON a.pid = b.pid WHERE b.pid > 0 AND a.usename IS DISTINCT FROM 'ctl_agent' \
    AND coalesce(a.backend_type, 'client backend') = 'client backend'";

/// The first word of the `application_name` of the agent's sessions as a tenant.
pub const PROBE: &str = "reeve-probe";

/// A statement made of quoted parts.
pub type Statement = String;

impl Instance {
    /// A superuser's session in a database, opened now. It never runs anything that a tenant wrote.
    pub async fn control(&self, database: &str) -> Result<PgConnection, Error> {
        Ok(self.open(database).await?)
    }

    pub(super) async fn open(&self, database: &str) -> sqlx::Result<PgConnection> {
        self.open_with(database, SessionSettings::superuser(self.data_version()))
            .await
    }

    /// A superuser's session that is read-only if the server's configuration makes clients' sessions so.
    pub(super) async fn control_as_configured(&self) -> Result<PgConnection, Error> {
        let own = SessionSettings::superuser(self.data_version()).without("default_transaction_read_only");
        Ok(self.open_with("postgres", own).await?)
    }

    async fn open_with(&self, database: &str, own: SessionSettings) -> sqlx::Result<PgConnection> {
        let settings = &self.inner.settings;
        let own = own.with([
            // Shorter than any step's timeout, so that a statement does not keep running after its step gives up.
            ("statement_timeout", "50s"),
            ("idle_in_transaction_session_timeout", "10min"),
            // Sessions are reused while catalogs grow, so a plan that suited few rows must not be cached.
            ("plan_cache_mode", "force_custom_plan"),
        ]);
        let options = own
            .connect_options()
            .socket(&settings.socket_dir)
            .port(settings.port)
            .username("ctl_agent")
            .database(database)
            .application_name("reeve-agent")
            .ssl_mode(PgSslMode::Disable);
        let opened = connect(&options).await;
        if opened
            .as_ref()
            .err()
            .and_then(sqlstate_of)
            .is_some_and(|code| code == STARTS_OR_STOPS)
        {
            self.inner.lock_watchdog.close_session();
        }
        if opened.is_ok() || !self.inner.admin_pool.close_all() {
            return opened;
        }
        // Each idle session used a connection slot, and a smart shutdown waits for it.
        tokio::time::sleep(SEAT_FREE_AFTER).await;
        connect(&options).await
    }

    /// Logs in as the tenant's migration role, over the socket, with its one-job password.
    pub async fn as_migrator(&self, tenant: &TenantId, password: &str) -> Result<PgConnection, Error> {
        let settings = &self.inner.settings;
        let options = SessionSettings::migration(self.data_version())
            // A notice may hold row data, and sqlx would write it to the agent's log.
            .with([("client_min_messages", "error")])
            .connect_options()
            .socket(&settings.socket_dir)
            .port(settings.port)
            .username(Ident::role(tenant, RoleSuffix::Mig).as_str())
            .password(password)
            .database(Ident::of(tenant).as_str())
            .application_name("reeve-migrate")
            .ssl_mode(PgSslMode::Disable);
        Ok(connect(&options).await?)
    }

    /// Logs in as one of the tenant's logins, as its services do: over TLS, the server verified in full. For a blocked
    /// tenant the agent also presents its certificate.
    pub async fn as_tenant(
        &self,
        tenant: &TenantId,
        login: RoleSuffix,
        password: &str,
    ) -> Result<PgConnection, Error> {
        let settings = &self.inner.settings;
        let options = SessionSettings::unprivileged(self.data_version())
            .with([
                ("role", "none"),
                ("statement_timeout", "5s"),
                ("lock_timeout", "2s"),
            ])
            .connect_options()
            .host(settings.own_host())
            .port(settings.port)
            .username(Ident::role(tenant, login).as_str())
            .password(password)
            .database(Ident::of(tenant).as_str())
            .application_name(PROBE)
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert(&settings.tls.ca);
        let as_agent = options
            .clone()
            .ssl_client_cert(&settings.tls.agent_cert)
            .ssl_client_key(&settings.tls.agent_key);
        if self.is_blocked(tenant) {
            return Ok(connect(&as_agent).await?);
        }
        match connect(&options).await.map_err(Error::from) {
            // It may have been blocked meanwhile, or PostgreSQL has not reloaded since the block was lifted.
            Err(error) if error.code() == NOT_ADMITTED => connect(&as_agent).await.map_err(|_| error),
            opened => opened,
        }
    }

    /// Runs the agent's statements in one transaction, with short locks, and keeps passwords out of PostgreSQL's log.
    pub async fn in_one_transaction(&self, database: &str, statements: &[Statement]) -> Result<(), Error> {
        self.run(database, transaction(statements)).await
    }

    /// Like `in_one_transaction`, but terminates blocking sessions.
    pub async fn execute_ending_blockers(
        &self,
        database: &str,
        statements: &[Statement],
    ) -> Result<(), Error> {
        self.clear_the_way(database, transaction(statements)).await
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
        self.clear_the_way("postgres", statement).await
    }

    async fn run(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await?;
        say(&mut session, script).await?;
        self.release(database, session).await;
        Ok(())
    }

    /// Runs a script, and terminates the sessions that block it. Any tenant's session can lock another tenant's
    /// database and roles indefinitely by naming them.
    async fn clear_the_way(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await?;
        let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()")
            .fetch_one(&mut session)
            .await?;
        {
            let mut execution = pin!(say(&mut session, script));
            loop {
                tokio::select! {
                    result = &mut execution => break result?,
                    () = tokio::time::sleep(POLL_INTERVAL) => {
                        sqlx::query(CLEAR).bind(pid).execute(self).await?;
                    }
                }
            }
        }
        self.release(database, session).await;
        Ok(())
    }
}

fn transaction(statements: &[Statement]) -> String {
    let mut script = String::from(
        "BEGIN; SET LOCAL log_min_error_statement = 'panic'; SET LOCAL lock_timeout = '1500ms';\n",
    );
    for statement in statements {
        script.push_str(statement);
        script.push_str(";\n");
    }
    script.push_str("COMMIT");
    script
}

async fn say(session: &mut PgConnection, script: String) -> Result<(), Error> {
    // In a message of its own, since PostgreSQL logs a message before it runs any of it.
    if let Some(announcement) = own::announcement(&script) {
        sqlx::raw_sql(identifiers::ours(announcement))
            .execute(&mut *session)
            .await?;
    }
    sqlx::raw_sql(identifiers::ours(own::with_operation(script)))
        .execute(session)
        .await?;
    Ok(())
}

pub(crate) async fn connect(options: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    let options = own::mark(options.clone()).disable_statement_logging();
    match tokio::time::timeout(TIMEOUT, options.connect()).await {
        Ok(session) => session,
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}
