//! `reeve group config`, `reeve group restart` and `tenant create --locale`, against a real fleet.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, examples_dir, fake_agent, until};

use crate::fixtures::admin::Admin;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command, and checks its exit code and a part of its output.
fn expect(admin: &Admin<'_>, command: &str, code: i32, text: &str) -> Result<()> {
    let (got, output) = admin.code_and_output(command)?;
    ensure!(got == Some(code) && output.contains(text), "{command} exited with {got:?}:\n{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_and_locales_reach_postgres() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]);
    let fleet = fleet.schema("ehr", examples_dir()?.join("ehr")).direct().start().await?;
    let admin = Admin::of(&fleet)?;
    set_and_restart(&fleet, &admin).await?;
    restart_while_the_agent_is_away(&fleet, &admin).await?;
    locales(&fleet, &admin).await?;
    old_agents(&fleet, &admin).await?;
    fleet.shutdown().await
}

async fn show(fleet: &Fleet, name: &str) -> Result<String> {
    let value = fleet.postgres("vn-1")?.ask("postgres", &format!("SHOW {name}")).await?;
    Ok(value.trim().to_owned())
}

async fn set_and_restart(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let set = |settings: &str| format!("group config set vn-1 {settings}");
    expect(admin, &set("jit=off FSYNC=off"), 2, "fsync cannot be changed")?;
    expect(admin, &set("jit=off jit=on"), 2, "two different values")?;
    expect(admin, &set("jit"), 2, "KEY=VALUE")?;
    expect(admin, &set("jit=off --dry-run"), 0, "nothing was changed")?;
    expect(admin, "group config get vn-1 jit", 0, "not set")?;

    expect(admin, &set("Work_Mem='8MB' shared_buffers=32MB"), 0, "reeve group restart vn-1")?;
    ensure!(show(fleet, "work_mem").await? == "8MB" && show(fleet, "shared_buffers").await? == "64MB");
    expect(admin, &set("work_mem=lots"), 8, "invalid value for parameter \"work_mem\": \"lots\"")?;
    ensure!(show(fleet, "work_mem").await? == "8MB");
    // A dry run restarts nothing, so its output must still advise a restart.
    expect(admin, "group restart vn-1 --dry-run", 0, "To apply what is pending")?;
    // PostgreSQL rejected `work_mem=lots` above, but that must not make this command fail.
    expect(admin, "group restart vn-1 --reason memory", 0, "restarted vn-1")?;
    ensure!(show(fleet, "shared_buffers").await? == "32MB");

    expect(admin, &set("shared_buffers=7TB"), 0, "pending restart")?;
    expect(admin, "group restart vn-1", 8, "shared memory")?;
    let config = admin.json("group config get vn-1 shared_buffers", 0)?;
    let setting = &config["members"][0]["settings"][0];
    ensure!(setting["state"] == "rejected" && setting["running"] == "32MB", "{config}");

    expect(admin, "group config unset vn-1 work_mem jit", 0, "jit is not set")?;
    ensure!(show(fleet, "work_mem").await? == "4MB");
    expect(admin, "audit tail --limit 100 -o json", 0, "set shared_buffers=7TB")
}

async fn restart_while_the_agent_is_away(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let agent = fleet.agent("vn-1")?;
    agent.kill9()?;
    expect(admin, "group config set vn-1 shared_buffers=48MB --no-wait", 0, "waiting for agent")?;
    expect(admin, "group restart vn-1 --timeout 2s", 7, "the request is stored")?;
    agent.start()?;
    until("the restart", TIMEOUT, async || {
        let config = admin.json("group config get vn-1", 0)?;
        Ok((config["members"][0]["restart_requested"] == false).then_some(()))
    })
    .await?;
    ensure!(show(fleet, "shared_buffers").await? == "48MB");

    let postmaster = agent.postgres().pid();
    agent.kill9()?;
    agent.start()?;
    expect(admin, "group config set vn-1 jit=off", 0, "applied")?;
    ensure!(agent.postgres().pid() == postmaster, "PostgreSQL restarted again");
    Ok(())
}

async fn locales(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let create = |slug: &str, locale: &str| format!("tenant create {slug} --region vn --locale {locale}");
    expect(admin, &create("hue", "vn-VN"), 2, "ICU has no language \"vn\"")?;
    expect(admin, &create("vinh", "vi-QQ"), 8, "unknown locale vi-QQ")?;
    expect(admin, &create("hue", "vi_VN"), 0, "done")?;
    expect(admin, "tenant get hue", 0, "vi-VN")?;
    let tenant = admin.json("tenant get hue", 0)?;
    let database = tenant["database"].as_str().context("no database")?;
    let sorted = "SELECT name FROM unnest(ARRAY['An', 'Vũ', 'anh', 'Ánh', 'Đặng']) name ORDER BY name";
    let names = fleet.postgres("vn-1")?.ask(database, sorted).await?;
    ensure!(names.lines().eq(["An", "anh", "Ánh", "Đặng", "Vũ"]), "{names}");
    Ok(())
}

/// Checks that a restart and a locale are refused for an agent that has not reported support for them, as a fake agent
/// has not.
async fn old_agents(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let _agents = fake_agent::region(fleet, "eu", 1).await?;
    for command in ["group restart eu-1", "tenant create charite --region eu --locale de-DE"] {
        expect(admin, command, 2, "eu-1 is too old")?;
    }
    Ok(())
}
