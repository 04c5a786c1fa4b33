//! A client-side handle to a PostgreSQL server. It opens admin sessions, and the sessions of migrations and dumps.

mod admin_pool;
pub mod adopted;
pub mod bugs;
pub mod capabilities;
mod closed;
pub mod connector;
mod facts;
pub(crate) mod fence;
pub mod foreign;
pub(crate) mod jit;
pub mod own_sessions;
pub mod settings;
pub(crate) mod sharing;
mod stale_backends;
pub(crate) mod startup;
pub mod stream;
pub mod time_settings;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use reeve_domain::TenantId;
use reeve_pki::relay;
use sqlx::postgres::{PgConnectOptions, PgDatabaseError};
use sqlx::{ConnectOptions, PgConnection};
use zeroize::Zeroizing;

use self::admin_pool::AdminPool;
use self::adopted::AdoptedNames;
use self::capabilities::{Capabilities, Capability};
use self::connector::{Connector, DUMP_ROLE, Transport};
use self::facts::Facts;
use self::fence::Fence;
use self::settings::{OPTIONAL, SessionSettings};
use self::sharing::Sharing;
use crate::error::{Error, sqlstate_of};
use crate::identifiers::{self, Ident, RoleSuffix};
use crate::redact::Names;
use crate::{marks, scram};

const TIMEOUT: Duration = Duration::from_secs(10);
/// How many times a login is polled before it yields to other tasks.
const POLLS_PER_TURN: usize = 64;
/// The interval between checks for blocking sessions. A session that releases its lock before the next check is not
/// terminated.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL needs a moment to free a closed session's connection slot.
const SLOT_FREE_AFTER: Duration = Duration::from_millis(100);
/// How long a dump or a load waits for a lock.
pub(crate) const BULK_LOCK_TIMEOUT: &str = "30s";
const STARTS_OR_STOPS: &str = "57P03";
/// Terminates the sessions that block session `$1`, even those that are still logging in and have no user name yet.
/// Spares the agent's own sessions and PostgreSQL's background processes.
const END_BLOCKERS: &str = "SELECT pg_terminate_backend(b.pid) FROM unnest(pg_blocking_pids($1)) AS b (pid) \
    LEFT JOIN pg_stat_activity a ON a.pid = b.pid WHERE b.pid > 0 AND a.usename IS DISTINCT FROM session_user \
    AND coalesce(a.backend_type, 'client backend') = 'client backend'";
/// Like [`END_BLOCKERS`], for a shared server. It terminates only the sessions of this cluster's tenants.
const END_OUR_BLOCKERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE pid = ANY (pg_blocking_pids($1)) AND usesysid IN {our_roles}";

/// The first word of the `application_name` of the probe sessions that the agent opens with a tenant's login.
pub const PROBE: &str = "reeve-probe";

/// An SQL statement in which names and values are already quoted.
pub type Statement = String;

/// A handle to one PostgreSQL server. Cheap to clone.
///
/// `&Server` is also a sqlx executor, which runs one query as the admin account in the database `postgres`.
#[derive(Clone)]
pub struct Server {
    connectors: Arc<Connectors>,
    facts: Arc<Mutex<Facts>>,
    sharing: Option<Arc<Sharing>>,
    /// Set on an external server, except in a read-only handle from [`Server::observer`].
    fence: Option<Arc<Fence>>,
    admin_pool: Arc<AdminPool>,
    /// The pool of [`Server::observer`]. In a handle without a fence, it is the same as `admin_pool`.
    observer_pool: Arc<AdminPool>,
    reserved: Arc<Mutex<Option<PgConnection>>>,
    names: Names,
    adopted: AdoptedNames,
    plain_passwords: bool,
    jobs: Arc<AtomicUsize>,
    time_settings: time_settings::Cache,
}

/// A linked list of connectors, oldest first. A password change or an upgrade appends a new connector. The list only
/// grows, so that callers can borrow the newest connector without a lock.
struct Connectors(Connector, OnceLock<Box<Connectors>>);

impl Server {
    /// Creates a handle without opening a connection.
    pub fn new(connector: Connector, capabilities: Capabilities) -> Server {
        let facts = Facts { capabilities, tried: None, provider: "", sees_tls: true, accepts_optional: true };
        Server::with_facts(connector, facts)
    }

