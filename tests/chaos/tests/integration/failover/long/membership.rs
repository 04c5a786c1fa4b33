//! Members are added and removed while clients write, and while the primary dies.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, ensure};
use reeve_chaos::mixed_version::{RELEASE, cluster};
use reeve_client::v1::MemberRole;
use reeve_client::v1::manage_replication_request::Action;
use reeve_domain::Versions;
use reeve_domain::cluster::version::SUPPORTED;
use reeve_local::{Agent, Binaries, Fleet, until};
use tempfile::TempDir;

use crate::failover::fixture::{LoadedGroup, Primary, TIMEOUT, builder, onboard_load_tenants};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_from_before_the_upgrade_gets_standbys_without_a_failed_write() -> Result<()> {
    let (programs, fleet) = Programs::start_old_fleet(1).await?;
    programs.upgrade_the_registry(&fleet).await?;

    let mut group = LoadedGroup::load(fleet).await?;
    group.wait_write().await?;
    let first = group.fleet.agents()[0].clone();
    let postmaster = first.postgres().pid();
    programs.upgrade_agent(&first)?;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_from_release_0_4_are_cloned_again_without_a_failed_write() -> Result<()> {
    let (programs, fleet) = Programs::start_old_fleet(3).await?;
    let group = LoadedGroup::load(fleet).await?;
    let primary = group.recover().await?;
    // The primary lacks this file, so a new clone lacks it too.
    let marker = |standby: &Arc<Agent>| standby.postgres().data_dir().join("before-the-upgrade");
    for standby in &primary.standbys {
        std::fs::write(marker(standby), "")?;
    }

    // The agents still run the old program while they clone.
    programs.upgrade_the_registry(&group.fleet).await?;
    group
        .wait_status("the new clones", |status| {
            let is_cloned = primary.standbys.iter().all(|standby| !marker(standby).exists());
            is_cloned && status.members.iter().all(|member| member.error.is_empty())
        })
        .await?;
    group.recover().await?;
    ensure!(primary.is_running(), "PostgreSQL was restarted");
    let errors = group.writers.errors();
    ensure!(errors.is_empty(), "{errors:?}");

    // An upgraded standby replaces a primary that was not upgraded yet.
    for standby in &primary.standbys {
        programs.upgrade_agent(standby)?;
        group.recover().await?;
    }
    group.fleet.lose_host(primary.name())?;
    group.wait_failover(&primary).await?;
    group.finish().await
}

/// The links through which a fleet runs its programs.
struct Programs {
    current: Binaries,
    installed: Binaries,
    _links: TempDir,
}

impl Programs {
    /// Starts a group and onboards its tenants, with the programs in `REEVE_LAST_RELEASE_BIN_DIR`. If that is not set,
    /// the current programs do so at the cluster version of the last release.
    async fn start_old_fleet(members: usize) -> Result<(Programs, Fleet)> {
        let current = Binaries::find()?;
        let links = tempfile::tempdir()?;
        let installed = Binaries {
            registry: links.path().join("reeve-registry"),
            agent: links.path().join("reeve-agent"),
        };
        let mut builder = builder().members(members).binaries(installed.clone());
        if let Some(dir) = std::env::var_os("REEVE_LAST_RELEASE_BIN_DIR").map(PathBuf::from) {
            symlink(dir.join("reeve-registry"), &installed.registry)?;
            symlink(dir.join("reeve-agent"), &installed.agent)?;
        } else {
            symlink(&current.registry, &installed.registry)?;
            symlink(&current.agent, &installed.agent)?;
            builder = builder.node_env(RELEASE, &SUPPORTED.to_string());
        }
        let fleet = builder.start().await?;
        onboard_load_tenants(&fleet, &["vn"]).await?;
        Ok((Programs { current, installed, _links: links }, fleet))
    }

    async fn upgrade_the_registry(&self, fleet: &Fleet) -> Result<()> {
        let node = fleet.node(1)?;
        ensure!(cluster(node).await?.cluster_version < Versions::KNOWN.max);
        node.stop().await?;
        install(&self.current.registry, &self.installed.registry)?;
        node.set_env(RELEASE, &Versions::KNOWN.max.to_string());
        node.start()?;
        until("the cluster version to rise", TIMEOUT, async || {
            Ok((cluster(node).await?.cluster_version == Versions::KNOWN.max).then_some(()))
        })
        .await
    }

    fn upgrade_agent(&self, agent: &Agent) -> Result<()> {
        // Kill the agent, because SIGTERM would stop PostgreSQL too. The new agent adopts the running PostgreSQL.
        agent.kill9_and_keep_down()?;
        install(&self.current.agent, &self.installed.agent)?;
        agent.start()
    }
}

fn install(program: &Path, link: &Path) -> Result<()> {
    std::fs::remove_file(link)?;
    Ok(symlink(program, link)?)
}
