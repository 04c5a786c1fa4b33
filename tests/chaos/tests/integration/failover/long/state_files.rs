//! Deletes or damages the agents' files, and restarts the agents while they cannot reach the registry.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::ListFindingsRequest;
use reeve_local::{Agent, Fleet, http, until};
use sqlx::postgres::PgConnectOptions;

use crate::failover::admission::{connect, onboard, open, scan, suspend, wait_refused};
use crate::failover::fixture::{BEYOND_LEASE, GROUP, LoadedGroup, TENANT, TIMEOUT, builder};

/// The files to damage in each round, relative to a member's folder. The agent can recover from the loss of some files
/// by using another file, so such files are never damaged in the same round.
const ROUNDS: [&[&str]; 8] = [
    &["agent/replication.json"],
    &["agent/doors/doors.json"],
    &["agent/doors/admission.json"],
    &["agent/doors/logins.json"],
    &["pg/standby.signal"],
    &["agent/identity/agent.key"],
    &[
        "agent/identity/pg.crt",
        "agent/identity/pg.key",
        "agent/identity/agent.crt",
        "agent/identity/root.crt",
    ],
    &[
        "pg/postgresql.conf",
        "pg/pg_ident.conf",
        "pg/reeve_server.crt",
        "pg/reeve_root.crt",
        "pg.reeve/created-by-reeve-agent",
    ],
];
const JOIN_ADVICE: &str = "join --token-file";