    fn with_facts(connector: Connector, facts: Facts) -> Server {
        let admin_pool = Arc::new(AdminPool::empty());
        Server {
            connectors: Arc::new(Connectors(connector, OnceLock::new())),
            facts: Arc::new(Mutex::new(facts)),
            sharing: None,
            fence: None,
            observer_pool: admin_pool.clone(),
            admin_pool,
            reserved: Arc::default(),
            names: Names::default(),
            adopted: AdoptedNames::default(),
            plain_passwords: false,
            jobs: Arc::new(AtomicUsize::new(2)),
            time_settings: time_settings::Cache::default(),
        }
    }

    /// Logs in, and measures the server's version and the account's capabilities.
    pub async fn measure(connector: Connector) -> Result<Server, Error> {
        let (major, facts) = facts::measure(&connector, None).await?;
        Ok(Server::with_facts(Connector { major, ..connector }, facts))
    }

    /// Repeats [`Server::measure`], updates all clones of this handle, and returns the major version.
    pub async fn remeasure(&self) -> Result<u32, Error> {
        let known = *self.facts.lock();
        let (major, facts) = facts::measure(self.connector(), Some(known)).await?;
        *self.facts.lock() = facts;
        if major != self.connector().major {
            self.change_connector(|connector| connector.major = major);
        }
        Ok(major)
    }

    /// Chooses whether role statements carry passwords as plain text, for a server that refuses SCRAM verifiers.
    pub fn with_plain_passwords(self, plain_passwords: bool) -> Server {
        Server { plain_passwords, ..self }
    }

    /// Sets how many sessions dump, load or compare one database at once, in all clones of this handle.
    pub fn set_jobs(&self, jobs: usize) {
        self.jobs.store(jobs.max(1), Ordering::Relaxed);
    }

    pub(crate) fn jobs(&self) -> usize {
        self.jobs.load(Ordering::Relaxed)
    }

    pub fn has_plain_passwords(&self) -> bool {
        self.plain_passwords
    }

    /// The value of a role statement's `PASSWORD` option: a SCRAM verifier, unless the server needs plain passwords.
    pub fn password_value(&self, password: &str) -> String {
        match self.plain_passwords {
            true => password.to_owned(),
            false => scram::verifier(password),
        }
    }

    /// Like [`Server::password_value`], with a [`scram::quick_verifier`].
    pub(crate) fn quick_password_value(&self, password: &str) -> String {
        match self.plain_passwords {
            true => password.to_owned(),
            false => scram::quick_verifier(password),
        }
    }

    /// Sets the account's password for future logins, in all clones of this handle.
    pub fn set_password(&self, new: Zeroizing<String>) {
        if self.connector().password_of(&self.connector().account).is_none_or(|old| old == new) {
            return;
        }
        self.change_connector(move |connector| {
            if let Transport::Tls { password, .. } = &mut connector.transport {
                password.clone_from(&new);
            }
        });
    }

    fn change_connector(&self, change: impl Fn(&mut Connector)) {
        loop {
            let Connectors(newest, next) = self.newest();
            let mut changed = newest.clone();
            change(&mut changed);
            if next.set(Box::new(Connectors(changed, OnceLock::new()))).is_ok() {
                return;
            }
        }
    }

    fn newest(&self) -> &Connectors {
        let mut newest = &*self.connectors;
        while let Some(next) = newest.1.get() {
            newest = next;
        }
        newest
    }

    /// A handle to a physical copy of this server at another address. The copy is a read replica, or a server that was
    /// recovered to a point in time. Sessions on the copy do not need the group's lock.
    pub fn copy_at(&self, transport: Transport, port: u16) -> Server {
        let connector = Connector { transport, port, ..self.connector().clone() };
        let facts = *self.facts.lock();
        Server {
            names: self.names.clone(),
            adopted: self.adopted.clone(),
            sharing: self.sharing.clone(),
            plain_passwords: self.plain_passwords,
            jobs: self.jobs.clone(),
            ..Server::with_facts(connector, facts)
        }
    }

    pub fn connector(&self) -> &Connector {
        &self.newest().0
    }

    pub fn capabilities(&self) -> Capabilities {
        let measured = self.facts.lock().capabilities;
        match self.plain_passwords {
            // The server salts a plain password itself, so the agent has no verifier to compare. And the target of
            // an online move needs `ReplicationRole` for a login whose password the source sends only as a verifier.
            true => measured.without(Capability::ReadVerifiers).without(Capability::ReplicationRole),
            false => measured,
        }
    }

