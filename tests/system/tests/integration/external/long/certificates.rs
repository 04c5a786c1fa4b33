//! Tests servers whose certificates are as providers issue them: with a final dot, without a name, or self-signed.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::provider::{self, ExternalAddress, Provider};
use reeve_local::{Fleet, free_ports, until};
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::external::life_cycle::write;
use crate::external::pool::{POOL_PASSWORD, start_pool};
use crate::external::{Channel, PATIENT, TIMEOUT};

const NEW: &str = "openssl req -x509 -newkey rsa:2048 -nodes";

fn folder(provider: &Provider) -> Result<PathBuf> {
    Ok(provider.address().ca_file.parent().context("no folder")?.to_owned())
}

/// Starts a server whose CA and certificate `script` makes.
async fn server(script: String) -> Result<Provider> {
    let provider = Provider::start(provider::Options::default()).await?;
    let made = Command::new("sh").args(["-c", &script]).current_dir(folder(&provider)?).output()?;
    ensure!(made.status.success(), "{made:?}");
    provider.restart().await?;
    Ok(provider)
}

fn issued(extension: &str) -> String {
    format!(
        "{NEW} -subj /CN=ca -keyout ca.key -out ca.crt && \
         {NEW} -subj /CN=project:instance -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
             -addext basicConstraints=CA:FALSE {extension}"
    )
}

async fn read_through_pool(port: u16, slug: &str) -> Result<()> {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port);
    let options = options.username("app").password(POOL_PASSWORD).database(slug);
    let mut session = options.ssl_mode(PgSslMode::Disable).connect().await?;
    sqlx::raw_sql("TABLE patient").fetch_one(&mut session).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_certificate_serves_a_tenant_and_only_its_own_ca_is_trusted() -> Result<()> {
    let own = format!("{NEW} -subj /CN=localhost -keyout server.key -out server.crt && cp server.crt ca.crt");
    // Each name is that of a region, its group, the group's agent and its tenant.
    let names = ["dotted", "nameless", "selfsigned"];
    let (dotted, nameless, self_signed, mut fleet) = tokio::try_join!(
        server(issued("-addext subjectAltName=DNS:localhost.")),
        server(issued("")),
        server(own),
        Fleet::builder().direct().nodes(1).regions(names).own_groups(None::<&str>).start(),
    )?;
    for (name, (provider, verify)) in
        names.into_iter().zip([(&dotted, "full"), (&nameless, "ca"), (&self_signed, "full")])
    {
        let address = ExternalAddress { host: "localhost".to_owned(), ..provider.address() };
        let settings: toml::Table = format!("external.server_verify = '{verify}'").parse()?;
        fleet.add_external_agent_with(name, name, name, &address, &settings).await?;
    }
    fleet.add_backup_stores(0).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    for name in names {
        app.onboard(name, &[name]).await?;
        write(&app, name, "An").await?;
        app.expect(&format!("backup create {name}"), 0, &[])?;
    }
    app.expect("url nameless --read-only --reason test --format prisma", 2, &["reeve pool"])?;
    app.expect("db-login ls", 0, &["no open logins"])?;
    app.expect("url dotted --read-only --reason test", 0, &["@localhost.:", "sslmode=verify-full"])?;
    app.expect("url nameless --read-only --reason test", 0, &["sslmode=verify-ca"])?;
    app.expect("group get nameless", 0, &["verified by its CA alone"])?;

    let (port, identity) = (free_ports(1)?[0], tempfile::tempdir()?);
    let pool = start_pool(&app, &fleet, port, identity.path())?;
    for name in names {
        until("a read through the pool", TIMEOUT, async || read_through_pool(port, name).await.map(Some))
            .await?;
    }

    // This certificate has the right host name, but it is from another group's CA.
    for file in ["server.crt", "server.key"] {
        fs::write(folder(&self_signed)?.join(file), fs::read(folder(&dotted)?.join(file))?)?;
    }
    self_signed.restart().await?;
    // The first attempt may fail only because PgBouncer still has a connection from before the restart.
    for _ in 0..2 {
        ensure!(read_through_pool(port, "selfsigned").await.is_err());
    }
    read_through_pool(port, "dotted").await?;
    let has_problem = |group: &serde_json::Value| {
        group["external"]["problem"].as_str().is_some_and(|problem| problem.contains("certificate"))
    };
    app.eventually("group get selfsigned", has_problem).await?;
    drop((pool, app));
    fleet.shutdown().await
}