#[derive(Clone, Copy, Debug)]
enum Damage {
    Deleted,
    Zeroed,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_file_never_creates_a_second_primary_or_admits_a_suspended_tenant() -> Result<()> {
    damage_each_file(Damage::Deleted).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zeroing_a_file_never_creates_a_second_primary_or_admits_a_suspended_tenant() -> Result<()> {
    damage_each_file(Damage::Zeroed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_member_rebuilds_its_state_files_but_does_not_recreate_a_lost_data_directory() -> Result<()> {
    let fleet = builder().members(1).start().await?;
    let agent = fleet.agent(GROUP)?;
    let (active, suspended) = (onboard(&fleet, TENANT).await?, onboard_suspended(&fleet).await?);
    for (file, damage) in [
        ("admission.json", Damage::Deleted),
        ("admission.json", Damage::Zeroed),
        ("doors.json", Damage::Deleted),
        ("doors.json", Damage::Zeroed),
        ("logins.json", Damage::Zeroed),
    ] {
        fleet.cut_from_registry(GROUP);
        agent.stop().await?;
        damage.apply(&agent.dir().join("agent/doors").join(file))?;
        agent.start()?;
        until("the agent", TIMEOUT, async || http::get(&agent.http()?, "/livez").await.map(Some)).await?;
        ensure!(connect(agent, &suspended).await.is_err(), "{file} {damage:?}");
        if file != "doors.json" {
            connect(agent, &active).await.context("the agent must recover without the registry")?;
        }
        fleet.restore_host(GROUP)?;
        open(agent, &active).await.context(file)?;
        wait_refused(agent, &suspended).await?;
    }
    ensure_no_open_finding(&fleet).await?;

    // Move the data directory away, as if its disk were not mounted.
    agent.stop().await?;
    let (data_dir, away) = (agent.postgres().data_dir(), agent.dir().join("away"));
    fs::rename(data_dir, &away)?;
    agent.start()?;
    wait_logged(agent, "is empty, but this server has tenants", 0).await?;
    ensure!(!data_dir.exists(), "the agent created a new PostgreSQL instance");
    fs::rename(&away, data_dir)?;
    open(agent, &active).await?;
    fleet.shutdown().await
}

async fn damage_each_file(damage: Damage) -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let suspended = onboard_suspended(&group.fleet).await?;
    for files in ROUNDS {
        let paths = |agent: &Agent| Ok(files.iter().map(|file| agent.dir().join(file)).collect());
        let done = round(&group, &suspended, damage, paths).await;
        done.with_context(|| format!("{files:?}"))?;
    }
    let done = round(&group, &suspended, damage, other_files).await;
    done.context("all other files")?;
    ensure_no_open_finding(&group.fleet).await?;
    group.finish().await
}

/// Causes a failover, and then damages the files on all three members: the old primary, the new primary and a standby.
async fn round(
    group: &LoadedGroup,
    suspended: &PgConnectOptions,
    damage: Damage,
    paths: impl Fn(&Agent) -> Result<Vec<PathBuf>>,
) -> Result<()> {
    let (fleet, replaced) = (&group.fleet, group.recover().await?);
    fleet.lose_host(replaced.name())?;
    group.wait_failover(&replaced).await?;
    let mut without_identity: Vec<(&Arc<Agent>, usize)> = Vec::new();
    for agent in fleet.agents() {
        fleet.cut_from_registry(agent.name());
        agent.kill9_and_keep_down()?;
        let paths = paths(agent)?;
        paths.iter().try_for_each(|path| damage.apply(path))?;
        if paths[0].starts_with(agent.dir().join("agent/identity")) {
            without_identity.push((agent, times_logged(agent, JOIN_ADVICE)?));
        }
        agent.start()?;
    }
    // During this sleep, the sampler tries to write on each member. `recover` below checks the results.
    tokio::time::sleep(BEYOND_LEASE).await;
    for agent in fleet.agents() {
        ensure!(connect(agent, suspended).await.is_err(), "{} admits the suspended tenant", agent.name());
    }
    for (agent, times) in without_identity {
        wait_logged(agent, JOIN_ADVICE, times).await?;
        agent.kill9_and_keep_down()?;
        let party = format!("agent {}", agent.name());
        fleet.hops().set_around(&party, reeve_local::ProxyMode::Pass);
        fleet.join_again(agent.name()).await?;
    }
    group.recover().await?;
    for agent in fleet.agents() {
        wait_refused(agent, suspended).await?;
    }
    Ok(())
}

/// Returns the agent's files that are not listed in `ROUNDS`. This way, a file that is added to the agent later is
/// tested too.
fn other_files(agent: &Agent) -> Result<Vec<PathBuf>> {
    let mut folders = vec![agent.dir().join("agent"), agent.dir().join("pg.reeve")];
    let mut files = vec![agent.dir().join("pg/pg_hba.conf")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let is_named = ROUNDS.concat().iter().any(|file| path.ends_with(file));
            match path.is_dir() {
                true => folders.push(path),
                false if is_named => {}
                false => files.push(path),
            }
        }
    }
    Ok(files)
}

impl Damage {
    fn apply(self, path: &Path) -> Result<()> {
        match (fs::metadata(path), self) {
            // Skip a missing file. Some files exist only on a primary, or only on a standby.
            (Err(_), _) => {}
            (Ok(_), Damage::Deleted) => fs::remove_file(path)?,
            (Ok(file), Damage::Zeroed) => fs::write(path, vec![0; file.len() as usize])?,
        }
        Ok(())
    }
}

async fn onboard_suspended(fleet: &Fleet) -> Result<PgConnectOptions> {
    let login = onboard(fleet, "suspended").await?;
    suspend(fleet, "suspended").await?;
    for agent in fleet.agents() {
        wait_refused(agent, &login).await?;
    }
    Ok(login)
}

async fn ensure_no_open_finding(fleet: &Fleet) -> Result<()> {
    scan(fleet, TENANT).await?;
    until("no open finding", TIMEOUT, async || {
        let request = ListFindingsRequest::default();
        let findings = fleet.api().databases().list_findings(request).await?;
        let findings = findings.into_inner().findings;
        ensure!(findings.is_empty(), "{findings:?}");
        Ok(Some(()))
    })
    .await
}

fn times_logged(agent: &Agent, text: &str) -> Result<usize> {
    Ok(fs::read_to_string(agent.log())?.matches(text).count())
}

async fn wait_logged(agent: &Agent, text: &str, times_before: usize) -> Result<()> {
    until(&format!("{} to log {text:?}", agent.name()), TIMEOUT, async || {
        Ok((times_logged(agent, text)? > times_before).then_some(()))
    })
    .await
}
