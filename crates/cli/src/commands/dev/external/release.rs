//! Gives back the databases that a development fleet has adopted. The fleet has stopped by then, so this module does
//! the work of its agent.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use reeve_database::cdc::slots;
use reeve_database::progress::Progress;
use reeve_database::server::connector::{Connector, Programs, Transport};
use reeve_database::{Server, adoption};
use reeve_domain::TenantId;
use reeve_local::provider::TlsForwarder;
use reeve_pki::server_ca::Verify;

use super::server::UserServer;
use crate::commands::dev::shutdown_signal;
use crate::failure::{Exit, Failure};
use crate::output::printable;

/// How often a slow release says what it is doing.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Releases every database in `adopted`, which holds tenants' ids and their databases' names. One failure does not
/// keep the other databases from being released.
pub(super) async fn all(
    server: &UserServer,
    cluster_id: &str,
    adopted: &[(String, String)],
) -> Result<(), Failure> {
    if adopted.is_empty() {
        return Ok(());
    }
    say!("releasing the adopted databases…");
    tokio::select! {
        released = log_in_and_release(server, cluster_id, adopted) => Ok(released?),
        _ = shutdown_signal() => Err(Failure::new(Exit::Interrupted, "the release was interrupted", "")),
    }
}

async fn log_in_and_release(user: &UserServer, cluster_id: &str, adopted: &[(String, String)]) -> Result<()> {
    // A `Server` connects only over TLS, and reads the CA from a file.
    let dir = tempfile::tempdir()?;
    let forwarder = match user.plain_address {
        Some(address) => Some(TlsForwarder::start(dir.path(), address).await?),
        None => None,
    };
    let (host, port, ca, verify) = match &forwarder {
        Some(forwarder) => ("127.0.0.1", forwarder.port(), forwarder.ca_file().to_owned(), Verify::Full),
        None => {
            let ca = dir.path().join("ca.crt");
            std::fs::write(&ca, user.ca_pem.as_deref().context("no CA")?)?;
            (user.url.host.as_str(), user.url.port, ca, user.url.verify)
        }
    };
    let connector = Connector {
        transport: Transport::Tls { host: host.to_owned(), ca, verify, password: user.password.clone() },
        port,
        account: user.url.user.clone(),
        major: 0,
        programs: Programs { bin_dir: PathBuf::new(), run_as: None },
    };
    // Only an agent that claims the server needs the group's name.
    let server = Server::measure(connector).await?.shared_as(cluster_id, "");
    server.load_adopted().await?;
    // The slot of a change stream would stay in its database, and retain WAL for ever.
    slots::drop_all(&server, None).await.context("dropping the slots of change streams")?;
    let mut failed = Vec::new();
    for (tenant, name) in adopted {
        let (tenant, name) = (TenantId::parse(tenant)?, printable(name));
        match release(&server, &tenant, &name).await {
            Ok(warnings) => {
                say!("released {name}: it has its former owners again, and keeps its rows");
                for warning in warnings {
                    say!("  warning: {}", printable(&warning));
                }
            }
            Err(error) => failed.push(format!("{name} was not released: {error}")),
        }
    }
    if !failed.is_empty() {
        bail!("{}; nothing was dropped", failed.join("; "));
    }
    Ok(())
}

async fn release(server: &Server, tenant: &TenantId, name: &str) -> Result<Vec<String>> {
    let progress = Progress::default();
    let mut releasing = pin!(adoption::release(server, tenant, &progress));
    loop {
        match tokio::time::timeout(REPORT_INTERVAL, &mut releasing).await {
            Ok(released) => return Ok(released?),
            Err(_) => say!("  {name}: {}", printable(&progress.report().note)),
        }
    }
}