    /// "rds", "aurora", "cloud-sql" or "azure". Empty for any other server.
    pub fn provider(&self) -> &'static str {
        self.facts.lock().provider
    }

    /// False if TLS ends at a proxy in front of PostgreSQL, so that `pg_stat_ssl` does not describe the clients'
    /// connections.
    pub fn sees_tls(&self) -> bool {
        self.facts.lock().sees_tls
    }

    pub(crate) fn admin_settings(&self) -> SessionSettings {
        self.with_optional(SessionSettings::admin(self.connector().major, self.capabilities()))
    }

    /// Adds the optional settings, if this server accepts them. Use it for a session that may run long statements.
    pub fn with_optional(&self, settings: SessionSettings) -> SessionSettings {
        let is_accepted = self.facts.lock().accepts_optional;
        if is_accepted { settings.with(OPTIONAL) } else { settings }
    }

    /// The cached names from the server's catalogs. These names need not be redacted in messages and records.
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// Holds one admin session outside the pool, so that the agent can still query the server when new logins fail.
    /// The session is closed when the server begins to stop, because a smart shutdown would wait for the session to
    /// end.
    pub fn reserved_session(&self) -> &Mutex<Option<PgConnection>> {
        &self.reserved
    }

    /// The options for a session without a statement timeout, such as that of a dump or a load. If `role` is
    /// [`DUMP_ROLE`], the session uses the database's dump login.
    pub fn bulk_options(&self, role: &str, database: &str) -> PgConnectOptions {
        let connector = self.connector();
        let settings = match role == connector.account {
            true => self.admin_settings(),
            false => self.with_optional(SessionSettings::unprivileged(connector.major)),
        };
        let settings = settings.with([("lock_timeout", BULK_LOCK_TIMEOUT)]);
        let options = match self.dump_password(database).filter(|_| role == DUMP_ROLE) {
            Some(password) => {
                // This login may lack BYPASSRLS, so a policy must raise an error instead of hiding rows.
                let settings = settings.with([("row_security", "off")]);
                let options = connector.options(settings, &self.dump_role(database), database);
                options.password(&password)
            }
            None => connector.options(settings, role, database),
        };
        match self.is_external() && role == connector.account {
            true => options.application_name(&self.admin_session_name()),
            false => options.application_name("reeve-backup"),
        }
    }

    fn admin_session_name(&self) -> String {
        match (self.external_sharing(), &self.fence) {
            (None, _) => "reeve-agent".to_owned(),
            (Some(sharing), Some(_)) => sharing.session_name("agent"),
            (Some(sharing), None) => sharing.session_name("observer"),
        }
    }

    /// Opens a new admin session in a database. Such a session never runs code that a tenant wrote.
    pub async fn control(&self, database: &str) -> Result<PgConnection, Error> {
        self.open(database).await.map_err(Error::of_login)
    }

    /// Like [`Server::control`], for a database that is being adopted or released, and so may not be Reeve's.
    pub(crate) async fn control_of_any_owner(&self, database: &str) -> Result<PgConnection, Error> {
        self.refuse_if_lost()?;
        let opened = self.log_in(database, self.admin_settings(), &self.admin_session_name()).await;
        let mut session = opened.map_err(Error::of_login)?;
        self.check_session(&mut session, "postgres").await?;
        Ok(session)
    }

    pub async fn open(&self, database: &str) -> sqlx::Result<PgConnection> {
        self.open_with(database, self.admin_settings()).await
    }

    /// Opens an admin session that does not override the server's `default_transaction_read_only`. The session is
    /// therefore read-only whenever clients' sessions are read-only.
    pub async fn control_as_configured(&self) -> Result<PgConnection, Error> {
        let own = self.admin_settings().without("default_transaction_read_only");
        self.open_with("postgres", own).await.map_err(Error::of_login)
    }

    /// Like [`Server::control_as_configured`], but uses `name` as the `application_name`, and does not check that this
    /// agent holds the group's lock.
    pub(crate) async fn open_for_lock(&self, name: &str) -> Result<PgConnection, Error> {
        let own = self.admin_settings().without("default_transaction_read_only");
        self.log_in("postgres", own, name).await.map_err(Error::of_login)
    }

    async fn open_with(&self, database: &str, own: SessionSettings) -> sqlx::Result<PgConnection> {
        self.refuse_if_lost()?;
        let mut session = self.log_in(database, own, &self.admin_session_name()).await?;
        self.check_session(&mut session, database).await?;
        Ok(session)
    }

    async fn log_in(&self, database: &str, own: SessionSettings, name: &str) -> sqlx::Result<PgConnection> {
        let own = own.with([
            // Shorter than any step's timeout, so that a statement does not keep running after its step gives up.
            ("statement_timeout", "50s"),
            ("idle_in_transaction_session_timeout", "10min"),
            // Do not cache plans. A session is reused while the catalogs grow, and a plan made for small catalogs
            // would become slow.
            ("plan_cache_mode", "force_custom_plan"),
        ]);
        let options = self.connector().options(own, &self.connector().account, database);
        let options = options.application_name(name);
        let opened = connect(&options).await;
        if opened.as_ref().err().and_then(sqlstate_of).is_some_and(|code| code == STARTS_OR_STOPS) {
            self.reserved.lock().take();
        }
        if opened.is_ok() || !self.admin_pool.close_all() {
            return opened;
        }
        // The pool's idle sessions may have caused the failure: they occupy connection slots, and they delay a smart
        // shutdown. `close_all` above has closed them. Wait for them to exit, and try again.
        tokio::time::sleep(SLOT_FREE_AFTER).await;
        connect(&options).await
    }

    /// Logs in as the tenant's migration role, with the temporary password of the current job.
    pub async fn as_migrator(&self, tenant: &TenantId, password: &str) -> Result<PgConnection, Error> {
        let settings = self.with_optional(SessionSettings::migration(self.connector().major));
        // A notice may hold row data, and sqlx would write it to the agent's log.
        let settings = settings.with([("client_min_messages", "error")]);
        // Reeve's own statements need this value. A file gets the tenant's; see `schema::strings`.
        let settings = settings.with([("standard_conforming_strings", "on")]);
        let (role, database) = (Ident::role(tenant, RoleSuffix::Mig), self.database(tenant));
        let options = self.connector().options(settings, role.as_str(), database.as_str());
        let options = options.password(password).application_name("reeve-migrate");
        let time = Box::pin(self.time_settings(&options)).await?;
        let options = options.options([("reeve.standard_strings", &time.standard_strings)]);
        let mut session = connect(&time.added_to(options)).await.map_err(Error::of_login)?;
        sqlx::raw_sql(jit::OFF).execute(&mut session).await?;
        self.check_session(&mut session, database.as_str()).await?;
        Ok(session)
    }

    /// Runs the agent's statements in one transaction, with a short lock timeout. If the account may change the log
    /// settings, password verifiers are kept out of PostgreSQL's log.
    pub async fn in_one_transaction(&self, database: &str, statements: &[Statement]) -> Result<(), Error> {
        self.run(database, self.transaction(statements)).await
    }

    /// Like `in_one_transaction`, but terminates blocking sessions.
    pub async fn execute_ending_blockers(
        &self,
        database: &str,
        statements: &[Statement],
    ) -> Result<(), Error> {
        self.run_ending_blockers(database, self.transaction(statements)).await
    }

    /// Like `execute_ending_blockers` in the database `postgres`, but runs `work` at the same time, and commits only
    /// once `work` has succeeded.
    pub async fn execute_ending_blockers_during(
        &self,
        statements: &[Statement],
        work: BoxFuture<'_, Result<(), Error>>,
    ) -> Result<(), Error> {
        let mut session = self.acquire("postgres").await.map_err(Error::of_login)?;
        let script = self.open_transaction(statements);
        tokio::try_join!(self.run_script_ending_blockers(&mut session, "postgres", script), work)?;
        sqlx::raw_sql("COMMIT").execute(&mut session).await?;
        self.release("postgres", session).await;
        Ok(())
    }

    /// Runs one statement that cannot run in a transaction, such as CREATE DATABASE.
    pub async fn execute_outside_transaction(&self, statement: Statement) -> Result<(), Error> {
        self.run("postgres", statement).await
    }

    /// Like `execute_outside_transaction`, but terminates blocking sessions. Use it for DROP DATABASE.
    pub async fn execute_outside_transaction_ending_blockers(
        &self,
        statement: Statement,
    ) -> Result<(), Error> {
        self.run_ending_blockers("postgres", statement).await
    }

    async fn run(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await.map_err(Error::of_login)?;
        self.run_script(&mut session, database, script).await?;
        self.release(database, session).await;
        Ok(())
    }

    async fn run_ending_blockers(&self, database: &str, script: String) -> Result<(), Error> {
        let mut session = self.acquire(database).await.map_err(Error::of_login)?;
        self.run_script_ending_blockers(&mut session, database, script).await?;
        self.release(database, session).await;
        Ok(())
    }

    /// Runs a script, and terminates the sessions that block it. Otherwise any tenant could block the script
    /// indefinitely. A session can lock another tenant's database or role just by naming it in a statement.
    async fn run_script_ending_blockers(
        &self,
        session: &mut PgConnection,
        database: &str,
        script: String,
    ) -> Result<(), Error> {
        let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *session).await?;
        let end = if self.is_shared() { END_OUR_BLOCKERS } else { END_BLOCKERS };
        let mut execution = pin!(self.run_script(session, database, script));
        loop {
            tokio::select! {
                result = &mut execution => return result,
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    sqlx::query(self.fill(end)).bind(pid).execute(self).await?;
                }
            }
        }
    }

    fn transaction(&self, statements: &[Statement]) -> String {
        self.open_transaction(statements) + "COMMIT"
    }

    /// A transaction's script without its `COMMIT`.
    fn open_transaction(&self, statements: &[Statement]) -> String {
        let mut script = String::from("BEGIN; ");
        if self.capabilities().has(Capability::LogSettings) {
            script.push_str("SET LOCAL log_min_error_statement = 'panic'; ");
        }
        if self.plain_passwords {
            script.push_str("SET LOCAL password_encryption = 'scram-sha-256'; ");
        }
        script.push_str("SET LOCAL lock_timeout = '1500ms';\n");
        for statement in statements {
            script.push_str(statement);
            script.push_str(";\n");
        }
        script
    }

    async fn run_script(
        &self,
        session: &mut PgConnection,
        database: &str,
        script: String,
    ) -> Result<(), Error> {
        self.refuse_foreign(session, &script).await?;
        // If the script sets a password, first turn statement logging off. That needs a separate message, because
        // PostgreSQL logs an entire message before running any of it.
        if self.capabilities().has(Capability::LogSettings)
            && let Some(announcement) = marks::announcement(&script)
        {
            sqlx::raw_sql(identifiers::ours(announcement)).execute(&mut *session).await?;
        }
        let marked = identifiers::ours(marks::with_operation(script.clone()));
        match sqlx::raw_sql(marked).execute(session).await {
            Ok(_) => Ok(()),
            // Scripts in this database work on roles and databases, and never read a tenant's data.
            Err(error) if database == "postgres" => Err(Error::of_script(error, &script)),
            Err(error) => Err(error.into()),
        }
    }
}

