//! Connects to the server given with `--postgres`, and checks before the fleet starts that Reeve can use that server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use reeve_database::server::connector::through_relay;
use reeve_database::server::without_relay;
use reeve_pki::relay::{Ca, Target};
use reeve_pki::server_ca::{self, Verify};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, Connection, PgConnection};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::password;
use super::url::{ServerUrl, needs_ca, needs_host_name};
use crate::failure::{Exit, Failure};

/// The database that the agent connects to for its own sessions.
pub(super) const DATABASE: &str = "postgres";
const OLDEST_MAJOR: i32 = 15;
/// The timeout is long, because some providers wake a suspended server on the first connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const INVALID_PASSWORD: &str = "28P01";

const STATE: &str = "SELECT current_setting('server_version_num')::int / 10000, \
    pg_is_in_recovery() OR current_setting('transaction_read_only')::bool";
/// For each privilege that the account lacks, this query returns a statement that grants the privilege. `$1` is
/// appended to each `GRANT` statement.
const REMEDIES: &str = "SELECT format(remedy, rolname, $1::text) FROM pg_roles, LATERAL (VALUES \
        ('ALTER ROLE %I CREATEROLE;', rolcreaterole), ('ALTER ROLE %I CREATEDB;', rolcreatedb), \
        ('ALTER ROLE %I INHERIT;', rolinherit), ('GRANT pg_monitor TO %I%s;', pg_has_role('pg_monitor', 'USAGE')), \
        ('GRANT pg_signal_backend TO %I%s;', pg_has_role('pg_signal_backend', 'USAGE'))) AS needed (remedy, has) \
    WHERE rolname = current_user AND NOT rolsuper AND NOT has";
const OPEN_DATABASES: &str = "SELECT datname::text FROM pg_database \
    WHERE datallowconn AND has_database_privilege('public', oid, 'CONNECT') ORDER BY 1";

/// The server and the account in the `--postgres` URL.
pub(super) struct UserServer {
    pub url: ServerUrl,
    pub password: Zeroizing<String>,
    /// The address for connecting without TLS. Set only if the server is on this machine and the URL names no CA.
    pub plain_address: Option<SocketAddr>,
    /// Whether the server is on this machine and accepts any password.
    pub is_passwordless: bool,
    pub ca_pem: Option<String>,
}

impl UserServer {
    pub(super) async fn log_in(url: ServerUrl) -> Result<UserServer, Failure> {
        let read = |file: &PathBuf| {
            server_ca::read(file)
                .map_err(|error| needs_ca(format!("sslrootcert is {}, and {error}", file.display())))
        };
        let ca_pem = url.ca_file.as_ref().map(read).transpose()?;
        if url.verify == Verify::Ca
            && ca_pem.as_ref().is_some_and(|pem| server_ca::has_public_ca(pem.as_bytes()))
        {
            return Err(needs_host_name());
        }
        let found = lookup_host((url.host.as_str(), url.port)).await;
        let addresses: Vec<SocketAddr> = found.map_err(|error| unreachable(&url, error))?.collect();
        let is_local = addresses.iter().all(|address| address.ip().is_loopback());
        if !is_local && url.ca_file.is_none() {
            return Err(needs_ca(format!(
                "{} is not a loopback address, so Reeve verifies its certificate",
                url.host
            )));
        }
        let address = listening(&url, &addresses).await?;
        let mut server = UserServer {
            password: Zeroizing::new(uuid::Uuid::new_v4().to_string()),
            plain_address: url.ca_file.is_none().then_some(address),
            is_passwordless: false,
            ca_pem,
            url,
        };
        if is_local {
            match server.try_connect().await {
                Ok(session) => {
                    session.close().await.ok();
                    server.is_passwordless = true;
                    return Ok(server);
                }
                Err(error) if code(&error).as_deref() == Some(INVALID_PASSWORD) => {}
                Err(error) => return Err(server.explain(&error)),
            }
        }
        server.password = password::find(&server.url)?;
        Ok(server)
    }

    pub(super) async fn connect(&self) -> Result<PgConnection, Failure> {
        self.try_connect().await.map_err(|error| self.explain(&error))
    }

