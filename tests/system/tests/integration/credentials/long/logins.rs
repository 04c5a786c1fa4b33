//! Tests a personal login across a failover, and its revocation on a standby.

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT};
use crate::credentials::logins::{Login, ask, is_ended};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_survives_a_failover_and_revocation_ends_its_session_on_a_standby() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(3).start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let (reader, other) =
        (Login::reader(fleet.api(), "hue").await?, Login::reader(fleet.api(), "hue").await?);
    let primary = fleet.wait_replicated(GROUP).await?;
    let standby = fleet.agents().iter().find(|agent| agent.name() != primary.name());
    let standby = standby.context("no standby")?.postgres();

    let mut session = other.session(standby).await?;
    // Pause WAL replay, so that the standby does not see the revocation that is made on the primary. The standby's
    // agent must end the session anyway.
    standby.ask("postgres", "SELECT pg_wal_replay_pause()").await?;
    app.expect(&format!("db-login revoke {}", other.record.id), 0, &[])?;
    is_ended(&mut session).await?;
    until("the standby to restart without its listener", TIMEOUT, async || {
        let is_held = "SELECT current_setting('listen_addresses') = '' AND pg_is_wal_replay_paused()";
        Ok((standby.ask("postgres", is_held).await? == "t").then_some(()))
    })
    .await?;
    standby.ask("postgres", "SELECT pg_wal_replay_resume()").await?;
    fleet.wait_replicated(GROUP).await?;

    fleet.lose_host(primary.name())?;
    let promoted = until("a failover", TIMEOUT, async || {
        Ok(Some(fleet.primary(GROUP).await?).filter(|now| now.name() != primary.name()))
    })
    .await?;
    let mut session = reader.session(promoted.postgres()).await?;
    ensure!(ask(&mut session, "SELECT count(*) FROM patient").await == "100");
    app.expect(&format!("db-login revoke {}", reader.record.id), 0, &[])?;
    is_ended(&mut session).await?;
    fleet.restore_host(primary.name())?;
    drop(app);
    fleet.shutdown().await
}