/// Opens a session within a time limit, and marks it as the agent's own.
pub async fn connect(options: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    let options = marks::mark(options.clone()).disable_statement_logging();
    match tokio::time::timeout(TIMEOUT, yielding_rarely(options.connect())).await {
        Ok(Ok(session)) => {
            own_sessions::note(options.get_database().unwrap_or_default());
            Ok(session)
        }
        Ok(Err(error)) => Err(without_relay(error)),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// Turns a relay's report that it cannot connect into an I/O error, because the server did not send that report.
pub fn without_relay(error: sqlx::Error) -> sqlx::Error {
    let report = error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    let report = report.filter(|report| report.routine() == Some(relay::ROUTINE));
    let cause = report.map(|report| io::Error::other(report.message().to_owned()));
    cause.map_or(error, sqlx::Error::Io)
}

/// Runs a login future, but lets it yield to other tasks only every [`POLLS_PER_TURN`] polls.
///
/// sqlx yields over 800 times while it hashes a password, and waits for all other tasks each time. If the agent is
/// short of CPU time, these waits would make every login time out.
///
/// The future must still yield sometimes. Otherwise the timeout could not interrupt a login for which the server
/// demands a huge number of hash iterations.
async fn yielding_rarely<T>(login: impl Future<Output = T>) -> T {
    let mut login = Box::pin(login);
    poll_fn(|context| {
        let mut polls = (0..POLLS_PER_TURN).map(|_| login.as_mut().poll(context));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_login_waits_for_other_tasks_only_a_few_times() {
        let mut login = pin!(yielding_rarely(async {
            for _ in 0..819 {
                yield_now().await;
            }
        }));
        let mut turns = 0;
        poll_fn(|context| {
            turns += 1;
            login.as_mut().poll(context)
        })
        .await;
        assert!((2..20).contains(&turns), "{turns}");
    }
}
