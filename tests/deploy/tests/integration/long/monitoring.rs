//! Tests the Prometheus setup of the compose file against a running fleet. Real faults must fire their alerts, and
//! every dashboard query must return data.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::compose::{MEMBERS, wait_replicated, with_stack};
use crate::files::dashboards;
use crate::fixture::containers::Containers;
use crate::fixture::sandbox::bind;
use crate::fixture::{list, repo, strings, text, wait};

#[test]
fn faults_fire_their_alerts_and_every_dashboard_query_returns_data() -> Result<()> {
    let began = now();
    with_stack(shorten_alert_delays, |stack| {
        stack.create_tenant()?;
        // Run a backup, a restore drill and a switchover, so that their dashboard panels have data.
        stack.reeve("backup create cho-ray")?;
        stack.reeve("backup verify cho-ray --drill")?;
        wait("the first scrapes", || query_has_data(stack, "reeve_tenant_up", began))?;
        wait_replicated(stack)?;
        stack.reeve("group switchover db")?;
        // The new primary's agent has run no migration, and must still know the channel's newest version.
        let primary = wait_replicated(stack)?;
        let behind = format!("reeve_tenant_schema_behind{{instance=~\"{primary}.*\"}}");
        wait("the new primary's schema lag", || query_has_data(stack, &behind, began))?;
        let expected = ["RegistryNodeDown", "GroupWithoutPrimary", "BackupOverdue"];
        wait_firing(stack, &expected, false)?;

        stack.kill("registry-3");
        stack.kill("s3");
        stack.reeve("backup policy cho-ray --every 10s --daily 0 --accept-backup-loss")?;
        wait_firing(stack, &["RegistryNodeDown", "BackupOverdue"], true)?;
        stack.reeve("backup policy cho-ray --reset")?;
        // Kill the primary and one standby. The remaining standby cannot prove that it has every commit, so it is not
        // promoted and the group stays without a primary.
        let primary = wait_replicated(stack)?;
        let lost = [*MEMBERS.iter().find(|name| **name != primary).unwrap(), &primary];
        lost.iter().rev().for_each(|name| stack.kill(name));
        wait_firing(stack, &["GroupWithoutPrimary"], true)?;

        for name in lost.into_iter().chain(["registry-3", "s3"]) {
            stack.start(name)?;
        }
        wait_firing(stack, &["RegistryNodeDown", "GroupWithoutPrimary"], false)?;
        wait("data in every panel", || check_dashboards(stack, began))
    })
}

/// Shortens the `for` duration of every alert to five seconds. The unit tests of the Prometheus rules cover the real
/// durations.
fn shorten_alert_delays(stack: &mut Containers<'_>) -> Result<()> {
    let rules = stack.volume("rules")?;
    for entry in fs::read_dir(repo("deploy/prometheus"))? {
        let path = entry?.path();
        if path.is_file() {
            let shorten = |line: &str| match line.split_once(" for: ") {
                Some((indent, _)) if indent.trim().is_empty() => format!("{indent} for: 5s\n"),
                _ => format!("{line}\n"),
            };
            let shortened: String = fs::read_to_string(&path)?.lines().map(shorten).collect();
            fs::write(rules.join(path.file_name().unwrap()), shortened)?;
        }
    }
    let prometheus = stack.defined.get_mut("prometheus").unwrap();
    prometheus.options.extend(bind(rules, "/etc/prometheus/rules", true));
    Ok(())
}

fn wait_firing(stack: &Containers<'_>, names: &[&str], should_fire: bool) -> Result<()> {
    wait(&format!("{names:?} firing: {should_fire}"), || {
        let alerts = api(stack, "alerts", &[])?;
        let firing = list(&alerts["alerts"]).filter(|alert| alert["state"] == "firing");
        let firing: Vec<&str> = firing.map(|alert| text(&alert["labels"]["alertname"])).collect();
        ensure!(names.iter().all(|name| firing.contains(name) == should_fire), "firing: {firing:?}");
        Ok(())
    })
}

fn check_dashboards(stack: &Containers<'_>, began: u64) -> Result<()> {
    let mut empty = Vec::new();
    for dashboard in dashboards()? {
        let mut variables =
            vec![("$__rate_interval".to_owned(), "20s".to_owned()), ("$__range".to_owned(), "1h".to_owned())];
        let expand = |query: &str, variables: &[(String, String)]| {
            variables.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value))
        };
        // Set each dashboard variable as Grafana does: to "All" if the variable offers it, otherwise to its first
        // value.
        for variable in list(&dashboard["templating"]["list"]).filter(|one| one["type"] == "query") {
            let query = expand(text(&variable["query"]), &variables);
            let inner = query.strip_prefix("label_values(").and_then(|rest| rest.strip_suffix(')'));
            let (series, label) = inner.and_then(|inner| inner.rsplit_once(", ")).context(query.clone())?;
            let values = strings(&api(stack, &format!("label/{label}/values"), &[("match[]", series)])?);
            let first = values.first().with_context(|| format!("{query} has no values"))?;
            let value = variable["allValue"].as_str().unwrap_or(first);
            variables.push((format!("${}", text(&variable["name"])), value.to_owned()));
        }
        for panel in list(&dashboard["panels"]) {
            for target in list(&panel["targets"]) {
                if let Err(error) = query_has_data(stack, &expand(text(&target["expr"]), &variables), began) {
                    empty.push(format!("{} / {}: {error:#}", dashboard["title"], panel["title"]));
                }
            }
        }
    }
    ensure!(empty.is_empty(), "{empty:#?}");
    Ok(())
}

/// Checks that the query returns at least one finite sample between `began` and now.
fn query_has_data(stack: &Containers<'_>, query: &str, began: u64) -> Result<()> {
    let (start, end) = (began.to_string(), now().to_string());
    let parameters = [("query", query), ("start", &start), ("end", &end), ("step", "5")];
    let found = api(stack, "query_range", &parameters)?;
    let mut samples = list(&found["result"]).flat_map(|series| list(&series["values"]));
    ensure!(samples.any(|sample| text(&sample[1]).parse().is_ok_and(f64::is_finite)), "no data for {query}");
    Ok(())
}

fn api(stack: &Containers<'_>, path: &str, parameters: &[(&str, &str)]) -> Result<Value> {
    let url = url::Url::parse_with_params(&format!("http://prometheus:9090/api/v1/{path}"), parameters)?;
    let body = stack.exec("admin", &["curl", "-sS", "--fail-with-body", "--globoff", url.as_str()])?;
    Ok(serde_json::from_str::<Value>(&body)?["data"].take())
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}
