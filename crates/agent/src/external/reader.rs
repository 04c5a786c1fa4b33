//! Checks the provider's reader endpoint. Also ends sessions on that endpoint whose roles are no longer allowed to log
//! in.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::identifiers::Ident;
use reeve_database::server::connector::Transport;
use reeve_database::{Error, Server, shared};
use reeve_domain::TenantId;
use reeve_host::Mode;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{External, monitor, sessions};
use crate::config::ExternalSettings;
use crate::credentials::Login;

const PERIOD: Duration = Duration::from_millis(500);
/// How often to reconnect, since the host name may resolve to another replica each time.
const LOGIN_EVERY: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the replica has refused the account's password. That can happen if a password change has not
/// reached the replica yet. The pause is long because repeated failed logins may lock the account.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// A reader that lags behind the writer by more than this gets no clients.
const LAG_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// The reader endpoint, which need not be configured.
pub(crate) struct Reader {
    writer: Server,
    address: Option<(String, u16)>,
    /// A handle to the reader. Set only while the reader responds and is an up-to-date replica of the writer.
    usable: Mutex<Option<Arc<Server>>>,
}

impl Reader {
    pub(super) fn new(writer: Server, settings: &ExternalSettings) -> Reader {
        Reader {
            writer,
            address: settings.reader().map(|(host, port)| (host.to_owned(), port)),
            usable: Mutex::default(),
        }
    }

    /// The reader's host and port, while clients may use the reader. The host is spelled as in the reader's certificate.
    pub(super) fn usable_address(&self) -> Option<(String, u16)> {
        let (server, (host, port)) = (self.usable.lock().clone()?, self.address.as_ref()?);
        Some((server.connector().certified_name(host), *port))
    }

    /// A handle to the reader, while clients may use it.
    pub(crate) fn server(&self) -> Option<Arc<Server>> {
        self.usable.lock().clone()
    }

    /// Waits until the reader accepts a new password. If `limit` is `None`, checks once and does not wait. Returns
    /// lines for the step's proof.
    pub(crate) async fn wait_for_login(
        &self,
        tenant: &TenantId,
        login: &Login,
        limit: Option<Duration>,
    ) -> Result<Vec<String>, Error> {
        let role = &Ident::role(tenant, login.slot.ending());
        let accepts = |server: Arc<Server>| async move {
            // Check the catalog before trying to log in, because a provider may lock a role after failed logins.
            if !can_log_in(&server, role).await? {
                return Ok(false);
            }
            match sessions::log_in(&server, tenant, login.slot.ending(), &login.password).await {
                Err(error) if error.code() != sessions::NO_CONNECT && !error.is_full() => Err(error),
                _ => Ok(true),
            }
        };
        self.wait("accepts the new password", limit, accepts).await
    }

    /// Waits until the reader refuses a login that was disabled. Then ends that login's sessions on the reader.
    pub(crate) async fn wait_for_retirement(
        &self,
        role: &Ident,
        limit: Option<Duration>,
    ) -> Result<Vec<String>, Error> {
        let refuses = |server: Arc<Server>| async move {
            if can_log_in(&server, role).await? {
                return Ok(false);
            }
            sessions::end_all_of(&server, std::slice::from_ref(role)).await?;
            Ok(true)
        };
        self.wait("refuses the former login, whose sessions have ended", limit, refuses).await
    }

    async fn wait<F: Future<Output = Result<bool, Error>>>(
        &self,
        what: &str,
        limit: Option<Duration>,
        holds: impl Fn(Arc<Server>) -> F,
    ) -> Result<Vec<String>, Error> {
        if self.address.is_none() {
            return Ok(vec!["the provider's replicas: not checked".to_owned()]);
        }
        let until = Instant::now() + limit.unwrap_or_default();
        loop {
            let Some(server) = self.usable.lock().clone() else {
                return Ok(vec!["reader endpoint: not checked, since it is not in use".to_owned()]);
            };
            let (why, pause) = match timeout(TIMEOUT, holds(server)).await {
                Ok(Ok(true)) => return Ok(vec![format!("reader endpoint: {what}")]),
                Ok(Ok(false)) => ("it is behind".to_owned(), POLL),
                Ok(Err(error)) => (error.to_string(), TIMEOUT),
                Err(_) => ("it does not answer".to_owned(), POLL),
            };
            if limit.is_none() {
                return Ok(vec![format!("reader endpoint: {why}; the step did not wait for it")]);
            }
            if Instant::now() >= until {
                return Err(Error::retry("STANDBY_BEHIND", format!("reader endpoint: {why}")));
            }
            sleep(pause).await;
        }
    }

    /// Creates a handle to the reader, with the account's current password. `None` if no reader is configured.
    fn connect(&self) -> Option<Server> {
        let (host, port) = self.address.clone()?;
        let mut transport = self.writer.connector().transport.clone();
        if let Transport::Tls { host: writer, .. } = &mut transport {
            *writer = host;
        }
        Some(self.writer.copy_at(transport, port))
    }
}

