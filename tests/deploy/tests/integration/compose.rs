//! Runs the services of `deploy/compose/compose.yaml` in sandboxes, so that a test can change a service before it
//! starts. Grafana is left out.
//!
//! `containers.rs` tests the unchanged compose file with a real container engine.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::Value;

use crate::fixture::containers::{Container, Containers};
use crate::fixture::sandbox::{Network, bind};
use crate::fixture::{list, replicated, repo, run, strings, text, three_voters, tool, wait};

pub const MEMBERS: [&str; 3] = ["db-1", "db-2", "db-3"];

/// The output of `docker compose config` for the compose file, as JSON.
pub fn config(compose: &Path) -> Result<Value> {
    let mut command = Command::new(compose);
    command.arg("--file").arg(repo("deploy/compose/compose.yaml"));
    Ok(serde_json::from_str(&run(command.args(["config", "--format", "json"]))?)?)
}

/// Runs `test` after the equivalent of `docker compose up --wait`. `edit` may change the containers first.
pub fn with_stack(
    edit: impl FnOnce(&mut Containers<'_>) -> Result<()>,
    test: impl FnOnce(&mut Containers<'_>) -> Result<()>,
) -> Result<()> {
    let (Some(network), Some(compose), Some(weed)) =
        (Network::create()?, tool("docker-compose")?, tool("weed")?)
    else {
        return Ok(());
    };
    let prometheus = run(Command::new(repo("scripts/tools/prometheus.sh")).arg("prometheus"))?;
    network.test(|network| {
        let mut stack = Containers::new(network, "admin");
        for (name, service) in config(&compose)?["services"].as_object().unwrap() {
            let mut container = Container::default();
            match name.as_str() {
                "grafana" => continue,
                "s3" => container.options.extend(bind(&weed, "/usr/local/bin/weed", true)),
                "prometheus" => {
                    container.options.extend(bind(&prometheus, "/usr/local/bin/prometheus", true))
                }
                _ => container = Container::of_reeve_image()?,
            }
            define(&mut container, name, service, &stack)?;
            stack.defined.insert(name.clone(), container);
        }
        edit(&mut stack)?;
        up(&mut stack)?;
        test(&mut stack)
    })
}

fn define(container: &mut Container, name: &str, service: &Value, stack: &Containers<'_>) -> Result<()> {
    // If a service sets no `hostname`, Docker generates a host name. Imitate that.
    let hostname = service["hostname"].as_str().map_or(format!("{name}-3f9a"), str::to_owned);
    container.names = vec![hostname, name.to_owned()];
    container.command = [strings(&service["entrypoint"]), strings(&service["command"])].concat();
    container.probe = strings(&service["healthcheck"]["test"]).into_iter().skip(1).collect();
    // Lower the agent's minimum of free disk space, because other programs may fill this machine's disk.
    container.env.push("REEVE_AGENT_HEALTH__MIN_FREE_DISK=1MB".to_owned());
    for (key, value) in service["environment"].as_object().into_iter().flatten() {
        container.env.push(format!("{key}={}", text(value)));
    }
    for volume in list(&service["volumes"]) {
        let source = match text(&volume["type"]) {
            "bind" => text(&volume["source"]).into(),
            _ => stack.volume(text(&volume["source"]))?,
        };
        container.options.extend(bind(source, text(&volume["target"]), volume["read_only"] == true));
    }
    for target in strings(&service["tmpfs"]) {
        container.options.extend(["--tmpfs".into(), target.into()]);
    }
    if service["read_only"] == true {
        container.options.push("--read-only".into());
    }
    Ok(())
}

fn up(stack: &mut Containers<'_>) -> Result<()> {
    stack.start("s3-keys")?;
    stack.wait_success("s3-keys")?;
    // Skip the health check of `s3`, because it needs wget from the real image.
    stack.defined.get_mut("s3").unwrap().probe.clear();
    stack.start("s3")?;
    wait("the bucket", || {
        stack.start("s3-bucket")?;
        stack.wait_success("s3-bucket")
    })?;
    for name in stack.defined.clone().keys().filter(|name| !name.starts_with("s3")) {
        stack.start(name)?;
    }
    stack.wait_ready()?;
    wait("three voters", || three_voters(&stack.reeve("cluster status")?))?;
    wait_replicated(stack).map(drop)
}

/// Waits until the group is replicated, and returns the primary.
pub fn wait_replicated(stack: &Containers<'_>) -> Result<String> {
    wait("two standbys", || replicated(&stack.reeve("group get db")?))
}
