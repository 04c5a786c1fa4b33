//! Checks twice a second whether the external server can be used. Detects restarts, failovers and password changes.
//!
//! Only a new login shows where the host name points now, and whether the password and the CA still work. So the
//! monitor replaces its session every few seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::online::server_settings;
use reeve_database::roles::admin_option;
use reeve_database::server::connector::Transport;
use reeve_database::{Error, Server, shared};
use reeve_host::handle::ServerHealth;
use reeve_proto::backoff::Backoff;
use sqlx::{Connection, PgConnection};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::External;
use crate::account;
use crate::config::ExternalSettings;

const PERIOD: Duration = Duration::from_millis(500);
const LOGIN_EVERY: Duration = Duration::from_secs(5);
const MEASURE_EVERY: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// After this many failed logins in a row, the server counts as down even if the open session still works. The agent
/// then cancels its running steps. The limit is above 1, so that a single failed login does not cancel a long backup.
const FAILED_LOGINS_MAX: u32 = 3;
/// The pause between login attempts with a password that the server has refused. A provider may lock the account after
/// several failed attempts.
pub(super) const LOGIN_PAUSE_MIN: Duration = Duration::from_secs(5);
pub(super) const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The pause between reads of the password's source, which may be Vault.
const READ_PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const READ_PAUSE_MAX: Duration = Duration::from_secs(15);
pub(super) const WRONG_PASSWORD: &str = "28P01";

const STATE: &str = "SELECT split_part(current_setting('server_version'), ' ', 1), \
    (extract(epoch FROM pg_postmaster_start_time()) * 1e6)::bigint::text, \
    pg_is_in_recovery() OR current_setting('default_transaction_read_only')::bool, \
    ARRAY[count(*), count(*) FILTER (WHERE state = 'idle'), count(*) FILTER (WHERE state LIKE 'idle in%'), \
        current_setting('max_connections')::bigint, (SELECT max(age(datfrozenxid)) FROM pg_database)] \
    FROM pg_stat_activity WHERE backend_type = 'client backend'";
/// Aurora refuses `pg_control_checkpoint()` unless its `wal_level` is `logical`.
const IDENTITY: &str = "SELECT system_identifier::text, \
    CASE WHEN to_regproc('aurora_version') IS NULL THEN (pg_control_checkpoint()).timeline_id ELSE 0 END::bigint \
    FROM pg_control_system()";
const MAY_READ_IDENTITY: &str = "SELECT has_function_privilege('pg_control_system()', 'EXECUTE') \
    AND has_function_privilege('pg_control_checkpoint()', 'EXECUTE')";

/// The server's version, its start time, whether it is read-only, and the counters of [`ServerHealth`].
type State = (String, String, bool, [i64; 5]);

/// The result of a check. While `problem` is set, the facts about the server are from the last successful check.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub problem: Option<String>,
    pub health: ServerHealth,
    /// The start time of the writable server. A new value shows that the server has restarted or failed over.
    pub incarnation: String,
    pub starts: u32,
    pub major: u32,
    pub ca_pem: Arc<str>,
    /// The server's values of the settings that a move compares. Empty until they have been read.
    pub settings: BTreeMap<String, String>,
    /// Whether `problem` is that the account may not alter Reeve's roles.
    pub lacks_admin_option: bool,
    /// When the last check with a new login began.
    pub logged_in_at: Option<Instant>,
    /// When a check last found a problem, a new `incarnation` or a refused password.
    pub disturbed_at: Option<Instant>,
}

pub(super) struct Monitor {
    server: Server,
    settings: ExternalSettings,
    session: Option<PgConnection>,
    seen: Observation,
    measured_at: Option<Instant>,
    is_claimed: bool,
    failed_logins: u32,
    refusal: Option<Refusal>,
}

/// The server has refused the account's password.
struct Refusal {
    /// The password that was last read and tried. Its source is a file, an environment variable or Vault.
    tried: Option<Zeroizing<String>>,
    why: String,
    logins: Backoff,
    reads: Backoff,
}

impl Monitor {
    pub(super) fn new(server: Server, settings: ExternalSettings) -> Monitor {
        Monitor {
            seen: Observation { major: server.connector().major, ..Observation::default() },
            server,
            settings,
            session: None,
            measured_at: None,
            is_claimed: false,
            failed_logins: 0,
            refusal: None,
        }
    }

    pub(super) async fn run(mut self, external: External) {
        loop {
            let is_asked = timeout(PERIOD, external.0.check_now.notified()).await.is_ok();
            let seen = self.check(is_asked, external.admission().has_tenants()).await;
            external.0.observation.send_replace(seen);
            external.server().close_old_sessions();
        }
    }

    /// Runs one check. Set `has_tenants` if the registry has placed tenants on this group. The check then fails unless
    /// the server has the objects that mark it as this group's server.
    pub(super) async fn check(&mut self, must_log_in: bool, has_tenants: bool) -> Observation {
        let checked = self.try_check(must_log_in, has_tenants).await;
        let problem = checked.err().map(|error| error.to_string());
        match &problem {
            _ if problem == self.seen.problem => {}
            Some(why) => warn!(why, "the external server cannot be used"),
            None => info!("the external server can be used again"),
        }
        if problem.is_some() {
            self.seen.disturbed_at = Some(Instant::now());
            // Drop the session, since the host name may point to another server by the next check.
            (self.session, self.measured_at) = (None, None);
        }
        self.seen.problem = problem;
        self.seen.clone()
    }

