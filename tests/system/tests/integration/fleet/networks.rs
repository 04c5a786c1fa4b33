//! Tests an instance that is reachable both directly and through a VPN. Only the clients on the VPN are routed through
//! the VPN's gateway.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{ErrorReason, Role};
use reeve_client::{Access, Credentials, Selector};
use reeve_local::{FaultProxy, Fleet, ProxyMode, free_ports, until};

use crate::fixtures::admin::{Admin, onboard};
use crate::fixtures::{SMALL_EHR, reeve_program};

const TIMEOUT: Duration = Duration::from_secs(120);
const GROUP: &str = "vn-1";

/// Starts a proxy that acts as a VPN gateway on the local address `host`. PostgreSQL's certificate does not list that
/// address until `announce_gateway` is called.
async fn gateway(fleet: &Fleet, host: &str) -> Result<FaultProxy> {
    let at: SocketAddr = format!("{host}:{}", free_ports(1)?[0]).parse()?;
    let postgres_port = fleet.agent(GROUP)?.postgres().port();
    FaultProxy::open_at(&format!("vpn->pg {GROUP}"), at, postgres_port).await
}

/// Writes the VPN's address into the agent's settings, and restarts the agent.
async fn announce_gateway(fleet: &Fleet, gateway: &FaultProxy) -> Result<()> {
    let agent = fleet.agent(GROUP)?;
    let at: SocketAddr = gateway.address().parse()?;
    let mut settings: toml::Table = fs::read_to_string(agent.config())?.parse()?;
    let vpn = format!("host = \"{}\"\nport = {}", at.ip(), at.port()).parse::<toml::Table>()?;
    let postgres = settings.get_mut("postgres").and_then(toml::Value::as_table_mut);
    let networks = toml::Table::from_iter([("vpn".to_owned(), toml::Value::Table(vpn))]);
    let postgres = postgres.context("no [postgres] settings")?;
    postgres.insert("networks".to_owned(), toml::Value::Table(networks));
    agent.stop().await?;
    fs::write(agent.config(), toml::to_string(&settings)?)?;
    agent.start()
}

fn service(fleet: &Fleet, credentials: &Credentials, network: &str) -> Result<reeve_client::Fleet> {
    let builder = reeve_client::Fleet::builder().nodes(fleet.addresses());
    Ok(builder.credentials(credentials.clone()).network(network).build()?)
}

/// Runs one query in the tenant's database over verified TLS, and returns the address that the client connected to.
async fn connected_address(service: &reeve_client::Fleet) -> Result<String> {
    let tenant = service.resolve(&Selector::slug("cho-ray")?).await?;
    let pool = service.pool(&tenant, Access::Write).await?;
    let who = "SELECT current_database()::text FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl";
    let database: String = sqlx::query_scalar(who).fetch_one(&pool).await?;
    ensure!(database == tenant.database(), "connected to {database}");
    let write = tenant.write().context("the tenant has no write endpoint")?;
    Ok(format!("{}:{}", write.host, write.port))
}

fn reeve(fleet: &Fleet, home: &Path, words: &str) -> Result<Output> {
    let mut command = Command::new(reeve_program());
    command
        .args(words.split(' '))
        .args(["--nodes", &fleet.addresses().join(",")])
        .env("REEVE_CONFIG", home.join("config.toml"))
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());
    Ok(command.output()?)
}

fn text(ran: &Output) -> String {
    String::from_utf8_lossy(&[ran.stdout.as_slice(), ran.stderr.as_slice()].concat()).into_owned()
}

