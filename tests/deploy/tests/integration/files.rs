//! Validates the deployment files without starting a fleet, using tools such as `systemd-analyze`, `kustomize` and
//! `actionlint`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::compose;
use crate::fixture::{list, manifests, repo, run, text, tool};

pub fn dashboards() -> Result<Vec<Value>> {
    let read = |name| Ok(serde_json::from_slice(&fs::read(repo(&format!("deploy/grafana/{name}.json")))?)?);
    let names = ["fleet", "tenant", "replication", "backups", "registry"];
    ensure!(fs::read_dir(repo("deploy/grafana"))?.count() == names.len(), "a dashboard is not tested");
    names.into_iter().map(read).collect()
}

#[test]
fn dashboards_use_only_documented_metrics() -> Result<()> {
    let documented = fs::read_to_string(repo("docs/reference/metrics.md"))?;
    for dashboard in dashboards()? {
        ensure!(list(&dashboard["panels"]).count() >= 6, "{}", dashboard["title"]);
        for panel in list(&dashboard["panels"]) {
            ensure!(list(&panel["targets"]).count() > 0, "{} has no query", panel["title"]);
            let words = list(&panel["targets"])
                .flat_map(|target| text(&target["expr"]).split(|c: char| !c.is_alphanumeric() && c != '_'));
            for metric in words.filter(|word| word.starts_with("reeve_")) {
                let family =
                    metric.trim_end_matches("_bucket").trim_end_matches("_count").trim_end_matches("_sum");
                ensure!(documented.contains(&format!("| `{family}` |")), "{metric} in {}", panel["title"]);
            }
        }
    }
    Ok(())
}

#[test]
fn the_systemd_units_are_valid_and_hardened() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let programs = reeve_local::program("reeve-agent")?.with_file_name("");
    let units = ["reeve-registry", "reeve-agent", "reeve-agent-external", "reeve-postgres-shutdown"]
        .map(|name| format!("{name}.service"));
    for unit in &units {
        let shipped = fs::read_to_string(repo("deploy/systemd").join(unit))?;
        fs::write(dir.path().join(unit), shipped.replace("=/usr/bin/", &format!("={}", programs.display())))?;
    }
    for unit in units.iter().map(|unit| dir.path().join(unit)) {
        // Check stderr too, because `systemd-analyze verify` succeeds even if it reports an unknown setting.
        let verified = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&unit).output()?;
        let warnings = String::from_utf8_lossy(&verified.stderr);
        ensure!(verified.status.success() && !warnings.contains("reeve"), "{warnings}");
        // Require an exposure score below 3.0 out of 10.
        run(Command::new("systemd-analyze")
            .args(["security", "--offline=yes", "--threshold=29"])
            .arg(&unit))?;
    }
    Ok(())
}

#[test]
fn the_sample_configurations_are_valid() -> Result<()> {
    for (program, name) in [("registry", "registry"), ("agent", "agent"), ("agent", "agent-external")] {
        let mut program = Command::new(reeve_local::program(&format!("reeve-{program}"))?);
        program.arg("--config").arg(repo(&format!("deploy/config/{name}.toml")));
        run(program.args(["config", "check"]))?;
    }
    Ok(())
}

#[test]
fn the_compose_file_is_valid_and_publishes_ports_only_on_loopback() -> Result<()> {
    let Some(program) = tool("docker-compose")? else {
        return Ok(());
    };
    let config = compose::config(&program)?;
    for (name, service) in config["services"].as_object().context("no services")? {
        for port in list(&service["ports"]) {
            ensure!(port["host_ip"] == "127.0.0.1", "{name}: {port}");
        }
        for volume in list(&service["volumes"]).filter(|volume| volume["type"] == "bind") {
            ensure!(Path::new(text(&volume["source"])).exists(), "{name}: {volume}");
        }
    }
    let build = &config["services"]["s3-keys"]["build"];
    ensure!(Path::new(text(&build["context"])).join(text(&build["dockerfile"])).is_file(), "{build}");
    Ok(())
}