    async fn try_check(&mut self, must_log_in: bool, has_tenants: bool) -> Result<(), Error> {
        let is_due = self.seen.logged_in_at.is_none_or(|at| at.elapsed() >= LOGIN_EVERY);
        let open = match must_log_in || is_due || self.failed_logins > 0 {
            true => None,
            false => self.read_state().await.ok(),
        };
        let state = match open {
            Some(state) => state,
            None => self.reread_state().await?,
        };
        let (version, incarnation, is_read_only, counters) = state;
        if is_read_only {
            return Err(Error::retry("25006", "the server is read-only"));
        }
        let is_new = incarnation != self.seen.incarnation;
        let is_old = self.measured_at.is_none_or(|at| at.elapsed() >= MEASURE_EVERY);
        if is_new || is_old || has_tenants && !self.is_claimed {
            in_time(self.measure()).await?;
        }
        if has_tenants && !self.is_claimed {
            return Err(another_server());
        }
        if is_new {
            (self.seen.incarnation, self.seen.starts) = (incarnation, self.seen.starts + 1);
            self.seen.disturbed_at = Some(Instant::now());
        }
        let [connections, idle, idle_in_transaction, connections_limit, xid_age] =
            counters.map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        self.seen.health = ServerHealth {
            version,
            is_primary: true,
            connections,
            idle,
            idle_in_transaction,
            connections_limit,
            xid_age,
            ..self.seen.health.clone()
        };
        Ok(())
    }

    /// Reads the state in the open session, and closes the session if that fails.
    async fn read_state(&mut self) -> Result<State, Error> {
        let mut session = self.session.take().ok_or_else(no_answer)?;
        let state = sqlx::query_as(STATE).fetch_one(&mut session);
        let state = timeout(QUERY_TIMEOUT, state).await.map_err(|_| no_answer())??;
        self.session = Some(session);
        Ok(state)
    }

    async fn reread_state(&mut self) -> Result<State, Error> {
        let began = Instant::now();
        let opened = self.log_in().await;
        self.seen.logged_in_at = Some(began);
        let error = match opened {
            Ok(session) => {
                self.failed_logins = 0;
                if let Some(former) = self.session.replace(session) {
                    // Use a timeout, because the former session's server may no longer respond.
                    let _ = timeout(PERIOD, former.close()).await;
                }
                // The registry passes the provider's CA certificates on to clients. Read the certificates now,
                // because the login has just proved that they work.
                self.seen.ca_pem = account::published_ca(&self.settings)?.into();
                return self.read_state().await;
            }
            Err(error) => error,
        };
        // A server that has reached its connection limit is only busy, so do not count that as a failed login.
        self.failed_logins += u32::from(!error.is_full());
        if error.code() == WRONG_PASSWORD || self.failed_logins >= FAILED_LOGINS_MAX {
            return Err(error);
        }
        self.read_state().await.map_err(|_| error)
    }