    /// Fails unless the agent can work with this server and account. Returns the major version.
    pub(super) async fn check(&self, session: &mut PgConnection) -> Result<i32, Failure> {
        let unfit = |why: &str| Failure::error(format!("Reeve cannot use {}", self.url), why);
        let state = sqlx::query_as(STATE).fetch_one(&mut *session).await;
        let (major, is_read_only): (i32, bool) = state.map_err(|error| unfit(&message(&error)))?;
        if major < OLDEST_MAJOR {
            return Err(unfit(&format!("it is PostgreSQL {major}, and Reeve needs {OLDEST_MAJOR} or later")));
        }
        if is_read_only {
            return Err(unfit("it is a standby, or read-only").fix("name the server that accepts writes"));
        }
        let option = if major >= 16 { " WITH INHERIT TRUE" } else { "" };
        let remedies = sqlx::query_scalar(REMEDIES).bind(option).fetch_all(session).await;
        let remedies: Vec<String> = remedies.map_err(|error| unfit(&message(&error)))?;
        if !remedies.is_empty() {
            let fix = format!("name another account, or run as an administrator: {}", remedies.join(" "));
            return Err(unfit("the account lacks rights that the agent needs").fix(fix));
        }
        Ok(major)
    }

    async fn try_connect(&self) -> Result<PgConnection, sqlx::Error> {
        let options = PgConnectOptions::new_without_pgpass()
            .port(self.url.port)
            .username(&self.url.user)
            .password(&self.password)
            .database(DATABASE)
            .application_name("reeve dev");
        let options = match self.plain_address {
            Some(address) => options.host(&address.ip().to_string()).ssl_mode(PgSslMode::Disable),
            None => {
                let ServerUrl { host, port, verify, .. } = &self.url;
                let ca = Ca::Pem(self.ca_pem.clone().unwrap_or_default());
                through_relay(options, Target { host: host.clone(), port: *port, ca, verify: *verify })
            }
        };
        let connected = timeout(CONNECT_TIMEOUT, options.connect()).await;
        connected.map_err(|elapsed| sqlx::Error::Io(elapsed.into()))?.map_err(without_relay)
    }

    fn explain(&self, error: &sqlx::Error) -> Failure {
        let why = message(error);
        let refused = Failure::new(Exit::Auth, format!("{} refused the login", self.url), &why);
        match code(error).as_deref() {
            Some(INVALID_PASSWORD) => refused.fix("check the user, and the password in the URL, PGPASSWORD or ~/.pgpass"),
            Some("28000") if self.plain_address.is_some() && why.contains("no encryption") => refused.fix(
                "allow the account in pg_hba.conf with a `host` line; if the server requires TLS, add ?sslrootcert=FILE to the URL",
            ),
            Some("3D000" | "42501") => refused.fix(format!("the account must be able to connect to the database {DATABASE}")),
            Some(_) => refused,
            None if self.url.ca_file.is_some() && (why.contains("certificate") || why.contains("TLS")) => {
                Failure::error(format!("{} cannot be verified", self.url), why).fix(
                    "name the CA that signed the server's certificate, and use a host name from that certificate; \
                     for a certificate without a name, add sslmode=verify-ca; for a server on this machine, leave sslrootcert out",
                )
            }
            None => unreachable(&self.url, why),
        }
    }
}

/// The databases that every login may connect to.
pub(super) async fn open_databases(session: &mut PgConnection) -> Result<Vec<String>, Failure> {
    let found = sqlx::query_scalar(OPEN_DATABASES).fetch_all(session).await;
    found.map_err(|error| Failure::error("the server's databases cannot be listed", message(&error)))
}

/// PostgreSQL's own message, without the driver's prefix.
pub(super) fn message(error: &sqlx::Error) -> String {
    match error {
        sqlx::Error::Database(error) => error.message().to_owned(),
        sqlx::Error::Io(error) => error.to_string(),
        other => other.to_string(),
    }
}

fn code(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}

/// Tries a host's addresses in order, and returns the first address that accepts a connection.
async fn listening(url: &ServerUrl, addresses: &[SocketAddr]) -> Result<SocketAddr, Failure> {
    let mut why = "its host name resolves to no address".to_owned();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Ok(*address),
            Ok(Err(error)) => why = error.to_string(),
            Err(_) => why = format!("no response in {} s", CONNECT_TIMEOUT.as_secs()),
        }
    }
    Err(unreachable(url, why))
}

fn unreachable(url: &ServerUrl, why: impl ToString) -> Failure {
    Failure::new(Exit::Unavailable, format!("{url} cannot be reached"), why.to_string()).fix(
        "check that PostgreSQL runs and listens on this host and port; a container must publish the port",
    )
}
