//! The containers' entrypoints join again after lost volumes and expired certificates. The Compose file's services run
//! in sandboxes, where a test can shift their clocks.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::compose::{MEMBERS, wait_replicated, with_stack};
use crate::fixture::containers::Containers;
use crate::fixture::sandbox::bind;
use crate::fixture::{list, run, three_voters, wait};

const ADMIN: &str = "admin";
const NODES: [&str; 3] = ["registry-1", "registry-2", "registry-3"];
/// Keeps libfaketime from wrapping `select`. The wrapper stops shifting the time until it returns, and PostgreSQL 15
/// starts processes from signal handlers that interrupt `select`. Those processes would see the real time, and reject
/// new certificates as not yet valid.
const PLAIN_SELECT: &str = "int __select(int, void *, void *, void *, void *);
int select(int count, void *read, void *write, void *errors, void *timeout) {
    return __select(count, read, write, errors, timeout);
}
";

#[test]
fn containers_come_back_after_lost_volumes_and_expired_certificates() -> Result<()> {
    // The store's clock cannot be shifted, so it would refuse every signature.
    let without_store = |stack: &mut Containers<'_>| {
        stack.defined.remove("prometheus");
        for container in stack.defined.values_mut() {
            container.env.retain(|variable| {
                !variable.starts_with("REEVE_STORE_") && !variable.starts_with("REEVE_REGISTRY_BACKUP__")
            });
        }
        Ok(())
    };
    with_stack(without_store, |stack| {
        stack.kill("s3");
        stack.create_tenant()?;
        let cluster_id = stack.reeve("cluster status")?["cluster_id"].clone();

        // The container that created the cluster must join that cluster, and not create a new one.
        replace_with_empty_volume(stack, NODES[0])?;
        wait("node 1 to be replaced", || {
            let status = stack.reeve("cluster status")?;
            ensure!(list(&status["nodes"]).all(|node| node["id"] != 1), "{status}");
            three_voters(&status)
        })?;

        let primary = wait_replicated(stack)?;
        replace_with_empty_volume(stack, &primary)?;
        wait("a failover", || {
            ensure!(stack.reeve("group get db")?["primary"] != primary.as_str());
            Ok(())
        })?;
        wait_healthy(stack)?;
        stack.check_row()?;

        // Simulate a power cut of 11 days. The certificates of nodes, agents and services expire during that time.
        let names: Vec<&str> = [ADMIN].into_iter().chain(NODES).chain(MEMBERS).collect();
        for name in &names {
            stack.kill(name);
        }
        shift_clocks(stack, "+11d")?;
        names.iter().try_for_each(|name| stack.start(name))?;
        wait_healthy(stack)?;
        stack.check_row()?;

        // After losing its volume, the admin container waits until an operator enrolls it again, as the guide describes.
        replace_with_empty_volume(stack, ADMIN)?;
        wait("the admin container to run", || stack.sh(ADMIN, "true"))?;
        let token = "reeve-registry --config /var/lib/reeve/registry.toml admin-token --name admin --out /tmp/admin.token >&2
            cat /tmp/admin.token";
        let token = stack.sh(NODES[1], token)?;
        let enroll = "reeve cluster enroll --token-file /dev/stdin --name hospital --nodes registry-2:7400";
        stack.sh(ADMIN, &format!("echo {token} | {enroll}"))?;
        wait_healthy(stack)?;
        ensure!(stack.reeve("cluster status")?["cluster_id"] == cluster_id);
        Ok(())
    })
}

fn wait_healthy(stack: &Containers<'_>) -> Result<()> {
    stack.wait_ready()?;
    wait("three voters", || three_voters(&stack.reeve("cluster status")?))?;
    wait_replicated(stack).map(drop)
}

/// Shifts the wall clock of every container from its next start.
fn shift_clocks(stack: &mut Containers<'_>, offset: &str) -> Result<()> {
    let faketime = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]))?;
    let folder = stack.volume("clock")?;
    fs::write(folder.join("select.c"), PLAIN_SELECT)?;
    run(Command::new("cc").args(["-shared", "-fPIC", "-o", "select.so", "select.c"]).current_dir(&folder))?;
    for container in stack.defined.values_mut() {
        container.options.extend(bind(&folder, "/opt/clock", true));
        container.env.push(format!("LD_PRELOAD=/opt/clock/select.so:{faketime}"));
        container.env.extend([format!("FAKETIME={offset}"), "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned()]);
    }
    Ok(())
}

fn replace_with_empty_volume(stack: &mut Containers<'_>, name: &str) -> Result<()> {
    stack.kill(name);
    stack.erase_volume(name)?;
    stack.start(name)
}