    /// Opens a session. If the server refuses the password, rereads the password from its source.
    async fn log_in(&mut self) -> Result<PgConnection, Error> {
        let mut refusal = match self.refusal.take() {
            Some(refusal) => refusal,
            None => match self.open().await {
                Err(error) if error.code() == WRONG_PASSWORD => Refusal::new(&self.server, &self.settings),
                opened => return opened,
            },
        };
        self.seen.disturbed_at = Some(Instant::now());
        let opened = match refusal.is_worth_trying(&self.server, &self.settings).await {
            true => self.open().await,
            false => Err(Error::retry(WRONG_PASSWORD, "")),
        };
        match opened {
            Ok(session) => {
                info!("the server accepts the account's password again");
                Ok(session)
            }
            Err(error) if error.code() == WRONG_PASSWORD => {
                let error = Error::retry(WRONG_PASSWORD, &refusal.why);
                self.refusal = Some(refusal);
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn open(&self) -> Result<PgConnection, Error> {
        account::refresh_ca_copy(&self.server, &self.settings)?;
        let error = match self.server.control_as_configured().await {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        if error.code() != "CONNECTION" {
            return Err(error.of(format!("cannot log in as {}", self.settings.user)));
        }
        // Connect directly to learn the cause, such as a certificate that the CA file does not cover.
        let cause = reeve_database::server::stream::open(self.server.connector()).await.err();
        let cause = cause.map_or("it does not answer".to_owned(), |error| error.to_string());
        let ExternalSettings { host, port, .. } = &self.settings;
        Err(Error::retry("CONNECTION", format!("cannot connect to {host} port {port}: {cause}")))
    }

    /// Reads the facts that rarely change: the capabilities, the major version, the names of adopted databases, and the
    /// server's identity and settings. Fails if the account may not alter Reeve's roles.
    async fn measure(&mut self) -> Result<(), Error> {
        // A pooled session may still be connected to the server that the host name pointed to before.
        self.server.close_idle_sessions();
        self.seen.major = self.server.remeasure().await?;
        self.is_claimed = shared::has_claim(&self.server).await?;
        self.server.load_adopted().await?;
        let session = self.session.as_mut().ok_or_else(no_answer)?;
        let (identifier, timeline) = identity(session).await?;
        (self.seen.health.system_identifier, self.seen.health.timeline) = (identifier, timeline);
        // Only moves need the settings, so the server stays usable without them.
        match timeout(QUERY_TIMEOUT, server_settings::read(&self.server))
            .await
            .unwrap_or_else(|_| Err(no_answer()))
        {
            Ok(settings) => self.seen.settings = settings,
            Err(error) => info!(%error, "cannot read the external server's settings"),
        }
        let remedy = admin_option::remedy(&self.server).await?;
        self.seen.lacks_admin_option = remedy.is_some();
        if let Some(remedy) = remedy {
            return Err(Error::retry("ACCOUNT", remedy));
        }
        self.measured_at = Some(Instant::now());
        Ok(())
    }
}

impl Refusal {
    /// Records that a login with the current password of `server` has just failed.
    fn new(server: &Server, settings: &ExternalSettings) -> Refusal {
        let mut logins = Backoff::between(LOGIN_PAUSE_MIN, LOGIN_PAUSE_MAX);
        logins.note(Instant::now());
        Refusal {
            tried: match &server.connector().transport {
                Transport::Tls { password, .. } => Some(password.clone()),
                Transport::Socket(_) => None,
            },
            why: refused(settings),
            logins,
            reads: Backoff::between(READ_PAUSE_MIN, READ_PAUSE_MAX),
        }
    }

    /// Rereads the password, and returns whether to try a login now. A new password is tried at once. An unchanged
    /// password is tried again only after a pause.
    async fn is_worth_trying(&mut self, server: &Server, settings: &ExternalSettings) -> bool {
        if self.reads.is_due(Instant::now()) {
            self.reads.note(Instant::now());
            match account::password(settings).await {
                Ok(password) => {
                    self.why = refused(settings);
                    if self.tried.as_ref() != Some(&password) {
                        server.set_password(password.clone());
                        self.tried = Some(password);
                        self.logins.reset();
                    }
                }
                Err(error) => {
                    self.why = format!("{}; the password cannot be reread: {error}", refused(settings))
                }
            }
        }
        let is_due = self.logins.is_due(Instant::now());
        if is_due {
            self.logins.note(Instant::now());
        }
        is_due
    }
}

/// Returns the system identifier and the timeline. If the provider does not let the account read them, returns an
/// empty string and 0.
pub(super) async fn identity(session: &mut PgConnection) -> Result<(String, u32), Error> {
    // Ask first, because a refused query would write an error to the provider's log at every check.
    if !sqlx::query_scalar::<_, bool>(MAY_READ_IDENTITY).fetch_one(&mut *session).await? {
        return Ok(Default::default());
    }
    match sqlx::query_as::<_, (String, i64)>(IDENTITY).fetch_one(session).await.map_err(Error::from) {
        Ok((identifier, timeline)) => Ok((identifier, u32::try_from(timeline).unwrap_or_default())),
        Err(error) if error.is_permanent() => Ok(Default::default()),
        Err(error) => Err(error),
    }
}

/// Runs `work` with a timeout, in case the server has vanished without closing its connections.
pub(crate) async fn in_time<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(no_answer()))
}

pub(super) fn another_server() -> Error {
    let why = "the server has none of this group's objects, although tenants are placed on it: the host name points to \
               another server, or the objects were removed; check external.host";
    Error::retry("ANOTHER_SERVER", why)
}

fn refused(settings: &ExternalSettings) -> String {
    format!(
        "the server refuses the password of {}; update it in the agent's password file, variable or Vault secret",
        settings.user
    )
}

fn no_answer() -> Error {
    Error::retry("CONNECTION", "the server does not answer")
}

#[cfg(test)]
mod tests {
    use reeve_database::server::capabilities::Capabilities;
    use reeve_database::server::connector::{Connector, Programs};

    use super::*;

    #[tokio::test]
    async fn after_a_refusal_only_a_changed_password_is_tried_at_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = ExternalSettings { password_file: Some(file.path().to_owned()), ..Default::default() };
        for (saved, is_tried) in [("refused", false), ("changed", true)] {
            std::fs::write(file.path(), saved).unwrap();
            let connector = Connector {
                transport: Transport::Tls {
                    host: "db.invalid".to_owned(),
                    ca: "/ca.crt".into(),
                    verify: settings.verify(),
                    password: Zeroizing::new("refused".to_owned()),
                },
                port: 5432,
                account: "reeve".to_owned(),
                major: 17,
                programs: Programs { bin_dir: Default::default(), run_as: None },
            };
            let server = Server::new(connector, Capabilities::of_superuser(17));
            let mut refusal = Refusal::new(&server, &settings);
            assert_eq!(refusal.is_worth_trying(&server, &settings).await, is_tried, "{saved}");
        }
    }
}
