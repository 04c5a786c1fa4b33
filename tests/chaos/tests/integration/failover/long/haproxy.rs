//! Tests the HAProxy configuration from the docs. HAProxy chooses a server by polling each agent's `/primary` and
//! `/replica` endpoints.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_local::{Agent, Fleet, free_ports, until};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::failover::admission::{onboard, switch_over};
use crate::failover::fixture::{GROUP, TIMEOUT, builder};

const GUIDE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/connecting.md"));
const INSTALLED: &str = "/usr/sbin/haproxy";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_sends_writes_to_the_primary_and_reads_to_a_current_standby() -> Result<()> {
    let fleet = builder().members(2).start().await?;
    let login = onboard(&fleet, "proxied").await?;
    let old = fleet.wait_replicated(GROUP).await?;
    let new = fleet.agents().iter().find(|agent| agent.name() != old.name()).unwrap();
    let ports = free_ports(2)?;
    let (writes, reads) = (login.clone().port(ports[0]), login.port(ports[1]));
    let mut haproxy = start(&fleet, &ports)?;

    wait_routed(&writes, old).await?;
    wait_routed(&reads, new).await?;
    for method in ["GET", "HEAD", "OPTIONS"] {
        wait_status(old, method, "/primary", 200).await?;
        wait_status(old, method, "/replica", 503).await?;
        wait_status(new, method, "/primary", 503).await?;
        wait_status(new, method, "/replica?lag=16MB", 200).await?;
        wait_status(new, method, "/replica?lag=soon", 400).await?;
    }

    // A standby that has stopped replaying WAL must stop receiving reads.
    new.postgres().ask("postgres", "SELECT pg_wal_replay_pause()").await?;
    let write = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 100000))";
    old.postgres().ask("postgres", write).await?;
    wait_status(new, "GET", "/replica?lag=64kB", 503).await?;
    wait_status(new, "GET", "/replica", 503).await?;
    // The standby now refuses tenants, so the agent restarts it without a TCP listener, which makes clients try their
    // next host. WAL replay must still be paused after the restart.
    until("the restart", TIMEOUT, async || {
        let is_held = "SELECT current_setting('listen_addresses') = '' AND pg_is_wal_replay_paused()";
        Ok((new.postgres().ask("postgres", is_held).await? == "t").then_some(()))
    })
    .await?;
    new.postgres().ask("postgres", "SELECT pg_wal_replay_resume()").await?;
    wait_status(new, "GET", "/replica?lag=64kB", 200).await?;

    switch_over(&fleet, new).await?;
    wait_routed(&writes, new).await?;
    wait_routed(&reads, old).await?;
    haproxy.kill().await?;
    fleet.shutdown().await
}

/// Starts HAProxy with the configuration from the guide. Only the addresses are replaced.
fn start(fleet: &Fleet, ports: &[u16]) -> Result<Child> {
    let (_, rest) = GUIDE.split_once("```haproxy\n").context("no configuration in the guide")?;
    let mut config = rest.split("```").next().unwrap().to_owned();
    for (documented, port) in ["bind :5000", "bind :5001"].into_iter().zip(ports) {
        config = config.replace(documented, &format!("bind 127.0.0.1:{port}"));
    }
    for (agent, number) in fleet.agents().iter().zip(1..) {
        let http = agent.http()?;
        let (postgres, (_, http)) = (agent.postgres().port(), http.rsplit_once(':').unwrap());
        config = config.replace(
            &format!("db{number}.internal:5432 check port 7413"),
            &format!("127.0.0.1:{postgres} check port {http}"),
        );
    }
    ensure!(!config.contains(".internal") && !config.contains("bind :"), "{config}");
    let path = fleet.dir().join("haproxy.cfg");
    std::fs::write(&path, config)?;
    let program = if Path::new(INSTALLED).exists() { INSTALLED } else { "haproxy" };
    let started = Command::new(program).args(["-db", "-f"]).arg(path).kill_on_drop(true).spawn();
    started.context("cannot start haproxy; scripts/setup.sh installs it")
}

/// Waits until several connections in a row reach this member.
async fn wait_routed(login: &PgConnectOptions, member: &Agent) -> Result<()> {
    until(&format!("connections to {}", member.name()), TIMEOUT, async || {
        for _ in 0..3 {
            let mut session = PgConnection::connect_with(login).await?;
            let port: i32 = sqlx::query_scalar("SELECT inet_server_port()").fetch_one(&mut session).await?;
            ensure!(port == i32::from(member.postgres().port()), "reached port {port}");
        }
        Ok(Some(()))
    })
    .await
}

async fn wait_status(member: &Agent, method: &str, path: &str, status: u16) -> Result<()> {
    let what = format!("{status} for {method} {path} on {}", member.name());
    until(&what, TIMEOUT, async || {
        let mut stream = TcpStream::connect(member.http()?).await?;
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        ensure!(response.starts_with(&format!("HTTP/1.0 {status} ")), "{response}");
        Ok(Some(()))
    })
    .await
}