/// Each client receives the server's address in the client's own network, and verifies the server's certificate
/// against that address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_get_their_networks_address_and_verify_the_certificate_for_it() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).schema("ehr", SMALL_EHR).start().await?;
    let made = onboard(&fleet, "cho-ray").await?;
    ensure!(made.state() == State::Done, "{made:?}");
    let credentials = fleet.enroll(Role::Service, "portal", &[]).await?;
    let (near, far) = (service(&fleet, &credentials, "")?, service(&fleet, &credentials, "vpn")?);
    let direct = connected_address(&near).await?;

    // The error for an unknown network lists the known ones.
    let builder = reeve_client::Fleet::builder().nodes(fleet.addresses());
    let lost = builder.credentials(credentials.clone()).network("vpn").watch(false).build()?;
    let unknown = lost.resolve(&Selector::slug("cho-ray")?).await;
    let error = unknown.err().context("resolved in an unknown network")?;
    ensure!(
        error.reason() == Some(ErrorReason::BadField)
            && error.to_string().contains("no endpoint in network vpn; it has default"),
        "{error:?}"
    );

    let first = gateway(&fleet, "127.0.0.2").await?;
    announce_gateway(&fleet, &first).await?;
    until("the first gateway", TIMEOUT, async || Ok(Some(connected_address(&far).await?))).await?;
    ensure!(connected_address(&far).await? == first.address() && first.connections() > 0);
    // Cutting the gateway disconnects only the VPN's clients.
    first.set(ProxyMode::Cut);
    ensure!(connected_address(&far).await.is_err(), "the VPN's session bypassed the gateway");
    let newcomer = service(&fleet, &credentials, "")?;
    for one in [&near, &newcomer] {
        let at = connected_address(one).await?;
        ensure!(at == direct, "sent to {at}, not to {direct}");
    }

    // After the agent restarts with another gateway, clients that watch for changes switch to the new gateway.
    let second = gateway(&fleet, "127.0.0.3").await?;
    announce_gateway(&fleet, &second).await?;
    until("the second gateway", TIMEOUT, async || {
        let at = connected_address(&far).await?;
        Ok((at == second.address()).then_some(()))
    })
    .await?;
    ensure!(second.connections() > 0 && connected_address(&near).await? == direct);

    // Programs without the client library connect through a file that `reeve service-file` or `reeve pgbouncer-ini`
    // writes. Both commands select the network with `--network`.
    let admin = Admin::of(&fleet)?;
    let home = tempfile::tempdir()?;
    let path = |name: &str| home.path().join(name).display().to_string();
    let (code, output) = admin.code_and_output(&format!(
        "cluster join-token --role service --name house --out {}",
        path("token")
    ))?;
    ensure!(code == Some(0), "{output}");
    let enrolled = reeve(
        &fleet,
        home.path(),
        &format!("cluster enroll --token-file {} --name house --dir {}", path("token"), path("identity")),
    )?;
    ensure!(enrolled.status.success(), "{}", text(&enrolled));
    let port = second.address().rsplit_once(':').context("no port")?.1.to_owned();
    for (verb, host) in [
        ("service-file", format!("host=127.0.0.3\nport={port}\n")),
        ("pgbouncer-ini", format!("host='127.0.0.3' port={port} ")),
    ] {
        let ran = reeve(&fleet, home.path(), &format!("{verb} {} --network vpn", path(verb)))?;
        ensure!(ran.status.success(), "{}", text(&ran));
        let written = fs::read_to_string(path(verb))?;
        ensure!(written.contains(&host), "{written}");
    }
    let came = Command::new("psql")
        .args(["--no-psqlrc", "--no-password", "-Atc", "SELECT 1", "service=cho-ray"])
        .env("PGSERVICEFILE", path("service-file"))
        .stdin(Stdio::null())
        .output()?;
    ensure!(text(&came).trim() == "1", "{}", text(&came));
    let refused = reeve(&fleet, home.path(), &format!("service-file {} --network moon", path("moon")))?;
    ensure!(
        refused.status.code() == Some(4) && text(&refused).contains("have an address in network moon"),
        "{}",
        text(&refused)
    );
    ensure!(!home.path().join("moon").exists(), "a file without tenants was written");
    for one in [near, far, lost, newcomer] {
        one.close().await;
    }
    fleet.shutdown().await
}
