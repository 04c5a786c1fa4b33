//! Tests the guard, a separate process that stops PostgreSQL when a deadline set by the agent passes. The guard must
//! leave all other processes alone.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use reeve_host::guard::{self, Guard, is_postgres_alive, kill_postgres};
use reeve_local::until;
use rustix::process::{Pid, Signal, kill_process};

use crate::fixture::TestInstance;

const TIMEOUT: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

fn start(agent_dir: &Path, instance: &TestInstance) -> Result<Guard> {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_reeve-agent"));
    Ok(Guard::start_with(program, agent_dir, &instance.settings.data_dir)?)
}

/// Returns the pids of the running guard processes that were started for `agent_dir`.
fn guards(agent_dir: &Path) -> Vec<i32> {
    let wanted = format!("\0guard\0{}\0", agent_dir.display());
    let pids = std::fs::read_dir("/proc").unwrap().flatten();
    pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&wanted))
        })
        .collect()
}

fn postmaster(instance: &TestInstance) -> Result<i32> {
    let text = std::fs::read_to_string(instance.settings.data_dir.join("postmaster.pid"))?;
    Ok(text.lines().next().unwrap().parse()?)
}

fn signal(pid: i32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid).unwrap(), signal)?)
}

/// Whether the process is dead. Reads `/proc` directly, so that the result does not depend on the code under test.
fn is_dead(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.ok().is_none_or(|stat| stat.contains(") Z ") || stat.contains(") X "))
}

async fn wait_until(what: &str, holds: impl Fn() -> bool) -> Result<()> {
    until(what, TIMEOUT, async || Ok(holds().then_some(()))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guard_outlives_its_agent_and_kills_a_frozen_postgres_but_no_other_process() -> Result<()> {
    let (instance, neighbour) = tokio::join!(TestInstance::new(), TestInstance::new());
    let folder = tempfile::tempdir()?;
    let deadline = Duration::from_secs(guard::now().as_secs()) + HOUR;
    let first = start(folder.path(), &instance)?;
    assert_eq!(first.deadline(), None);
    first.arm(deadline)?;

    // A guard that dies is replaced.
    let killed = guards(folder.path());
    signal(killed[0], Signal::KILL)?;
    wait_until("a new guard", || {
        guards(folder.path()).iter().any(|pid| *pid != killed[0]) && first.is_running()
    })
    .await?;

    // A restarted agent finds the running guard, and inherits the deadline.
    let running = guards(folder.path());
    drop(first);
    let second = start(folder.path(), &instance)?;
    assert_eq!((second.deadline(), guards(folder.path())), (Some(deadline), running));
    assert!(instance.host.is_up().await);

    let mut session = instance.host.server().control("postgres").await?;
    let backend: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session).await?;
    let mut processes = instance.host.postmaster().processes()?;
    processes.push(postmaster(&instance)?);
    signal(postmaster(&instance)?, Signal::STOP)?;
    signal(backend, Signal::STOP)?;
    // Simulate a reused pid by writing the pid of another instance's postmaster to `postmaster.pid`.
    let pid_file = instance.settings.data_dir.join("postmaster.pid");
    std::fs::write(&pid_file, format!("{}\n", postmaster(&neighbour)?))?;
    let mut bystander = Command::new("sleep").arg("600").current_dir(&instance.settings.data_dir).spawn()?;

    second.arm(guard::now() + Duration::from_secs(1))?;
    drop(second);
    let fenced = wait_until("PostgreSQL to die", || processes.iter().all(|pid| is_dead(*pid))).await;
    let exited = wait_until("the guard to exit", || guards(folder.path()).is_empty()).await;
    std::fs::remove_file(pid_file)?;
    let has_survived = bystander.try_wait()?.is_none();
    bystander.kill()?;
    bystander.wait()?;
    fenced.and(exited)?;
    assert!(has_survived && neighbour.host.is_up().await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disarmed_guard_stops_nothing_and_an_expired_one_stops_a_running_postgres() -> Result<()> {
    let instance = TestInstance::new().await;
    let folder = tempfile::tempdir()?;
    let data_dir = &instance.settings.data_dir;
    let guard = start(folder.path(), &instance)?;
    guard.arm(guard::now() + HOUR)?;
    guard.disarm()?;
    drop(guard);
    wait_until("the guard to exit", || guards(folder.path()).is_empty()).await?;
    assert!(instance.host.is_up().await && is_postgres_alive(data_dir)?);

    let guard = start(folder.path(), &instance)?;
    assert_eq!(guard.deadline(), None);
    let mut session = instance.host.server().control("postgres").await?;
    guard.arm(guard::now())?;
    wait_until("PostgreSQL to die", || !is_postgres_alive(data_dir).unwrap()).await?;
    assert!(sqlx::query("SELECT 1").execute(&mut session).await.is_err());
    drop(guard);
    wait_until("the guard to exit", || guards(folder.path()).is_empty()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_postgres_finds_a_stopped_backend_whose_postmaster_is_dead() -> Result<()> {
    let instance = TestInstance::new().await;
    let mut session = instance.host.server().control("postgres").await?;
    let backend: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session).await?;
    signal(backend, Signal::STOP)?;
    signal(postmaster(&instance)?, Signal::KILL)?;
    assert!(is_postgres_alive(&instance.settings.data_dir)?);

    kill_postgres(&instance.settings.data_dir).await?;
    assert!(!is_postgres_alive(&instance.settings.data_dir)?);
    wait_until("the backend to die", || is_dead(backend)).await?;
    Ok(kill_postgres(&instance.settings.data_dir.join("missing")).await?)
}
