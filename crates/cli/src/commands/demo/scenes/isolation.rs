//! Shows that one hospital cannot reach another's data, by SQL or through the API.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{
    Claim, ErrorReason, GetCredentialRequest, GetCredentialResponse, GetTenantRequest, ResolveRequest,
    WatchRequest, claim,
};
use reeve_client::{
    Resolution,
    grpc::{Api, reason},
    join,
};
use reeve_local::tenants;
use reeve_pki::{Tuning, pinned};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{AssertSqlSafe, Connection};
use tokio::process::Command;
use tonic::Status;

use crate::commands::demo::Demo;
use crate::commands::demo::hospitals::Hospital;
use crate::commands::demo::report::say;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The SQLSTATEs "invalid authorization" (refused at login) and "insufficient privilege" (refused after login).
const REFUSALS: [&str; 2] = ["28000", "42501"];

impl Demo {
    pub(crate) async fn walls(&mut self) -> Result<()> {
        // Choose two hospitals in one region, so that both are on the same PostgreSQL server.
        let home = self.hospitals.first().context("no hospital")?.clone();
        let other = self.hospitals.iter().skip(1).find(|h| h.region == home.region);
        let other = other.context("no neighbour in the region")?.clone();
        self.show.stage(&format!(
            "{} tries to access {}, another tenant on the same PostgreSQL server",
            home.slug, other.slug
        ));
        let scoped = self.fleet.service_client("one-hospital", &[&home.slug]).await?;
        let own = tenants::wait_resolved(&scoped, &home.domain).await?;
        let request = GetCredentialRequest { tenant_id: home.tenant.clone(), ..Default::default() };
        let credential = scoped.api().resolver().get_credential(request).await?.into_inner();

        let tries = by_sql(&TenantLogin::new(&own, &credential)?, &other).await?;
        self.show.row("access through SQL", format!("{tries} attempts, {tries} refused"));
        let mut tries = by_api(&scoped.api(), &home, &other).await?;
        tries += self.as_nobody(&other).await?;
        self.show.row("access through the API", format!("{tries} attempts, {tries} refused"));
        scoped.close().await;
        Ok(())
    }

    /// Tries to connect to the API without a client certificate.
    async fn as_nobody(&self, other: &Hospital) -> Result<usize> {
        let root = std::fs::read_to_string(self.fleet.admin_files().ca)?;
        let api = Api::over(&self.fleet.addresses(), &pinned(join::pin_of(&root)?)?, &Tuning::default())?;
        let answer = api.resolver().resolve(ask(other)).await;
        refused("resolve, without a certificate", answer, &[ErrorReason::Unauthenticated])
    }
}

/// The login details that a hospital legitimately has: its own role, password and database address.
struct TenantLogin {
    options: PgConnectOptions,
    role: String,
    password: String,
    database: String,
    port: u16,
}

impl TenantLogin {
    fn new(own: &Resolution, credential: &GetCredentialResponse) -> Result<TenantLogin> {
        let host = own.write().context("the hospital's own database has no address")?;
        let options = PgConnectOptions::new_without_pgpass()
            .host(&host.host)
            .port(host.port)
            .username(&credential.role)
            .password(&credential.password)
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert_from_pem(own.server_ca_pem().as_bytes().to_vec());
        Ok(TenantLogin {
            options,
            role: credential.role.clone(),
            password: credential.password.clone(),
            database: own.database().to_owned(),
            port: host.port,
        })
    }
}

async fn by_sql(key: &TenantLogin, other: &Hospital) -> Result<usize> {
    let own = key.options.clone().database(&key.database);
    let mut inside = open(&own).await.context("connecting to the hospital's own database")?;
    let whoami: String = sqlx::query_scalar("SELECT current_user::text").fetch_one(&mut inside).await?;
    say(format!("it connects to its own database as {whoami}"));

    let mut tries = 0;
    for database in [other.tenant.as_str(), "postgres", "template1"] {
        let opened = open(&key.options.clone().database(database)).await;
        tries += shut(&format!("connect to {}", named(database, other)), opened)?;
    }
    tries += shut("connect without TLS", open(&own.clone().ssl_mode(PgSslMode::Disable)).await)?;
    for (what, mode) in [("stream the whole instance", "true"), ("stream its own database", "database")] {
        tries += replicate(key, what, mode).await?;
    }
    for (what, sql) in [
        ("become the neighbour's role", format!("SET ROLE {}", other.tenant)),
        ("read the password table", "SELECT rolpassword FROM pg_authid".to_owned()),
        ("run a program on the host", "COPY (SELECT 1) TO PROGRAM 'id'".to_owned()),
        ("read a file of the host", "SELECT pg_read_file('postgresql.conf')".to_owned()),
    ] {
        let done = sqlx::query(AssertSqlSafe(sql)).execute(&mut inside).await;
        tries += shut(what, done)?;
    }
    inside.close().await?;
    Ok(tries)
}

