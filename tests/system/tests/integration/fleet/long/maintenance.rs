//! A group with one member raises an alert while automatic restarts are off.

use anyhow::{Result, ensure};
use reeve_local::until;

use crate::fixtures::admin::Admin;
use crate::fleet::maintenance::{Programs, TIMEOUT, expect, started, wait_for_output, wait_for_restart};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_group_alerts_while_automatic_restarts_are_off() -> Result<()> {
    let programs = Programs::install()?;
    let fleet = programs.fleet(1).await?;
    let admin = Admin::of(&fleet)?;
    expect(&admin, "group maintenance vn-1 --automatic-restarts off", 0, &[])?;
    let before = started(&fleet, "vn-1").await?;
    programs.update()?;
    wait_for_output(&admin, "group get vn-1", &["PostgreSQL was updated on vn-1"]).await?;
    until("the alert", TIMEOUT, async || {
        let (_, alerts) = admin.code_and_output("alert ls -o json")?;
        Ok((alerts.contains("RestartPending") && alerts.contains("automatic restarts are off")).then_some(()))
    })
    .await?;
    ensure!(started(&fleet, "vn-1").await? <= before, "PostgreSQL was restarted");

    expect(&admin, "group maintenance vn-1 --automatic-restarts on", 0, &[])?;
    wait_for_restart(&fleet, "vn-1", before).await?;
    until("the warning to clear", TIMEOUT, async || {
        Ok(admin.json("group get vn-1", 0)?["restart_pending"].is_null().then_some(()))
    })
    .await?;
    fleet.shutdown().await
}
