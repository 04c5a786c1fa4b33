//! Manages the temporary login role with which a move writes the source's changes to the copy.
//!
//! The role is named after the copy's database, and has the privileges of the tenant's own roles. Unlike a restore, a
//! move does not switch to the tenant's owner role with `SET ROLE`, because the session would then lose `BYPASSRLS`.

use std::time::Duration;

use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;
use tokio::time::Instant;

use super::position;
use crate::backup::bad_order;
use crate::backup::side::SideDatabase;
use crate::cdc::value::SETTINGS;
use crate::error::Error;
use crate::identifiers::{literal, ours, quoted};
use crate::roles::{self, MOVE_ROLE};
use crate::scram::{is_verifier, quick_verifier, random_password};
use crate::server::capabilities::Capability;
use crate::server::settings::SessionSettings;
use crate::server::time_settings::TimeSettings;
use crate::server::{self, Statement};

/// How often to check whether terminated sessions have ended. `pg_terminate_backend` can wait for a session to end,
/// but it checks only every 100 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(3);
const ENDING_MAX: Duration = Duration::from_secs(10);

const EXISTS: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1 AND oid IN {our_roles})";
const END_SESSIONS: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
    WHERE usename = $1 AND usesysid IN {our_roles}";

/// Lists the settings to put on the role, except any that the admin account cannot set. The isolation checks have a
/// matching list of allowed settings.
///
/// - `deadlock_timeout` is low, because PostgreSQL waits that long before it cancels an autovacuum that blocks a
///   statement. The tenant's clients may be paused during that wait.
/// - `pgaudit.role` is empty, because the source has already audited each write.
/// - `transaction_timeout` is set here, because servers before 17 would reject it as a connection option.
const OPTIONAL_SETTINGS: &str = "SELECT format('%s = %L', name, value) \
    FROM (VALUES ('deadlock_timeout', '20ms'), ('pgaudit.role', ''), ('transaction_timeout', '0')) AS s (name, value) \
    WHERE CASE name WHEN 'transaction_timeout' THEN current_setting(name, true) IS NOT NULL \
        ELSE has_parameter_privilege(name, 'SET') END";

/// Grants the table privileges that the login lacks. The privileges of the tenant's roles are not always enough. A
/// migration may have revoked a privilege from a table's owner. Also, the tenant does not own the configuration tables
/// of extensions.
const GRANT_MISSING: &str = "DO $reeve$ DECLARE one regclass; BEGIN FOR one IN \
    SELECT c.oid FROM pg_class c WHERE c.relkind IN ('r', 'p', 'm') AND c.oid >= 16384 AND c.relpersistence <> 't' \
        AND (pg_has_role(current_database(), c.relowner, 'USAGE') OR c.oid IN (SELECT unnest(extconfig) FROM pg_extension)) \
        AND has_table_privilege(c.oid, 'SELECT WITH GRANT OPTION') \
        AND EXISTS (SELECT FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'TRUNCATE']) AS p \
            WHERE NOT has_table_privilege(current_database(), c.oid, p)) \
    LOOP EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON %s TO %I', one, current_database()); \
    END LOOP; END $reeve$";

/// How the login reaches a server that the agent runs itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The login connects only through the agent, over the socket.
    Agent,
    /// The login may also connect from any address, if it presents one of the cluster's certificates.
    Network,
}

