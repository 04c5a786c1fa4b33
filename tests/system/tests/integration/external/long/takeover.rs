//! Only one agent of an external group, the acting agent, manages the server. Checks that a spare agent takes over
//! when the acting agent is killed or frozen in the middle of a step.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::{Fleet, tenants, until};

use crate::backups::fixture::Failpoints;
use crate::external::life_cycle::{NO_CONNECT, expect_names, is_refused, kept_login, write};
use crate::external::{AGENT, External, GROUP, OWN_GROUP, Options, REGION, SPARE, TIMEOUT};

async fn acts(fleet: &Fleet, agent: &str) -> Result<()> {
    until("the acting agent", TIMEOUT, async || {
        Ok((fleet.acting_agent(GROUP).await?.name() == agent).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spare_finishes_the_operations_of_a_killed_or_frozen_agent() -> Result<()> {
    let options = Options { own_group: true, spare: true, ..Options::default() };
    let failpoints = Failpoints::new()?;
    let external = External::start_with(options, failpoints.enable(Fleet::builder().direct())).await?;
    let (fleet, app) = (&external.fleet, external.app(&["vinh"]).await?);
    app.expect("tenant create hue --region vn --allow-region eu --channel app --domain hue.example", 0, &[])?;
    write(&app, "hue", "An").await?;
    let (moving, suspended) = (kept_login(&app, "hue").await?, kept_login(&app, "vinh").await?);
    app.expect("tenant suspend vinh", 0, &[])?;

    // Kill the acting agent while `hue` is being moved and `vinh` is suspended. The spare agent must keep both
    // tenants from logging in, although it cannot read the killed agent's local journal.
    failpoints.set("load_database forward before")?;
    app.expect(&format!("tenant move hue --to {OWN_GROUP} --offline --no-wait"), 0, &[])?;
    failpoints.reached().await?;
    fleet.agent(AGENT)?.kill9_and_keep_down()?;
    acts(fleet, SPARE).await?;
    app.onboard(REGION, &["dalat"]).await?;
    is_refused(&moving, NO_CONNECT).await?;
    is_refused(&suspended, NO_CONNECT).await?;
    failpoints.release()?;
    app.eventually("tenant get hue", |tenant| tenant["group"] == OWN_GROUP).await?;
    expect_names(&app, "hue", "An").await?;
    app.expect("tenant resume vinh", 0, &[])?;
    app.expect("secret rotate vinh", 0, &[])?;
    write(&app, "vinh", "Binh").await?;

    // `SPARE` is now the acting agent. Freeze it just before it creates a tenant's roles, and let `AGENT` create and
    // delete that tenant. When `SPARE` resumes, it must not create the roles again.
    fleet.agent(AGENT)?.start()?;
    failpoints.set("create_roles forward before")?;
    let order = tenants::order("late", "late.example", REGION, "app");
    let operation = tenants::create(fleet.api(), order).await?;
    failpoints.reached().await?;
    fleet.agent(SPARE)?.pause();
    failpoints.release()?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "{ended:?}");
    acts(fleet, AGENT).await?;
    let id = external.id("late")?;
    app.expect("tenant delete late --no-backup --confirm late", 0, &[])?;
    let logged = std::fs::read_to_string(fleet.agent(SPARE)?.log())?.len();
    fleet.agent(SPARE)?.resume();
    until("the frozen agent to stop acting", TIMEOUT, async || {
        let log = std::fs::read_to_string(fleet.agent(SPARE)?.log())?;
        let log = log.get(logged..).context("the log became shorter")?;
        Ok((log.contains("has stopped acting") && log.contains("NOT_PRIMARY")).then_some(()))
    })
    .await?;
    let roles = format!("SELECT rolname FROM pg_roles WHERE rolname ~ '^{id}'");
    ensure!(external.provider.sql("postgres", &roles).await?.is_empty());
    acts(fleet, AGENT).await?;

    // Interrupt a rotation when the agent has set the new password but has not tested it yet.
    failpoints.set("prepare_login forward set")?;
    app.expect("secret rotate dalat --no-wait", 0, &[])?;
    failpoints.reached().await?;
    fleet.agent(AGENT)?.kill9_and_keep_down()?;
    failpoints.release()?;
    let logins = format!(
        "SELECT right(rolname, 2) FROM pg_roles WHERE rolcanlogin AND rolname ~ '^{}_[ab]$'",
        external.id("dalat")?
    );
    until("the rotation", TIMEOUT, async || {
        Ok((external.provider.sql("postgres", &logins).await? == "_b").then_some(()))
    })
    .await?;
    write(&app, "dalat", "Chi").await?;
    external.expect_foreign_unchanged().await?;
    drop(app);
    external.fleet.shutdown().await
}