#[test]
fn every_replicated_stateful_set_has_a_service_a_budget_and_anti_affinity() -> Result<()> {
    let Some(kustomize) = tool("kustomize")? else {
        return Ok(());
    };
    for folder in ["base", "overlays/production"] {
        let objects = manifests::build(&kustomize, folder)?;
        let sets: Vec<_> =
            manifests::of_kind(&objects, "StatefulSet").filter(|set| set["spec"]["replicas"] == 3).collect();
        ensure!(sets.len() == 2, "{folder}");
        let image = |at: usize| &sets[at]["spec"]["template"]["spec"]["containers"][0]["image"];
        ensure!((image(0) == image(1)) == (folder != "base"), "{folder}");
        for spec in sets.iter().map(|set| &set["spec"]) {
            let (name, selector) = (&spec["serviceName"], &spec["selector"]);
            let mut services = manifests::of_kind(&objects, "Service");
            let service =
                &services.find(|one| one["metadata"]["name"] == *name).context("no Service")?["spec"];
            ensure!(service["selector"] == selector["matchLabels"], "{name}");
            ensure!(service["clusterIP"] == "None" && service["publishNotReadyAddresses"] == true, "{name}");
            let mut budgets = manifests::of_kind(&objects, "PodDisruptionBudget");
            ensure!(
                budgets.any(|one| one["spec"]["selector"] == *selector && one["spec"]["maxUnavailable"] == 1)
            );
            ensure!(spec["updateStrategy"]["type"] == "OnDelete", "{name}");
            let apart = &spec["template"]["spec"]["affinity"]["podAntiAffinity"];
            ensure!(apart["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"] == *selector);
        }
    }
    Ok(())
}

#[test]
fn the_workflows_pass_actionlint() -> Result<()> {
    let Some(actionlint) = tool("actionlint")? else {
        return Ok(());
    };
    let workflows = fs::read_dir(repo(".github/workflows"))?.map(|entry| Ok(entry?.path()));
    run(Command::new(actionlint).args(workflows.collect::<Result<Vec<_>>>()?)).map(drop)
}

#[test]
fn the_regressions_script_reports_only_results_that_got_clearly_worse() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let compare = |kind: &str, before: Value, after: Value| {
        let paths = ["before", "after"].map(|name| dir.path().join(name));
        fs::write(&paths[0], before.to_string())?;
        fs::write(&paths[1], after.to_string())?;
        let table = run(Command::new(repo("scripts/testing/regressions.sh")).arg(kind).args(paths))?;
        Ok::<_, anyhow::Error>(table.lines().skip(4).collect::<Vec<_>>().join("\n"))
    };
    let covered = |lines: f64, branches: f64| json!({"data": [{"totals": {"lines": {"percent": lines}, "branches": {"percent": branches}}}]});
    ensure!(compare("coverage", covered(90.0, 81.0), covered(89.9, 85.0))?.is_empty());
    let table = compare("coverage", covered(90.0, 81.0), covered(91.0, 80.123))?;
    ensure!(table == "| branches covered, % | 81 | 80.12 |", "{table}");

    let row =
        |unit: &str, ours: Value, ratio: Option<f64>| json!({"unit": unit, "ours": ours, "ratio": ratio});
    let before = json!({
        "slower_machine": row("1/s", json!(100), Some(2.0)),
        "writes": row("1/s", json!(100), Some(2.0)),
        "latency": row("ms", json!(10), None),
        "faster": row("ms", json!(10), None),
        "text": row("ms", json!(10), None),
        "removed": row("ms", json!(10), None),
    });
    let after = json!({
        "slower_machine": row("1/s", json!(50), Some(1.9)),
        "writes": row("1/s", json!(100), Some(1.5)),
        "latency": row("ms", json!(13), None),
        "faster": row("ms", json!(1), None),
        "text": row("ms", json!("@everyone"), None),
    });
    let table = compare("benchmark", before, after)?;
    let mut rows: Vec<&str> = table.lines().collect();
    rows.sort_unstable();
    ensure!(rows == ["| `latency`, ms | 10 | 13 |", "| `writes`, ratio to its peer | 2 | 1.5 |"], "{table}");
    Ok(())
}
