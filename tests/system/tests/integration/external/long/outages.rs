//! Tests provider-side events: a read-only period, a restart, a changed password or CA, and a replaced server.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::ExternalServer;
use reeve_client::v1::operation::State;
use reeve_local::provider::ACCOUNT;
use reeve_local::{Fleet, tenants, until};

use crate::backups::fixture::Failpoints;
use crate::external::life_cycle::{expect_names, write};
use crate::external::{AGENT, External, GROUP, Options, REGION, TIMEOUT};

impl External {
    async fn reported(&self, what: &str, holds: impl Fn(&ExternalServer) -> bool) -> Result<ExternalServer> {
        until(what, TIMEOUT, async || {
            let server = self.fleet.group(GROUP).await?.external.context("not external")?;
            ensure!(holds(&server), "{} {:?}", server.problem, server.capabilities);
            Ok(Some(server))
        })
        .await
    }

    async fn has_problem(&self, text: &str) -> Result<()> {
        self.reported(text, |server| server.problem.contains(text)).await.map(drop)
    }

    async fn works(&self) -> Result<ExternalServer> {
        self.reported("a usable server", |server| server.problem.is_empty()).await
    }

    async fn set_read_only(&self, value: &str) -> Result<()> {
        let set = format!("ALTER SYSTEM SET default_transaction_read_only = {value}");
        self.provider.sql("postgres", &set).await?;
        self.provider.sql("postgres", "SELECT pg_reload_conf()").await.map(drop)
    }

    /// Checks that creating a tenant survives an outage. Pauses the operation before its `migrate` step, and runs
    /// `cause` to start the outage. Then lets the step continue, and runs `repair` to end the outage.
    async fn onboards_through(
        &self,
        failpoints: &Failpoints,
        slug: &str,
        cause: impl Future<Output = Result<()>>,
        repair: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        failpoints.set("migrate forward before")?;
        let order = tenants::order(slug, &format!("{slug}.example"), REGION, "app");
        let operation = tenants::create(self.fleet.api(), order).await?;
        failpoints.reached().await?;
        cause.await?;
        failpoints.release()?;
        repair.await?;
        let ended = tenants::ended(self.fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "{slug}: {ended:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_survive_a_read_only_server_a_restart_and_a_changed_password() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let builder = failpoints.enable(Fleet::builder().direct());
    let external = External::start_with(Options::default(), builder).await?;
    let (provider, app) = (&external.provider, external.app(&["hue"]).await?);
    write(&app, "hue", "An").await?;

    let writable_again = async {
        external.has_problem("read-only").await?;
        app.expect("tenant suspend hue", 0, &["PostgreSQL accepts its logins", "read-only"])?;
        app.expect("tenant resume hue", 0, &[])?;
        // Keep the server read-only long enough that a step would normally run out of retries. The step must wait
        // instead of failing.
        tokio::time::sleep(Duration::from_secs(40)).await;
        external.set_read_only("off").await
    };
    let read_only = external.set_read_only("on");
    external.onboards_through(&failpoints, "read-only", read_only, writable_again).await?;

    let before = external.works().await?.incarnation;
    let started_again = async {
        external.has_problem("cannot connect").await?;
        provider.restart().await
    };
    external.onboards_through(&failpoints, "restarted", provider.stop(), started_again).await?;
    ensure!(external.works().await?.incarnation != before);

    let change = async |password: &str| {
        let alter = format!("ALTER ROLE {ACCOUNT} PASSWORD '{password}'");
        provider.sql("postgres", &alter).await.map(drop)
    };
    let save = |password: &str| std::fs::write(provider.address().password_file, format!("{password}\r\n"));
    let refusals = || {
        anyhow::Ok(std::fs::read_to_string(provider.log())?.matches("password authentication failed").count())
    };
    let saved_later = async {
        external.has_problem("refuses the password").await?;
        let before = refusals()?;
        tokio::time::sleep(Duration::from_secs(10)).await;
        ensure!(refusals()? - before <= 2, "{} failed logins in 10 s", refusals()? - before);
        Ok(save("second")?)
    };
    external.onboards_through(&failpoints, "refused", change("second"), saved_later).await?;
    let rotated = async {
        save("third")?;
        change("third").await
    };
    external.onboards_through(&failpoints, "rotated", rotated, async { Ok(()) }).await?;
    app.expect("backup create hue", 0, &[])?;

    provider.sql("postgres", &format!("ALTER ROLE {ACCOUNT} REPLICATION")).await?;
    let can_replicate =
        |server: &ExternalServer| server.capabilities.iter().any(|name| name == "replication");
    external.reported("a new capability", can_replicate).await?;
    expect_names(&app, "hue", "An").await?;
    drop(app);
    external.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_waits_for_its_server_accepts_a_new_ca_and_refuses_a_different_server() -> Result<()> {
    let external = External::start(Options::default()).await?;
    let (provider, app) = (&external.provider, external.app(&["hue"]).await?);
    write(&app, "hue", "An").await?;

    let agent = external.fleet.agent(AGENT)?;
    agent.stop().await?;
    provider.stop().await?;
    agent.start()?;
    until("the agent to log why it waits", TIMEOUT, async || {
        Ok(std::fs::read_to_string(agent.log())?.contains("waiting for the external server").then_some(()))
    })
    .await?;
    provider.restart().await?;
    app.onboard(REGION, &["vinh"]).await?;

    provider.renew_ca().await?;
    app.onboard(REGION, &["dalat"]).await?;
    until("the new CA", TIMEOUT, async || {
        let resolution = tenants::wait_resolved(&app.service, "hue.example").await?;
        let file = std::fs::read_to_string(provider.address().ca_file)?;
        let line = file.lines().nth(1).context("an empty CA")?;
        Ok(resolution.server_ca_pem().contains(line).then_some(()))
    })
    .await?;
    expect_names(&app, "hue", "An").await?;

    // The agent recognizes its server by the `ctl_…` roles and database that it created there. Rename these objects
    // to imitate an empty server at the same address.
    let mark = provider.sql("postgres", "SELECT rolname FROM pg_roles WHERE rolname ~ '^ctl_mark_'").await?;
    let (owner, canary) = (mark.replace("mark", "owner"), mark.replace("mark", "canary"));
    let rename = async |from: &str, to: &str| {
        let renames = format!(
            "ALTER ROLE {mark}{from} RENAME TO {mark}{to}; ALTER ROLE {owner}{from} RENAME TO {owner}{to}; \
             ALTER DATABASE {canary}{from} RENAME TO {canary}{to}"
        );
        provider.sql("postgres", &renames).await?;
        provider.restart().await
    };
    rename("", "_away").await?;
    external.has_problem("none of this group's objects").await?;
    let before = provider.objects().await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    ensure!(provider.objects().await? == before, "the agent changed a server outside its group");
    rename("_away", "").await?;
    external.works().await?;
    app.onboard(REGION, &["back"]).await?;
    drop(app);
    external.fleet.shutdown().await
}
