//! The Rust client, the Python client and `reeve pool` keep writing through an online move.

use std::collections::HashSet;
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::request_id;
use reeve_client::v1::{MoveTenantRequest, RegionPolicy, Role, operation::State};
use reeve_interop::root;
use reeve_local::{Fleet, free_ports, tenants, until};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Executor, Row};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::packages::TIMEOUT;
use crate::packages::driver::{DRIVERS, Driver};
use crate::packages::load::{Load, Tenant};

const PASSWORD: &str = "the-password-of-the-pool";
const HOLD_MS: u64 = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_transaction_of_rust_python_or_the_pool_fails_in_an_online_move() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).direct();
    let fleet = fleet.schema("visits", root().join("tests/interop/visits"));
    let fleet = fleet.start().await?;
    fleet.add_backup_stores(0).await?;
    let (api, nodes) = (fleet.api(), fleet.addresses());
    let mut order = tenants::order("hue", "hue.example", "vn", "visits");
    order.region_policy =
        Some(RegionPolicy { home: "vn".to_owned(), allowed: vec!["vn".to_owned(), "eu".to_owned()] });
    let created = tenants::create(api, order).await?;
    let tenant = Tenant {
        id: tenants::ended(api, &created.id, TIMEOUT).await?.tenant_id,
        slug: "hue".to_owned(),
        host: "hue.example".to_owned(),
    };

    let folders = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    let token = async |name: &str| fleet.token(Role::Service, name, "", &["hue"]).await;
    let python = DRIVERS.iter().find(|(language, _)| *language == "python");
    let python = *python.context("no Python driver")?;
    let drivers = [
        Arc::new(Driver::rust(&nodes, folders[0].path(), &token("rust").await?).await?),
        Arc::new(Driver::program(python, &nodes, folders[1].path(), &token("python").await?).await?),
    ];
    let port = free_ports(1)?[0];
    let _pool = Command::new(reeve_local::program("reeve")?)
        .args(["pool", "--mode", "transaction", "--listen", &port.to_string()])
        .env("REEVE_NODES", nodes.join(","))
        .env("REEVE_IDENTITY", folders[2].path().join("identity"))
        .env("REEVE_JOIN_TOKEN", token("pool").await?.to_string())
        .env("REEVE_POOL_PASSWORD", PASSWORD)
        .env_remove("REEVE_CONTEXT")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    until("the pool's port", TIMEOUT, async || Ok(Some(TcpStream::connect(("127.0.0.1", port))?))).await?;

    let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for writer in 0..4 {
        writers.spawn(write_through_pool(port, writer, stop.clone()));
    }
    let mut load = Load::start(&drivers, std::slice::from_ref(&tenant), HOLD_MS);
    load.advance(20).await?;
    let request = MoveTenantRequest {
        request_id: request_id(),
        tenant: tenant.id.clone(),
        to: "eu-1".to_owned(),
        ..Default::default()
    };
    let started = api.backups().move_tenant(request).await?.into_inner().operation;
    let moved = tenants::ended(api, &started.context("no operation")?.id, TIMEOUT).await?;
    let status = moved.move_status.clone().unwrap_or_default();
    ensure!(moved.state() == State::Done && status.online, "{moved:?}");
    load.advance(20).await?;
    stop.store(true, Ordering::Relaxed);

    let mut written = Vec::new();
    for write in load.finish().await? {
        ensure!(!write.failed(), "{write:?}");
        let visit = write.reply["visit"].as_str().context("no visit")?;
        written.push((visit.to_owned(), write.reply["port"].as_i64().context("no port")?));
    }
    while let Some(writes) = writers.join_next().await {
        written.extend(writes?.context("through the pool")?);
    }
    let (source, target) = (fleet.postgres("vn-1")?, fleet.postgres("eu-1")?);
    for client in ["rust", "python", "pool"] {
        let own = written.iter().filter(|(visit, _)| visit.starts_with(client));
        let ports: HashSet<i64> = own.map(|(_, port)| *port).collect();
        let both = HashSet::from([source.port().into(), target.port().into()]);
        ensure!(ports == both, "{client} wrote to {ports:?}");
    }
    let rows = target.ask(&tenant.id, "SELECT id FROM visit").await?;
    let rows: HashSet<&str> = rows.lines().collect();
    let acknowledged: HashSet<&str> = written.iter().map(|(visit, _)| visit.as_str()).collect();
    ensure!(rows == acknowledged, "{:?}", rows.symmetric_difference(&acknowledged));
    println!("{} writes; paused for {:?} ms", written.len(), status.paused_ms);
    for driver in &drivers {
        driver.close().await?;
    }
    fleet.shutdown().await
}

/// Inserts rows over a single connection to `reeve pool` until `stop` is set. Returns each row's id, with the port of
/// the server that committed the row.
async fn write_through_pool(port: u16, writer: u32, stop: Arc<AtomicBool>) -> Result<Vec<(String, i64)>> {
    let options = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(port)
        .database("hue")
        .username("app")
        .password(PASSWORD)
        .ssl_mode(PgSslMode::Disable);
    let (mut connection, mut written) = (options.connect().await?, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let visit = format!("pool-{writer}-{}", written.len());
        connection.execute("BEGIN").await?;
        let insert =
            format!("INSERT INTO visit VALUES ('{visit}', 'hue.example') RETURNING inet_server_port()");
        let server: i32 = connection.fetch_one(AssertSqlSafe(insert)).await?.try_get(0)?;
        tokio::time::sleep(Duration::from_millis(HOLD_MS)).await;
        connection.execute("COMMIT").await?;
        written.push((visit, server.into()));
    }
    Ok(written)
}