pub(super) async fn run(external: External) {
    let reader = external.reader();
    let (mut problem, mut awaited) = (None, None);
    while let Some(server) = reader.connect().map(Arc::new) {
        let Err(error) = serve(&external, &server, &mut awaited).await else {
            if problem.take().is_some() {
                info!("the reader endpoint can be used again");
            }
            continue;
        };
        *reader.usable.lock() = None;
        if problem.as_ref() != Some(&error) {
            warn!(%error, "the reader endpoint is not used; reads go to the writer");
        }
        sleep(if error.code() == monitor::WRONG_PASSWORD { REFUSED_PAUSE } else { PERIOD * 2 }).await;
        problem = Some(error);
    }
}

/// Checks the reader, and then polls its sessions until it is time to reconnect. Ends each session whose role is no
/// longer allowed to log in.
async fn serve(
    external: &External,
    server: &Arc<Server>,
    awaited: &mut Option<Position>,
) -> Result<(), Error> {
    let began = Instant::now();
    let silent = |_| Error::retry("CONNECTION", "it does not answer");
    let identifier = external.health().system_identifier;
    timeout(TIMEOUT, check_origin(server, &identifier)).await.map_err(silent)??;
    // A reader that gets no new clients may still have sessions, so poll those whatever its lag.
    let lag = check_lag(external, server, awaited).await;
    while began.elapsed() < LOGIN_EVERY {
        timeout(TIMEOUT, sweep(external, server)).await.map_err(silent)??;
        *external.reader().usable.lock() = lag.is_ok().then(|| server.clone());
        sleep(PERIOD).await;
    }
    lag
}

/// The bounds of a snapshot on the writer, which the reader must reach within `LAG_MAX`.
#[derive(Clone, Copy)]
struct Position {
    xmin: i64,
    xmax: i64,
    read_at: Instant,
    /// How often the writer had started by then.
    starts: u32,
}

/// Fails if the reader is too far behind, or if its lag cannot be measured. Once the reader reaches `awaited`, sets
/// `awaited` to the writer's current position.
async fn check_lag(
    external: &External,
    server: &Server,
    awaited: &mut Option<Position>,
) -> Result<(), Error> {
    let not_checked = |error: Error| error.of("its lag cannot be checked");
    let (xmin, xmax) = snapshot_bounds(server).await.map_err(not_checked)?;
    let starts = external.starts();
    let former = awaited.filter(|position| position.starts == starts);
    // After a long stall, the reader counts as current only once it has also reached a recent position.
    let is_late = former.is_some_and(|position| position.read_at.elapsed() >= LAG_MAX);
    if former.is_none_or(|position| xmin >= position.xmin && xmax >= position.xmax) {
        *awaited = match snapshot_bounds(external.observer()).await {
            Ok((xmin, xmax)) => Some(Position { xmin, xmax, read_at: Instant::now(), starts }),
            Err(error) if error.is_permanent() => return Err(not_checked(error)),
            // Keep the reader in use, because reads could not go to a writer that is down.
            Err(error) => {
                if awaited.is_some() {
                    warn!(%error, "the reader endpoint's lag is not checked until the writer answers");
                }
                None
            }
        };
    }
    match is_late {
        true => Err(Error::retry("STANDBY_BEHIND", "it is more than 30 s behind")),
        false => Ok(()),
    }
}

/// The `xmin` and `xmax` of a new snapshot. Both advance as transactions end, and on a replica as it replays their
/// ends. They are used instead of WAL positions, which Aurora does not report. The query uses no transaction ID.
async fn snapshot_bounds(server: &Server) -> Result<(i64, i64), Error> {
    let query = sqlx::query_as::<_, (i64, i64)>(
        "SELECT pg_snapshot_xmin(s)::text::bigint, pg_snapshot_xmax(s)::text::bigint FROM pg_current_snapshot() s",
    );
    let bounds = timeout(TIMEOUT, query.fetch_one(server)).await;
    Ok(bounds.map_err(|_| Error::retry("CONNECTION", "it does not answer"))??)
}

async fn check_origin(server: &Server, writers_identifier: &str) -> Result<(), Error> {
    let mut session = server.acquire("postgres").await?;
    let (identifier, _) = monitor::identity(&mut session).await?;
    server.release("postgres", session).await;
    match identifier == writers_identifier && shared::has_claim(server).await? {
        true => Ok(()),
        false => Err(Error::retry("ANOTHER_SERVER", "it is not a replica of the writer endpoint's server")),
    }
}

async fn sweep(external: &External, server: &Server) -> Result<(), Error> {
    if !sqlx::query_scalar::<_, bool>("SELECT pg_is_in_recovery()").fetch_one(server).await? {
        return Err(Error::retry("ANOTHER_SERVER", "it accepts writes, so it is not a replica"));
    }
    if external.mode() == Mode::Primary {
        let (tenants, is_fenced) = external.admission().blocked();
        sessions::end_blocked(server, &tenants, is_fenced, true).await?;
        external.admission().end_old_sessions(server).await?;
        if external.admission().has_adopted() {
            sessions::end_refused_old(server).await?;
        }
    }
    Ok(())
}

async fn can_log_in(server: &Server, role: &Ident) -> Result<bool, Error> {
    let query = sqlx::query_scalar("SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1 AND rolcanlogin)");
    Ok(query.bind(role.as_str()).fetch_one(server).await?)
}
