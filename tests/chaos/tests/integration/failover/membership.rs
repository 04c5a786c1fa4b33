//! Members are added and removed while clients write, and while the primary dies.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use reeve_chaos::mixed_version::{RELEASE, cluster};
use reeve_client::v1::MemberRole;
use reeve_client::v1::manage_replication_request::Action;
use reeve_domain::Versions;
use reeve_domain::cluster::version::OLDEST;
use reeve_local::{Binaries, until};

use super::fixture::{LoadedGroup, Primary, TIMEOUT, builder, onboard_load_tenants};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_may_die_at_each_step_of_adding_or_removing_a_standby() -> Result<()> {
    let mut group = LoadedGroup::start(builder()).await?;

    // The primary dies while the new member clones it.
    let primary = group.recover().await?;
    let new = group.add_member("vn").await?;
    group
        .wait_member(new.name(), "to clone", |member| {
            matches!(member.role(), MemberRole::Cloning | MemberRole::Standby)
        })
        .await?;
    lose(&group, &primary).await?;

    // The primary dies just after the registry has added a member to the quorum. With that member, commits wait for
    // two of four standbys.
    let primary = group.recover().await?;
    let new = group.add_member("vn").await?;
    group.wait_member(new.name(), "to join the quorum", |member| member.in_quorum).await?;
    lose(&group, &primary).await?;

    // The primary dies before it learns that a standby was removed.
    let primary = group.recover().await?;
    group.fleet.cut_from_registry(primary.name());
    group.manage(Action::RemoveMember(primary.standbys[0].name().to_owned())).await?;
    lose(&group, &primary).await?;

    // The primary dies just after it has applied the removal of a standby. This removal makes commits wait for one
    // standby instead of two.
    let primary = group.recover().await?;
    let removed = primary.standbys[0].name();
    group.manage(Action::RemoveMember(removed.to_owned())).await?;
    until("the primary to apply the quorum", TIMEOUT, async || {
        let names = primary.agent.postgres().ask("postgres", "SHOW synchronous_standby_names").await?;
        Ok((!names.contains(removed)).then_some(()))
    })
    .await?;
    lose(&group, &primary).await?;
    group.finish().await
}

/// Simulates the loss of the current primary's host. The primary may have changed since `earlier` was recorded, so
/// this function picks the member that accepted the latest sampled write.
async fn lose(group: &LoadedGroup, earlier: &Primary) -> Result<()> {
    let now = group.sampler.samples().pop().map(|sample| sample.member);
    group.fleet.lose_host(now.as_deref().unwrap_or(earlier.name()))?;
    group.wait_write().await.map(drop)
}

/// If `REEVE_LAST_RELEASE_BIN_DIR` is set, the programs in that folder create the group. Otherwise the current
/// programs create the group at the oldest cluster version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_from_before_the_upgrade_gets_standbys_without_a_failed_write() -> Result<()> {
    let current = Binaries::find()?;
    let links = tempfile::tempdir()?;
    let installed =
        Binaries { registry: links.path().join("reeve-registry"), agent: links.path().join("reeve-agent") };
    let mut builder = builder().members(1).binaries(installed.clone());
    if let Some(dir) = std::env::var_os("REEVE_LAST_RELEASE_BIN_DIR").map(PathBuf::from) {
        symlink(dir.join("reeve-registry"), &installed.registry)?;
        symlink(dir.join("reeve-agent"), &installed.agent)?;
    } else {
        symlink(&current.registry, &installed.registry)?;
        symlink(&current.agent, &installed.agent)?;
        builder = builder.node_env(RELEASE, &OLDEST.to_string());
    }
    let fleet = builder.start().await?;
    onboard_load_tenants(&fleet, &["vn"]).await?;

    let node = fleet.node(1)?;
    ensure!(cluster(node).await?.cluster_version < Versions::KNOWN.max);
    node.stop().await?;
    install(&current.registry, &installed.registry)?;
    node.set_env(RELEASE, &Versions::KNOWN.max.to_string());
    node.start()?;
    until("the cluster version to rise", TIMEOUT, async || {
        Ok((cluster(node).await?.cluster_version == Versions::KNOWN.max).then_some(()))
    })
    .await?;

    let mut group = LoadedGroup::load(fleet).await?;
    group.wait_write().await?;
    let first = group.fleet.agents()[0].clone();
    let postmaster = first.postgres().pid();
    // Kill the agent, because SIGTERM would stop PostgreSQL too. The new agent adopts the running PostgreSQL.
    first.kill9_and_keep_down()?;
    install(&current.agent, &installed.agent)?;
    first.start()?;
    group.add_member("vn").await?;
    group.add_member("vn").await?;
    let primary = group.recover().await?;
    ensure!(first.postgres().pid() == postmaster, "PostgreSQL was restarted");
    let errors = group.writers.errors();
    ensure!(errors.is_empty(), "{errors:?}");

    group.fleet.lose_host(primary.name())?;
    group.wait_failover(&primary).await?;
    group.finish().await
}

fn install(program: &Path, link: &Path) -> Result<()> {
    std::fs::remove_file(link)?;
    Ok(symlink(program, link)?)
}
