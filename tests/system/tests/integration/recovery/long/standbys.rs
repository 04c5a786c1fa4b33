//! These tests restore the registry from a snapshot that was taken before a failover. The former primary's host then
//! starts before the other members of its group.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::Admin;
use crate::fixtures::recovery::{RecoveryFixture, reeve};

const TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_registry_waits_for_the_members_with_the_newest_commits() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).members(3).direct().start().await?;
    let (admin, recovery) = (Admin::of(&fleet)?, RecoveryFixture::of(&fleet)?);
    let old = fleet.wait_replicated("vn-1").await?.name();
    let others: Vec<&str> = ["vn-1", "vn-2", "vn-3"].into_iter().filter(|member| *member != old).collect();
    let file = recovery.dir().join("old.snapshot");
    reeve(&recovery, "cluster snapshot save", &[&file])?;

    fleet.lose_host(old)?;
    let new = until("a failover", TIMEOUT, async || {
        Ok(Some(fleet.primary("vn-1").await?).filter(|primary| primary.name() != old))
    });
    let write = "CREATE TABLE note AS SELECT generate_series(1, 100)";
    new.await?.postgres().ask("postgres", write).await?;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    others.iter().try_for_each(|member| fleet.lose_host(member))?;
    recovery.lose_everything(&fleet)?;
    let arguments = [vec![file], recovery.target(&fleet, "new").owned()].concat();
    let _node = recovery.start_restored(&reeve(&recovery, "cluster snapshot restore", &arguments)?)?;

    fleet.restore_host(old)?;
    let waits = format!("newer commits may exist only on {}", others.join(", "));
    until(&waits, TIMEOUT, async || {
        let status = fleet.replication("vn-1").await?;
        ensure!(status.blocker.ends_with(&waits), "{status:?}");
        Ok(Some(()))
    })
    .await?;
    let remove = format!("group remove-member vn-1 {0} --confirm {0}", others[0]);
    for command in ["group durability vn-1 available", remove.as_str(), "group failover vn-1"] {
        let (code, output) = admin.code_and_output(command)?;
        ensure!(code == Some(4) && output.contains("--accept-data-loss"), "{command}: {code:?} {output}");
    }

    others.iter().try_for_each(|member| fleet.restore_host(member))?;
    ensure!(fleet.wait_replicated("vn-1").await?.name() != old);
    for member in fleet.members("vn-1") {
        until(&format!("the rows on {}", member.name()), TIMEOUT, async || {
            let rows = member.postgres().ask("postgres", "SELECT count(*) FROM note").await?;
            Ok((rows.trim() == "100").then_some(()))
        })
        .await?;
    }
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_registry_waits_for_a_member_that_joined_after_its_backup() -> Result<()> {
    let mut fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let recovery = RecoveryFixture::of(&fleet)?;
    let file = recovery.dir().join("old.snapshot");
    reeve(&recovery, "cluster snapshot save", &[&file])?;

    let new = fleet.add_member("vn-1", "vn").await?;
    fleet.wait_replicated("vn-1").await?;
    fleet.lose_host("vn-1")?;
    until("a failover", TIMEOUT, async || {
        Ok((fleet.primary("vn-1").await?.name() == new.name()).then_some(()))
    })
    .await?;
    let write = "CREATE TABLE note AS SELECT generate_series(1, 100)";
    new.postgres().ask("postgres", write).await?;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    fleet.lose_host(new.name())?;
    recovery.lose_everything(&fleet)?;
    let arguments = [vec![file], recovery.target(&fleet, "new").owned()].concat();
    let _node = recovery.start_restored(&reeve(&recovery, "cluster snapshot restore", &arguments)?)?;

    fleet.restore_host("vn-1")?;
    until("the registry to wait for the new member", TIMEOUT, async || {
        let status = fleet.replication("vn-1").await?;
        ensure!(status.blocker.contains("only on vn-2, which joined"), "{status:?}");
        Ok(Some(()))
    })
    .await?;
    let (_, shown) = Admin::of(&fleet)?.code_and_output("group get vn-1")?;
    ensure!(shown.contains("must join again"), "{shown}");
    let stale = fleet.agent("vn-1")?.postgres().ask("postgres", "CREATE TABLE stale ()");
    ensure!(stale.await.is_err(), "the former primary accepts writes");
    let (code, output) =
        Admin::of(&fleet)?.code_and_output("group remove-member vn-1 vn-2 --confirm vn-2")?;
    ensure!(code == Some(4) && output.contains("--accept-data-loss"), "{code:?} {output}");

    fleet.join_again(new.name()).await?;
    fleet.restore_host(new.name())?;
    ensure!(fleet.wait_replicated("vn-1").await?.name() == new.name());
    let rows = new.postgres().ask("postgres", "SELECT count(*) FROM note").await?;
    ensure!(rows.trim() == "100", "{rows}");
    fleet.shutdown().await
}
