//! Follows `docs/guides/containers.md` with the real image and compose file. Every login to a tenant's database and
//! every read from it must succeed on the first attempt.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::compose::MEMBERS;
use crate::fixture::containers::STATE;
use crate::fixture::engine::Engine;
use crate::fixture::{list, replicated, repo, text, three_voters, wait};

/// The guide's `docker compose up` command, changed to use only the images that the engine already has.
const UP: &str = "up --detach --wait --wait-timeout 300 --no-build --pull never";

#[test]
fn the_guide_works_through_a_killed_primary_and_a_full_restart() -> Result<()> {
    let Some(engine) = Engine::start()? else {
        return Ok(());
    };
    engine.test(|stack| {
        stack.compose(UP)?;
        let read = follow_guide(stack)?;
        let check_row = || {
            let rows = stack.sh("admin", &read)?;
            ensure!(rows.contains("Sleep medicine"), "{rows}");
            Ok(())
        };
        check_row()?;
        wait("three voters", || three_voters(&stack.reeve("cluster status")?))?;
        let cluster_id = stack.reeve("cluster status")?["cluster_id"].clone();
        check_secrets(stack)?;

        let primary = wait_replicated(stack)?;
        // Crash a standby's agent rather than the primary's. On a loaded machine, the primary could lose its lease
        // before its agent is back.
        crash_agent(stack, MEMBERS.iter().find(|name| **name != primary).unwrap())?;

        let primary = wait_replicated(stack)?;
        stack.compose(&format!("kill {primary}"))?;
        wait("a new primary", || {
            let group = stack.reeve("group get db")?;
            let next = text(&group["primary"]);
            ensure!(next != primary, "{group}");
            stack.sh(next, "curl -fsS 127.0.0.1:7413/primary")
        })?;
        check_row()?;
        stack.compose(&format!("start {primary}"))?;
        wait_replicated(stack)?;

        wait("a backup of the registry", || check_registry_backup(stack))?;
        down(stack)?;
        stack.compose(UP)?;
        check_row()?;
        check_registry_backup(stack)?;
        ensure!(stack.reeve("cluster status")?["cluster_id"] == cluster_id);
        stack.reeve("restore cho-ray --backup latest --as copy")?;
        let rows = stack.sh("admin", &read.replace("cho-ray", "copy"))?;
        ensure!(rows.contains("Sleep medicine"), "{rows}");
        Ok(())
    })
}

/// Runs the guide's commands in the admin container. Returns the `SELECT` command, which reads back the row that the
/// guide inserts.
fn follow_guide(stack: &Engine) -> Result<String> {
    let guide = fs::read_to_string(repo("docs/guides/containers.md"))?.replace("\\\n", "");
    let commands: Vec<&str> =
        guide.lines().filter_map(|line| line.strip_prefix("docker compose exec admin ")).collect();
    for command in &commands {
        stack.sh("admin", command)?;
    }
    let read = commands.into_iter().find(|command| command.contains("SELECT"));
    Ok(read.context("the guide has no SELECT command")?.to_owned())
}

/// Waits until the group is replicated, and returns the primary.
fn wait_replicated(stack: &Engine) -> Result<String> {
    wait("two standbys", || replicated(&stack.reeve("group get db")?))
}

/// Checks that used invitations are removed, and that no node stores the root key in its volume.
fn check_secrets(stack: &Engine) -> Result<()> {
    wait("used invitations to be withdrawn", || {
        let left = stack.sh("admin", "cd /published && find . -type f")?;
        ensure!(left == "./registry/root.key", "{left}");
        Ok(())
    })?;
    stack.sh("registry-2", &format!("! grep -rqf /tmp/root.key {STATE}"))?;
    Ok(())
}

/// Crashes an agent. The entrypoint must start a new agent, and PostgreSQL must keep running.
fn crash_agent(stack: &Engine, member: &str) -> Result<()> {
    let postmaster = format!("head -n 1 {STATE}/postgres/postmaster.pid");
    let before = stack.sh(member, &postmaster)?;
    let agent = "grep -lsa '^reeve-agent.--config' /proc/[0-9]*/cmdline | cut -d / -f 3";
    let crashed = stack.sh(member, agent)?;
    stack.sh(member, &format!("kill -KILL {crashed}"))?;
    wait("the next agent", || {
        ensure!(stack.sh(member, agent)? != crashed, "the old agent still runs");
        stack.sh(member, "curl -fsS 127.0.0.1:7413/readyz")
    })?;
    ensure!(stack.sh(member, &postmaster)? == before, "PostgreSQL was restarted");
    Ok(())
}

fn check_registry_backup(stack: &Engine) -> Result<()> {
    // Ignore the exit code, which also depends on other checks, such as the speed of this machine's disk.
    let report = stack.sh("admin", "reeve cluster check -o json || true")?;
    let report: Value = serde_json::from_str(&report)?;
    let check = list(&report["checks"]).find(|check| check["question"] == "there is a recent backup");
    let check = check.context("no check of backups")?;
    ensure!(check["result"] == "ok", "{check}");
    Ok(())
}

/// Runs `docker compose stop`, checks the exit codes and logs of the stopped containers, and then runs `docker compose
/// down`.
fn down(stack: &Engine) -> Result<()> {
    stack.compose("stop")?;
    for line in stack.compose("ps --all --format json")?.lines() {
        let container: Value = serde_json::from_str(line)?;
        // Ignore the exit code of `s3` (SeaweedFS). It stops slowly, and the compose file lets the engine kill it.
        ensure!(container["ExitCode"] == 0 || container["Service"] == "s3", "{container}");
    }
    let logs = stack.save_logs()?;
    ensure!(!logs.contains("no_bucket"), "a node started before the backup bucket existed");
    stack.compose("down").map(drop)
}
