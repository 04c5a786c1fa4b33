//! Tests an external server that its provider upgrades in place with `pg_upgrade`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::provider::{self, Provider};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::external::life_cycle::{expect_names, write};
use crate::external::{AGENT, Channel, GROUP, PATIENT, REGION, TIMEOUT};

const WITHOUT_ADMIN_OPTION: &str =
    "SELECT count(*) FROM pg_auth_members WHERE member::regrole::text LIKE 'ctl_mark%' AND NOT admin_option";

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_still_managed_after_pg_upgrade_from_15() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let (found, oldest) = (Command::new(script).output()?, "/usr/lib/postgresql/15/bin");
    if found.status.code() == Some(3) || !Path::new(oldest).exists() {
        return Ok(reeve_support::skip("install postgresql-15, and postgresql-18 or micromamba")?);
    }
    ensure!(found.status.success(), "{found:?}");
    let newest = String::from_utf8(found.stdout)?.trim().to_owned();
    let path = format!("{newest}:{}", std::env::var("PATH")?);
    let builder = Fleet::builder().direct().agent_env("PATH", &path);
    let (mut provider, mut fleet) = tokio::try_join!(
        Provider::start(provider::Options { bin_dir: Some(oldest.into()), ..Default::default() }),
        builder.nodes(1).regions([REGION]).own_groups(None::<&str>).start(),
    )?;
    fleet.add_external_agent(AGENT, REGION, GROUP, &provider.address()).await?;
    fleet.add_backup_stores(0).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard(REGION, &["hue"]).await?;
    write(&app, "hue", "An").await?;
    app.expect("backup create hue", 0, &[])?;
    app.expect("restore hue --backup latest --confirm hue", 0, &[])?;
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    ensure!(provider.sql("postgres", WITHOUT_ADMIN_OPTION).await? == "0");

    // Release 0.3 created roles without the option. The agent takes the option when it begins to act.
    let tenant = app.admin.json("tenant get hue", 0)?;
    let id = tenant["id"].as_str().context("no id")?;
    let mark =
        provider.sql("postgres", "SELECT rolname FROM pg_roles WHERE rolname LIKE 'ctl_mark%'").await?;
    let revoke = format!("REVOKE ADMIN OPTION FOR {id}_a, {id}_mig FROM {mark}");
    provider.sql("postgres", &revoke).await?;
    provider.restart().await?;
    until("the agent to take ADMIN OPTION", TIMEOUT, async || {
        Ok((provider.sql("postgres", WITHOUT_ADMIN_OPTION).await? == "0").then_some(()))
    })
    .await?;

    // If the server is upgraded before that, the agent names the statement.
    provider.sql("postgres", &revoke).await?;
    provider.upgrade(Path::new(&newest)).await?;
    let statement = until("the statement", TIMEOUT, async || {
        let group = app.admin.json(&format!("group get {GROUP}"), 0)?;
        let problem = group["external"]["problem"].as_str().unwrap_or_default();
        let is_honest = group["external"]["features"][0]["level"] == "unavailable";
        Ok(problem.split_once("run: ").filter(|_| is_honest).map(|(_, statement)| statement.to_owned()))
    })
    .await?;
    provider.sql("postgres", &statement).await?;
    let works = |group: &Value| {
        group["external"]["problem"] == "" && group["external"]["features"][0]["level"] == "works"
    };
    app.eventually(&format!("group get {GROUP}"), works).await?;

    app.expect("backup create hue", 0, &[])?;
    app.roll_out(&[("2_ward.sql", "CREATE TABLE ward (id int PRIMARY KEY);")], "", 0, &[])?;
    app.expect("secret rotate hue", 0, &[])?;
    expect_names(&app, "hue", "An").await?;
    drop(app);
    fleet.shutdown().await
}
