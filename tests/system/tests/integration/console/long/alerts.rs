//! Checks the alerts' pages with axe, and notifications that omit tenant slugs.

use anyhow::{Result, ensure};
use reeve_local::console;

use crate::console::alerts::{exceed_a_quota, notification, start};
use crate::console::chromium;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_pass_axe_and_notifications_can_omit_tenant_slugs() -> Result<()> {
    let (fleet, received) = start("tenant_slugs = false").await?;
    let app = exceed_a_quota(&fleet).await?;
    let sent = notification(&received).await?.to_string();
    ensure!(sent.contains("Tenant t_") && !sent.contains("cho-ray"), "{sent}");
    let node = fleet.node(1)?;
    chromium::run("alerts.js", async |_: &str| {
        Ok(node.web_url() + &console::sign_in_path(node, fleet.admin()).await?)
    })
    .await?;
    drop(app);
    fleet.shutdown().await
}
