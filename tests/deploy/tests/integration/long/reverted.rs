//! Tests a machine that is reverted to a disk snapshot. The snapshot covers both the registry node and the agent.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::program;

use crate::fixture::{list, run, text, wait};
use crate::recover::{archive_wal, fill, has_rows, set_up, test_folder};
use crate::setup::User;

const TENANT: &str = "cho-ray";

#[test]
fn replay_after_a_second_revert_uses_an_archive_that_is_newer_than_the_snapshot() -> Result<()> {
    let dir = test_folder()?;
    let user = User(dir.path());
    set_up(&user)?;
    let first = new_archive(&user, &[])?;
    fill(&user, TENANT, 100)?;
    stop(&user)?;
    fs::create_dir(dir.path().join("snapshot"))?;
    run(Command::new("cp").args(["-a", "home/node", "home/agent", "snapshot"]).current_dir(user.0))?;
    start(&user)?;
    write_and_archive(&user, 120, &first)?;

    revert(&user)?;
    user.ok("group resume local-1 --from-here --confirm local-1")?;
    wait("the snapshot's rows", || has_rows(&user, TENANT, 100))?;
    let second = new_archive(&user, &[&first])?;
    write_and_archive(&user, 130, &second)?;
    let with_130_rows = run(Command::new("date").args(["-u", "+%Y-%m-%dT%H:%M:%S.%6NZ"]))?;
    write_and_archive(&user, 150, &second)?;

    // The snapshot's registry knows only the first archive, which ends with 120 rows.
    revert(&user)?;
    user.ok("group resume local-1 --replay --confirm local-1")?;
    wait("the second archive's rows", || has_rows(&user, TENANT, 150))?;
    let third = new_archive(&user, &[&first, &second])?;
    write_and_archive(&user, 160, &third)?;

    user.ok(&format!("restore {TENANT} --time {} --confirm {TENANT}", with_130_rows.trim()))?;
    wait("the rows of a time in the forgotten archive", || has_rows(&user, TENANT, 130))
}

/// Waits until the group's current WAL archive has a base backup and is not in `former`. Returns the archive's folder.
fn new_archive(user: &User, former: &[&str]) -> Result<String> {
    wait("a base backup in a new archive", || {
        let listed = user.json("backup base ls")?;
        let current = list(&listed["archives"]).find(|archive| archive["current"] == true);
        let current = current.with_context(|| format!("no archive is current: {listed}"))?;
        let folder = text(&current["folder"]);
        ensure!(!former.contains(&folder) && list(&current["base_backups"]).next().is_some(), "{listed}");
        Ok(folder.to_owned())
    })
}

/// Fills the tenant's table up to `rows` rows, and waits until the archive in `folder` has them.
fn write_and_archive(user: &User, rows: u32, folder: &str) -> Result<()> {
    // Retry, because the server may still be starting. After `group resume`, the agent also ends the tenant's
    // sessions once.
    wait("the new rows", || fill(user, TENANT, rows))?;
    archive_wal(user, folder).map(drop)
}

/// Replaces the node's and the agent's folders with the snapshot, and waits until the group reports the revert.
fn revert(user: &User) -> Result<()> {
    stop(user)?;
    for folder in ["home/node", "home/agent"] {
        fs::remove_dir_all(user.0.join(folder))?;
    }
    run(Command::new("cp").args(["-a", "snapshot/node", "snapshot/agent", "home"]).current_dir(user.0))?;
    start(user)?;
    wait("the revert to be noticed", || {
        let group = user.json("group get local-1")?;
        ensure!(group["replication"]["reverted"] == true, "{group}");
        Ok(())
    })
}

/// Stops the agent, the node and PostgreSQL.
fn stop(user: &User) -> Result<()> {
    user.stop();
    let config = user.0.join("home/agent/agent.toml");
    run(Command::new(program("reeve-agent")?).arg("--config").arg(config).arg("stop-postgres"))?;
    Ok(())
}

/// Starts the node and the agent in the way that `reeve setup --dir` describes.
fn start(user: &User) -> Result<()> {
    let home = user.0.join("home");
    for (name, config) in [("reeve-registry", "node/registry.toml"), ("reeve-agent", "agent/agent.toml")] {
        let script = format!(r#"nohup "$0" --config "$1" >>{name}.log 2>&1 & echo $! >{name}.pid"#);
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).arg(program(name)?).arg(home.join(config)).current_dir(&home);
        // Lower the agent's minimum of free disk space, because other programs may fill this machine's disk.
        run(shell.env("REEVE_AGENT_HEALTH__MIN_FREE_DISK", "1MB"))?;
    }
    Ok(())
}
