//! A real Prometheus scrapes a node, an agent and the example service, and evaluates the shipped rules.

use std::{fs, path::Path, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use reeve_local::{Clinic, Fleet, free_ports, until};
use serde_json::{Value, json};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

/// This is not a `#[test]` of its own. The test in `clinic.rs` calls it, to avoid starting a second fleet and service.
pub(crate) async fn scrapes_every_target(fleet: &Fleet, clinic: &Clinic) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let found = Command::new(root.join("scripts/tools/prometheus.sh")).arg("prometheus").output().await?;
    ensure!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));

    let agent = fleet.agents()[0].http()?;
    let jobs = [
        ("reeve-registry", fleet.nodes()[0].http(), "reeve_build_info"),
        ("reeve-agent", agent.as_str(), "reeve_build_info"),
        ("clinic", clinic.address(), "reeve_client_resolves_total"),
    ];
    let scrape = |(job, target, _)| json!({ "job_name": job, "static_configs": [{ "targets": [target] }] });
    let config = json!({
        "global": { "scrape_interval": "3s", "evaluation_interval": "1s" },
        "rule_files": [root.join("deploy/prometheus/*.rules.yml")],
        "scrape_configs": jobs.map(scrape),
    });
    let folder = tempfile::tempdir()?;
    fs::write(folder.path().join("prometheus.yml"), config.to_string())?;
    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let mut prometheus = Command::new(String::from_utf8(found.stdout)?.trim())
        .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
        .args(["--log.level=error", "--web.listen-address", &address])
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;

    until("all targets to be up", TIMEOUT, async || {
        let targets = get(&address, "targets").await?;
        let targets = targets["activeTargets"].as_array().context("no targets")?;
        let up = targets.iter().filter(|target| target["health"] == "up");
        ensure!(up.count() == jobs.len(), "{targets:?}");
        Ok(Some(()))
    })
    .await?;
    for (job, _, metric) in jobs {
        until(&format!("{metric} of {job}"), TIMEOUT, async || {
            let found = get(&address, &format!("query?query={metric}%7Bjob=%22{job}%22%7D")).await?;
            Ok(found["result"].get(0).map(drop))
        })
        .await?;
    }
    until("all rules to be evaluated", TIMEOUT, async || {
        let loaded = get(&address, "rules").await?;
        let groups = loaded["groups"].as_array().context("no groups")?;
        let rules: Vec<_> = groups.iter().filter_map(|group| group["rules"].as_array()).flatten().collect();
        let failing: Vec<_> = rules.iter().filter(|rule| rule["health"] != "ok").collect();
        ensure!(!rules.is_empty() && failing.is_empty(), "{failing:?}");
        Ok(Some(()))
    })
    .await?;
    Ok(prometheus.kill().await?)
}

/// Calls Prometheus's HTTP API, and returns the `data` field of the response.
async fn get(address: &str, path: &str) -> Result<Value> {
    let body = reeve_local::http::get(address, &format!("/api/v1/{path}")).await?;
    Ok(serde_json::from_str::<Value>(&body)?["data"].take())
}
