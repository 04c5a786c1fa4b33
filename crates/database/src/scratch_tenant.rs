//! Tries a tenant's life on an external server: creates, migrates, connects to, rotates, dumps and removes a scratch
//! tenant. Every change is committed, because a provider may refuse a statement only at commit.
//!
//! The scratch tenant belongs to a cluster of its own, whose id is derived from the account's name. So each trial
//! finds what a killed trial has left, and the agents of real clusters treat those objects as someone else's.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_schema::{File, Kind, Layout, Migration, Setup};
use sqlx::{Connection, PgConnection};
use tokio::time::{Instant, sleep};

use crate::backup::dump::{self, QUOTE_ALL, Snapshot, dump_failed};
use crate::error::Error;
use crate::identifiers::Ident;
use crate::provision::{self, tenant_roles};
use crate::roles::{self, expiring, migrator};
use crate::schema::ledger::Ledger;
use crate::schema::runner::Runner;
use crate::schema::{extensions, privileges};
use crate::scram::random_password;
use crate::server::settings::SessionSettings;
use crate::server::{PROBE, Server, connect};
use crate::tenant::{Slot, TenantSpec};
use crate::{admission, shared};

const MIGRATION: &str = "CREATE TABLE trial (id serial PRIMARY KEY);";
const WRITE: &str = "INSERT INTO public.trial DEFAULT VALUES";
/// With this setting, the server releases the lock of a trial whose machine has vanished.
const LOCK_EXPIRY: &str = "SET idle_session_timeout = '5min'";
const LOCK_WAIT_MAX: Duration = Duration::from_secs(330);
const PAUSE: Duration = Duration::from_millis(500);
const REMOVALS_MAX: u32 = 5;
const PASSWORD_ADVICE: &str = "If the server accepts only plain-text passwords, as Neon does, add --plain-passwords \
    to the invitation, or set external.plain_passwords. On RDS and Aurora, grant rds_password to the account";

/// Runs the trial. Set `dumps` if `pg_dump` is installed. Trials with the same account run one after the other.
pub async fn run(server: &Server, dumps: bool) -> Result<(), Error> {
    let cluster = format!("scratch of {}", server.connector().account);
    let server = &server.shared_as(&cluster, "scratch");
    let tenant = &TenantSpec {
        id: server.shadow_id(),
        slug: String::new(),
        connection_limit: 5,
        allowlist: Vec::new(),
        channel: String::new(),
        target_version: 0,
        active_slot: Slot::A,
        credential_version: 1,
        locale: String::new(),
        database_settings: BTreeMap::new(),
        large_objects: false,
    };
    let lock = lock(server).await?;
    remove(server, tenant).await.map_err(cannot("remove an earlier"))?;
    let tried = live(server, tenant, dumps).await;
    let removed = remove(server, tenant).await.map_err(cannot("remove the"));
    // The server releases the lock even if the session does not close cleanly.
    let _ = lock.close().await;
    tried.and(removed)
}

/// Waits for other trials. Returns the session that holds the lock.
async fn lock(server: &Server) -> Result<PgConnection, Error> {
    let mut session = server.control("postgres").await?;
    sqlx::raw_sql(LOCK_EXPIRY).execute(&mut session).await?;
    let until = Instant::now() + LOCK_WAIT_MAX;
    while Instant::now() < until {
        let attempt = sqlx::query_scalar::<_, bool>("SELECT pg_try_advisory_lock(hashtextextended($1, 0))");
        if attempt.bind(server.owner_role()).fetch_one(&mut session).await? {
            return Ok(session);
        }
        sleep(PAUSE).await;
    }
    let why =
        "another agent is still trying its scratch tenant on this server; try again when it has finished";
    Err(Error::retry("SESSIONS", why))
}

async fn live(server: &Server, tenant: &TenantSpec, dumps: bool) -> Result<(), Error> {
    let password = random_password();
    create(server, tenant, &password).await.map_err(cannot("create a"))?;
    migrate(server, tenant).await.map_err(cannot("migrate a"))?;
    // Keep the session open, so that the rotation has to end a tenant's session.
    let _session = write(server, tenant, Slot::A, &password).await.map_err(cannot("connect to a"))?;
    rotate(server, tenant).await.map_err(cannot("rotate the password of a"))?;
    if dumps {
        take_dump(server, tenant).await.map_err(cannot("dump a"))?;
    }
    Ok(())
}