/// Creates the login role for a restored side database, and records `start_lsn` as the position that the copy has
/// reached. An existing position is kept.
pub async fn create(
    side: &SideDatabase<'_>,
    verifier: &str,
    start_lsn: u64,
    route: Route,
) -> Result<(), Error> {
    let (server, name) = (side.server, quoted(side.name()));
    if !is_verifier(verifier) {
        return Err(bad_order("the login's password is not a SCRAM verifier"));
    }
    let capabilities = server.capabilities();
    capabilities.require(Capability::ReplicationRole, "keeping a copy current")?;
    if !side.is_ready().await? {
        let why = format!("database {} is gone or incomplete on the target", side.name());
        return Err(Error::permanent(position::INCOMPLETE, why));
    }
    let exists = sqlx::query_scalar::<_, bool>(server.fill(EXISTS)).bind(side.name());
    let mut statements = match exists.fetch_one(server).await? {
        true => Vec::new(),
        false => side.create_login(&quick_verifier(&random_password())),
    };
    let mut settings: Vec<String> = sqlx::query_scalar(OPTIONAL_SETTINGS).fetch_all(server).await?;
    settings.push("session_replication_role = replica".to_owned());
    statements.extend(settings.iter().map(|one| format!("ALTER ROLE {name} SET {one}")));
    if capabilities.has(Capability::BypassRls) {
        statements.push(format!("ALTER ROLE {name} BYPASSRLS"));
    }
    if route == Route::Network && !server.is_external() {
        statements.push(roles::create_if_missing(MOVE_ROLE, "NOLOGIN"));
        statements.push(format!("GRANT {MOVE_ROLE} TO {name}"));
    }
    statements.push(GRANT_MISSING.to_owned());
    server.execute_ending_blockers(side.name(), &statements).await?;
    position::install(&mut take_over(side).await?, start_lsn).await?;
    server.execute_ending_blockers("postgres", &[set_password(side, verifier)]).await
}

/// Opens a session as the temporary login. The session parses values in the format that the source's decoder writes,
/// and ignores the database's timeouts.
pub async fn connect(options: &PgConnectOptions) -> Result<PgConnection, Error> {
    Ok(server::connect(&with_settings(options)).await?)
}

/// Like [`connect`], but in the database's time zone, for a session that checks the tenant's constraints or refreshes
/// its views. The text of its results cannot be compared with another session's.
pub(super) async fn connect_in_time_zone(options: &PgConnectOptions) -> Result<PgConnection, Error> {
    let settings = TimeSettings::read(options).await?.with_iso_output();
    Ok(server::connect(&settings.added_to(with_settings(options))).await?)
}

fn with_settings(options: &PgConnectOptions) -> PgConnectOptions {
    let own = [
        ("role", "none"),
        // A row security policy must raise an error instead of hiding rows.
        ("row_security", "off"),
        ("synchronous_commit", "on"),
    ];
    SessionSettings::peer().with(SETTINGS).with(own).added_to(options.clone())
}

/// Changes the login's password, ends its sessions, and logs in.
pub(super) async fn take_over(side: &SideDatabase<'_>) -> Result<PgConnection, Error> {
    let (server, password) = (side.server, random_password());
    let change = set_password(side, &quick_verifier(&password));
    server.execute_ending_blockers("postgres", &[change]).await?;
    end_sessions(side).await?;
    connect_in_time_zone(&server.bulk_options(side.name(), side.name()).password(&password)).await
}

/// Terminates the login's sessions, and waits until they have ended.
pub(super) async fn end_sessions(side: &SideDatabase<'_>) -> Result<(), Error> {
    let until = Instant::now() + ENDING_MAX;
    while Instant::now() < until {
        let end = sqlx::query_scalar::<_, i64>(side.server.fill(END_SESSIONS)).bind(side.name());
        if end.fetch_one(side.server).await? == 0 {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let why = format!("the sessions of {} do not terminate", side.name());
    Err(Error::retry("SESSIONS", why))
}

/// Drops the temporary login. Call this after the finished copy has replaced the tenant's database.
pub async fn remove(side: &SideDatabase<'_>) -> Result<(), Error> {
    let statement = format!("DROP ROLE IF EXISTS {}", quoted(side.name()));
    side.server.execute_ending_blockers("postgres", &[statement]).await
}

fn set_password(side: &SideDatabase<'_>, verifier: &str) -> Statement {
    format!("ALTER ROLE {} LOGIN PASSWORD {}", quoted(side.name()), literal(verifier))
}

/// Runs Reeve's own statements in a session of the login.
pub(super) async fn run(session: &mut PgConnection, sql: String) -> Result<(), Error> {
    sqlx::raw_sql(ours(sql)).execute(session).await?;
    Ok(())
}
