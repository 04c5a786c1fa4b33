//! Renews every running node's certificate and forces new TLS handshakes.

use std::time::Duration;

use anyhow::{Context, Result};
use reeve_local::{Fleet, ProxyMode, until};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the links stay cut. This is long enough for every connection to be reset.
const BREAK: Duration = Duration::from_millis(50);

pub async fn rotate(fleet: &Fleet) -> Result<()> {
    for node in fleet.nodes() {
        let (file, before) = (node.certificate(), std::fs::read(node.certificate())?);
        node.renew_certificate();
        until("a new certificate", TIMEOUT, async || {
            let now = std::fs::read(&file).context("reading the node's certificate")?;
            Ok((now != before).then_some(()))
        })
        .await?;
        // Force new handshakes, because an existing connection could keep the old certificate for days.
        for other in fleet.nodes().iter().filter(|other| other.id() != node.id()) {
            fleet.hops().set_between(node.id(), other.id(), ProxyMode::Cut);
        }
        tokio::time::sleep(BREAK).await;
        fleet.hops().heal();
    }
    Ok(())
}