fn cannot(verb: &'static str) -> impl FnOnce(Error) -> Error {
    move |error| error.of(format!("cannot {verb} scratch tenant"))
}

async fn create(server: &Server, tenant: &TenantSpec, password: &str) -> Result<(), Error> {
    shared::create_control_roles(server).await?;
    let created = tenant_roles::create(server, tenant, Slot::A, &server.password_value(password)).await;
    // The server has just accepted roles without a password, so the password is the likely cause of a refusal.
    created.map_err(|error| match error.is_permanent() && !server.has_plain_passwords() {
        true => Error::permanent(error.code(), format!("{error}. {PASSWORD_ADVICE}")),
        false => error,
    })?;
    provision::create_database(server, tenant, false).await?;
    admission::set(server, &tenant.id, true).await.map(drop)
}

async fn migrate(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    let (id, setup) = (&tenant.id, Setup::from(Layout::Numbered));
    let file = File { path: "V001__trial.sql".to_owned(), bytes: MIGRATION.into() };
    let parsed = Migration::parse(Layout::Numbered, Kind::Version, "V001__trial".to_owned(), file, None);
    let migration = parsed.map_err(|error| Error::permanent("SCHEMA_FOLDER", error))?;
    let mut session = migrator::open(server, id).await?;
    Ledger::read(&mut session).await?;
    privileges::prepare(server, &mut session, id, &setup).await?;
    Runner::new(server, &mut session, id, &setup, extensions::Created::default()).apply(&migration).await?;
    privileges::grant(&mut session, &setup).await?;
    // Disabling the role also ends a session that did not close cleanly.
    let _ = session.close().await;
    migrator::disable(server, id).await
}

/// Logs in as the tenant's application, and writes a row.
async fn write(
    server: &Server,
    tenant: &TenantSpec,
    slot: Slot,
    password: &str,
) -> Result<PgConnection, Error> {
    let (connector, role) = (server.connector(), Ident::role(&tenant.id, slot.ending()));
    let settings = SessionSettings::unprivileged(connector.major);
    let options = connector.options(settings, role.as_str(), tenant.id.as_str());
    let options = options.password(password).application_name(PROBE);
    let mut session = connect(&options).await.map_err(Error::of_login)?;
    sqlx::raw_sql(WRITE).execute(&mut session).await.map_err(|error| Error::of_script(error, WRITE))?;
    Ok(session)
}

async fn rotate(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    let password = random_password();
    let enable = tenant_roles::enable_login(server, tenant, Slot::B, &server.password_value(&password));
    server.in_one_transaction("postgres", &enable).await?;
    // The row has been written, so an error in closing does not matter.
    let _ = write(server, tenant, Slot::B, &password).await?.close().await;
    expiring::disable(server, &Ident::role(&tenant.id, Slot::A.ending()), tenant.connection_limit).await
}

async fn take_dump(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    let database = tenant.id.as_str();
    roles::admit_dump(server, database).await?;
    let snapshot = Snapshot::open(server, database).await?;
    let (pg_dump, mut archive) = dump::start(server, database, &[QUOTE_ALL, "--snapshot", &snapshot.id])?;
    tokio::io::copy(&mut archive, &mut tokio::io::sink()).await?;
    pg_dump.wait().await.map_err(dump_failed)?;
    // The dump is complete, so an error in closing does not matter.
    let _ = snapshot.session.close().await;
    Ok(())
}

/// Removes the scratch tenant and its cluster's roles, if they exist. Retries, because the provider's monitoring may
/// be connected to the database for a moment.
async fn remove(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    for _ in 1..REMOVALS_MAX {
        match remove_once(server, tenant).await {
            Err(error) if !error.is_permanent() => sleep(PAUSE).await,
            removed => return removed,
        }
    }
    remove_once(server, tenant).await
}

async fn remove_once(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    if !shared::has_claim(server).await? {
        return Ok(());
    }
    provision::drop_database(server, &tenant.id).await?;
    tenant_roles::remove(server, &tenant.id).await?;
    let control_roles = format!("DROP ROLE IF EXISTS {}", server.control_roles().join(", "));
    server.in_one_transaction("postgres", &[control_roles]).await
}