async fn open(options: &PgConnectOptions) -> Result<PgConnection, sqlx::Error> {
    let connecting = PgConnection::connect_with(options);
    tokio::time::timeout(TIMEOUT, connecting).await.unwrap_or(Err(sqlx::Error::PoolTimedOut))
}

/// The name to print for a database. The other hospital's database is shown by the hospital's slug, because the
/// database's real name is a tenant id and is hard to recognize.
fn named<'a>(database: &'a str, other: &'a Hospital) -> &'a str {
    if database == other.tenant { &other.slug } else { database }
}

/// Checks that PostgreSQL itself refused an attempt. Any other result is an isolation failure or a broken test.
fn shut<T>(what: &str, tried: Result<T, sqlx::Error>) -> Result<usize> {
    match tried {
        Ok(_) => bail!("{what}: succeeded, but must be refused"),
        Err(sqlx::Error::Database(refusal)) => {
            let code = refusal.code().unwrap_or_default();
            ensure!(REFUSALS.contains(&code.as_ref()), "{what}: {code} {refusal}");
            say(format!("{what:<28} {code}  {}", first_line(refusal.message())));
            Ok(1)
        }
        Err(error) => Err(error).with_context(|| format!("{what}: neither accepted nor refused")),
    }
}

/// Checks that a replication connection is refused. Connects with psql, which supports the replication protocol.
async fn replicate(key: &TenantLogin, what: &str, mode: &str) -> Result<usize> {
    let conninfo = format!(
        "host=127.0.0.1 port={} user={} dbname={} sslmode=require replication={mode}",
        key.port, key.role, key.database
    );
    let mut command = Command::new("psql");
    command.args(["-X", "-w", "-c", "IDENTIFY_SYSTEM"]).arg(conninfo).env("PGPASSWORD", &key.password);
    let output = command.kill_on_drop(true).output().await.context("starting psql")?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let is_refused = !output.status.success() && stderr.contains("FATAL:");
    ensure!(is_refused, "{what}: it was not refused: {stderr}");
    let reason = stderr.split_once("FATAL:").map_or(stderr.as_str(), |(_, reason)| reason);
    say(format!("{what:<28} FATAL  {}", first_line(reason)));
    Ok(1)
}

async fn by_api(api: &Api, home: &Hospital, other: &Hospital) -> Result<usize> {
    use ErrorReason::{PermissionDenied, TenantNotFound};
    let mut tries = refused("resolve", api.resolver().resolve(ask(other)).await, &[TenantNotFound])?;
    let request = GetCredentialRequest { tenant_id: other.tenant.clone(), ..Default::default() };
    let answer = api.resolver().get_credential(request).await;
    tries += refused("get its password", answer, &[TenantNotFound, PermissionDenied])?;
    let request = GetTenantRequest { tenant: other.tenant.clone(), ..Default::default() };
    tries += refused(
        "get its record",
        api.tenants().get_tenant(request).await,
        &[PermissionDenied, TenantNotFound],
    )?;
    let order = tenants::order("trojan", "trojan.example", &other.region, "ehr");
    tries += refused("create a tenant", api.tenants().create_tenant(order).await, &[PermissionDenied])?;
    let seen = watched(api).await?;
    ensure!(seen == [home.tenant.as_str()], "a watch shows {seen:?}");
    say(format!("{:<28} shows only {}", "watch everything", home.slug));
    Ok(tries + 1)
}

fn ask(hospital: &Hospital) -> ResolveRequest {
    let claim = Claim { kind: claim::Kind::Domain.into(), key: hospital.domain.clone() };
    ResolveRequest { claim: Some(claim), ..Default::default() }
}

fn refused<T>(what: &str, answer: Result<T, Status>, allowed: &[ErrorReason]) -> Result<usize> {
    let Err(status) = answer else { bail!("{what}: succeeded, but must be refused") };
    let Some(found) = reason(&status).filter(|found| allowed.contains(found)) else {
        bail!("{what}: refused for another reason: {status}");
    };
    let reason_name = reeve_proto::error::reason_name(found);
    say(format!("{what:<28} {reason_name}  {}", first_line(status.message())));
    Ok(1)
}

/// Opens a watch, and returns the ids of the tenants in its initial listing.
async fn watched(api: &Api) -> Result<Vec<String>> {
    let mut stream = api.resolver().watch(WatchRequest::default()).await?.into_inner();
    let mut seen = Vec::new();
    let listing = async {
        while let Some(message) = stream.message().await? {
            match message.event {
                Some(Event::Initial(resolution)) => seen.push(resolution.tenant_id),
                Some(Event::InitialDone(_)) => return Ok(()),
                _ => {}
            }
        }
        bail!("the listing was interrupted")
    };
    tokio::time::timeout(TIMEOUT, listing).await.context("the listing never ended")??;
    Ok(seen)
}

fn first_line(text: &str) -> &str {
    text.trim().lines().next().unwrap_or_default()
}
