//! Tests a database host that has stopped reporting to the registry. Every command must show the host's state as
//! unknown, and no tenant may be placed on the host.

use anyhow::{Result, ensure};
use reeve_local::{http, until};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet};

const SILENT: &str = "is silent";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_host_is_shown_as_unknown_and_gets_no_tenant_until_it_returns() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let app = Hospitals::new(&fleet, &[]).await?;
    fleet.add_backup_stores(0).await?;
    app.onboard_movable("hue").await?;
    app.onboard("eu", &["paris"]).await?;
    app.back_up("paris").await?;
    app.expect("group config set eu-1 work_mem=8MB", 0, &["applied"])?;

    fleet.lose_host("eu-1")?;
    app.eventually("group get eu-1", |group| group["members"][0]["state"] == "unknown").await?;
    for (command, code, text) in [
        ("tenant create lyon --region eu --channel app", 4, SILENT),
        ("tenant move hue --to eu", 2, SILENT),
        ("tenant move hue --to eu-1", 2, SILENT),
        ("restore paris --as paris-copy --backup latest", 4, SILENT),
        ("group ls", 0, "0/1, 1 unknown"),
        ("tenant ls", 0, "active, health unknown"),
        ("group config get eu-1 work_mem", 0, "unknown"),
        ("top", 0, "eu-1"),
        ("tenant activity paris --terminate 4711", 6, "not known whether"),
        ("tenant activity paris --terminate 4711 --dry-run", 6, "not checked"),
    ] {
        app.expect(command, code, &[text])?;
    }
    let group = app.admin.json("group get eu-1", 0)?;
    let (member, disk) = (&group["members"][0], &group["disks"][0]);
    ensure!(member["lag_bytes"].is_null() && disk["state"] == "not_checked", "{group}");
    let status = app.admin.json("tenant status paris", 0)?;
    for condition in status["health"]["conditions"].as_array().into_iter().flatten() {
        let is_measured = ["serving", "agent", "ready", "isolated", "load", "upkeep"]
            .iter()
            .any(|name| condition["name"] == *name);
        ensure!(!is_measured || condition["grade"] != "good", "{condition}");
    }
    let (_, checked) = app.admin.code_and_output("cluster check")?;
    ensure!(checked.contains("group eu-1 has no responding primary"), "{checked}");
    until("the metrics to count the agent as unknown", TIMEOUT, async || {
        let page = http::get(fleet.node(1)?.http(), "/metrics").await?;
        let unknown = r#"reeve_agents{state="unknown",region="eu"} 1"#;
        Ok(page.contains(unknown).then_some(()))
    })
    .await?;
    ensure!(app.admin.json(&format!("group get {GROUP}"), 0)?["members"][0]["state"] == "ready");

    fleet.restore_host("eu-1")?;
    app.eventually("group get eu-1", |group| group["members"][0]["state"] == "ready").await?;
    app.expect("tenant create lyon --region eu --channel app", 0, &[])?;
    ensure!(!app.expect("tenant ls", 0, &[])?.contains("unknown"));
    drop(app);
    fleet.shutdown().await
}
