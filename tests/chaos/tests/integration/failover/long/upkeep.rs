//! Tests the work that members do without an operator: authenticating each other, handing over the primary role,
//! cloning a standby again, and stopping after their removal from the group.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::manage_replication_request::Action;
use reeve_client::v1::promotion::Cause;
use reeve_local::{Agent, until};

use crate::failover::fixture::{GROUP, LoadedGroup, TIMEOUT, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_stops_or_crashes_is_replaced() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;

    let primary = group.recover().await?;
    primary.agent.stop().await?;
    ensure!(group.wait_failover(&primary).await? != primary.name());
    let history = group.wait_status("the promotion", |status| !status.history.is_empty());
    let cause = history.await?.history[0].cause();
    ensure!(cause == Cause::Switchover, "a clean stop must cause a switchover: {cause:?}");
    let old = primary;
    group.recover().await?;
    let member = group.wait_member(old.name(), "to stream", |member| member.streaming);
    ensure!(member.await?.diverged.is_none(), "a clean stop left diverged WAL");

    let primary = group.recover().await?;
    let crash = "COPY (SELECT) TO PROGRAM 'kill -9 $PPID'";
    ensure!(primary.agent.postgres().ask("postgres", crash).await.is_err());
    group.wait_failover(&primary).await.context("backend crashed")?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_are_cloned_again_when_needed_and_only_members_replicate() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    keys_stay_on_their_hosts(&group).await.context("keys")?;
    lost_slot_is_replaced(&group).await.context("lost slot")?;
    interrupted_clone_is_repeated(&group).await.context("reinit")?;
    a_clone_repairs_damaged_settings_and_pg_control(&group).await.context("settings")?;
    removed_members_stop_and_are_refused(&group).await.context("removal")?;
    group.shutdown().await
}

async fn keys_stay_on_their_hosts(group: &LoadedGroup) -> Result<()> {
    for member in group.fleet.members(GROUP) {
        let mut search = tokio::process::Command::new("grep");
        search.args(["-rlsF", "BEGIN PRIVATE KEY"]);
        let found = search.arg(member.postgres().data_dir()).output().await?.stdout;
        ensure!(found.is_empty(), "{}", String::from_utf8_lossy(&found));
    }
    Ok(())
}

async fn lost_slot_is_replaced(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let (postgres, standby) = (primary.agent.postgres(), primary.standbys[0].name());
    group.fleet.lose_host(standby)?;
    let limits = ["ALTER SYSTEM SET wal_keep_size = 0", "ALTER SYSTEM SET max_slot_wal_keep_size = '32MB'"];
    for statement in limits.into_iter().chain(["SELECT pg_reload_conf()"]) {
        postgres.ask("postgres", statement).await?;
    }
    until("the slot to be reported as lost", TIMEOUT, async || {
        postgres.ask("postgres", "SELECT pg_switch_wal(); CHECKPOINT").await?;
        let members = group.fleet.replication(GROUP).await?.members;
        Ok(members.iter().any(|m| m.name == standby && m.slot_lost).then_some(()))
    })
    .await?;
    for statement in ["ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()"] {
        postgres.ask("postgres", statement).await?;
    }
    let standby = &primary.standbys[0];
    group.recover().await?;
    ensure!(fs::read_to_string(standby.log())?.contains("the primary has removed WAL that it needs"));
    let healed = group.wait_member(standby.name(), "to have a slot", |member| !member.slot_lost);
    healed.await.map(drop)
}

async fn interrupted_clone_is_repeated(group: &LoadedGroup) -> Result<()> {
    let standby = group.recover().await?.standbys.remove(0);
    let marker = standby.postgres().data_dir().join("from-before-the-clone");
    fs::write(&marker, "")?;
    group.hold_at("clone forward after")?;
    group.manage(Action::Reinit(standby.name().to_owned())).await?;
    group.wait_held().await?;
    group.fleet.lose_host(standby.name())?;
    ensure!(marker.exists(), "the old data was deleted before the clone was in place");
    group.release()?;
    group.recover().await?;
    ensure!(!marker.exists(), "the data directory was not replaced");
    Ok(())
}

async fn a_clone_repairs_damaged_settings_and_pg_control(group: &LoadedGroup) -> Result<()> {
    let (standby, garbage) = (group.recover().await?.standbys[0].clone(), b"\xff' = \x01");
    fs::write(standby.postgres().data_dir().join("postgresql.auto.conf"), garbage)?;
    standby.postgres().kill9()?;
    until("the member's error to say how to fix it", TIMEOUT, async || {
        let members = group.fleet.replication(GROUP).await?.members;
        let has_advice = members.iter().any(|m| m.error.contains("Correct that file"));
        Ok(has_advice.then_some(()))
    })
    .await?;
    group.manage(Action::Reinit(standby.name().to_owned())).await?;
    group.recover().await?;
    ensure!(fs::read(standby.dir().join("agent/postgresql.auto.conf.rejected"))? == garbage);

    group.fleet.lose_host(standby.name())?;
    fs::write(standby.postgres().data_dir().join("global/pg_control"), "")?;
    group.manage(Action::Reinit(standby.name().to_owned())).await?;
    group.recover().await?;
    Ok(())
}

async fn removed_members_stop_and_are_refused(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let certificate = |member: &Agent| {
        let identity = member.dir().join("agent/identity");
        (identity.join("agent.crt"), identity.join("agent.key"))
    };
    let admin = group.fleet.admin_files();
    let replicate = async |cert: &Path, key: &Path| {
        let port = primary.agent.postgres().port();
        let mut psql = tokio::process::Command::new("psql");
        psql.args(["-Xw", "-c", "IDENTIFY_SYSTEM"]);
        psql.arg(format!("host=127.0.0.1 port={port} user=ctl_replicator replication=true sslmode=require"));
        let output = psql.env("PGSSLCERT", cert).env("PGSSLKEY", key).output().await?;
        anyhow::Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let refusal = "certificate authentication failed";
    ensure!(replicate(&admin.cert, &admin.key).await?.contains(refusal));

    for standby in &primary.standbys {
        let (cert, key) = certificate(standby);
        let error = replicate(&cert, &key).await?;
        ensure!(error.is_empty(), "a member was refused: {error}");
        group.manage(Action::RemoveMember(standby.name().to_owned())).await?;
        until("the removed member to stop and be refused", TIMEOUT, async || {
            let is_refused = replicate(&cert, &key).await?.contains("FATAL");
            Ok((is_refused && standby.postgres().pid().is_none()).then_some(()))
        })
        .await?;
        ensure!(standby.postgres().data_dir().join("base").exists());
    }

    // The last remaining member must behave like a server that never had standbys.
    let postgres = primary.agent.postgres();
    until("the slots to be dropped", TIMEOUT, async || {
        let slots = postgres.ask("postgres", "SELECT count(*) FROM pg_replication_slots").await?;
        Ok((slots == "0").then_some(()))
    })
    .await?;
    postgres.kill9()?;
    group.wait_write().await.map(drop)
}
