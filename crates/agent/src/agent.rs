//! Startup and shutdown: joins the cluster if needed, starts PostgreSQL and connects to the registry.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use reeve_client::grpc::{Api, reason};
use reeve_convert::signed_record::RecordVerifier;
use reeve_domain::tenant::isolation::Rule;
use reeve_host::pitr::Pitr;
use reeve_host::pitr::check_programs;
use reeve_host::reconfigure::task::Tuner;
use reeve_host::replication::{self, MemberConfig, Replicator};
use reeve_host::tasks::Tasks;
use reeve_host::{Host, HostSettings, disk};
use reeve_proto::v1::{ErrorReason, WhoAmIRequest};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::cdc::continuity::Continuity;
use crate::channels::PushedChannels;
use crate::checks::health::HealthChecker;
use crate::checks::integrity::IntegrityChecker;
use crate::checks::isolation::IsolationChecker;
use crate::config::Config;
use crate::executor::StepExecutor;
use crate::executor::fence::Fence;
use crate::executor::journal::Journal;
use crate::external::External;
use crate::hosting::{Hosting, old_logins};
use crate::identity::IdentityFiles;
use crate::identity::hostnames::CertificateHostnames;
use crate::isolation_loop::{self, HostedTenants};
use crate::link::Link;
use crate::records::{RecordStore, RecordWriter};
use crate::repair::{after_revert, lost_logins};
use crate::steps::backup::{Services, TransferSettings};
use crate::{audit_log, cdc, http, logins, panics, stores, usage};

const IDENTITY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the shutdown waits for cancelled tasks. A task that is blocked on the disk cannot be cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a signal to stop waits for a start that is under way.
const START_AFTER_SIGNAL_MAX: Duration = Duration::from_secs(20);
const PRUNE_PERIOD: Duration = Duration::from_secs(10);

/// Joins the cluster with a token, and prints the agent's identity. An external server is checked before the token is
/// sent, so that the token stays unused if the check fails. With `has_trial`, that check includes a scratch tenant.
pub async fn join(config: &Config, token_file: &Path, has_trial: bool) -> anyhow::Result<()> {
    let token = std::fs::read_to_string(token_file)
        .with_context(|| format!("cannot read the join token in {}", token_file.display()))?;
    let files = IdentityFiles::of(&config.data_dir);
    files.finish_swap()?;
    if files.check().is_ok() && !files.has_expired() && !is_rejected(config, &files).await? {
        bail!(
            "this agent has already joined, and its certificate is valid; its identity is in {}",
            config.data_dir.join("identity").display()
        );
    }
    let is_external = config.external().is_some();
    if is_external {
        println!("{}\n", crate::account::report::check(config, has_trial).await?);
    } else if !files.exist() {
        replication::expect_group(&config.data_dir).await?;
    }
    let joined = files.join(config, &token).await?;
    if !is_external {
        let api = Api::connect(&config.registry.nodes, &files.credentials()?)?;
        replication::learn_group(&config.data_dir, &config.name, &api).await?;
        // The required pgBackRest version depends on the installed PostgreSQL version. An OS package cannot declare
        // such a dependency, so check it here.
        let (bin_dir, data_dir) = (config.postgres.bin_dir.as_deref(), &config.postgres.data_dir);
        if let Err(error) = check_programs(bin_dir, data_dir, true).await {
            println!("warning: this host cannot archive WAL for restores by time: {error}");
        }
    }
    info!(identity = %joined, "joined the cluster");
    println!("joined as {joined}");
    Ok(())
}

/// Whether the registry rejects this agent. That happens if the agent was revoked, or if the registry was restored
/// from a backup that does not contain the agent.
async fn is_rejected(config: &Config, files: &IdentityFiles) -> anyhow::Result<bool> {
    let api = Api::connect(&config.registry.nodes, &files.credentials()?)?;
    let mut access = api.access();
    let answer = tokio::time::timeout(IDENTITY_CHECK_TIMEOUT, access.who_am_i(WhoAmIRequest {})).await;
    let refusal = answer.ok().and_then(Result::err);
    Ok(matches!(
        refusal.as_ref().and_then(reason),
        Some(ErrorReason::Unauthenticated | ErrorReason::PrincipalRevoked)
    ))
}

/// Runs until a signal stops the agent, and then stops PostgreSQL too. After SIGUSR1 or a crash, PostgreSQL keeps
/// running, and the next agent process adopts it.
pub async fn run(config: Config) -> anyhow::Result<()> {
    panics::exit_on_panic();
    let tasks = Tasks::default();
    let ended = tokio::select! {
        biased;
        ended = Box::pin(serve(config, &tasks)) => ended,
        task = tasks.first_dead() => panics::exit_for_dead_task(task),
    };
    // Cancel the tasks only after `serve` has returned. While PostgreSQL shuts down, tasks must still drain the
    // change streams, renew the lease and send reports.
    if tokio::time::timeout(CANCEL_TIMEOUT, tasks.shut_down()).await.is_err() {
        warn!("a task is blocked; the agent exits without waiting for it");
    }
    ended.inspect(|()| info!("the agent has stopped"))
}

/// Starts PostgreSQL and the tasks, waits for a signal, and stops PostgreSQL.
async fn serve(config: Config, tasks: &Tasks) -> anyhow::Result<()> {
    let files = IdentityFiles::of(&config.data_dir);
    if !files.exist() {
        bail!("this agent has no identity yet; run `reeve-agent --config … join --token-file …` first");
    }
    sweep(&config.data_dir).context("data_dir")?;
    files.finish_swap()?;
    let credentials = files.check()?;
    let spiffe = credentials.spiffe();
    let name = match spiffe.kind() {
        reeve_pki::Kind::Agent(name) => name,
        other => bail!("the certificate is for {other:?}, not for an agent"),
    };
    if *name != config.name {
        bail!("name: the certificate is for agent {name}, but the configuration says {}", config.name);
    }
    info!(name = config.name, version = env!("CARGO_PKG_VERSION"), "starting the agent");
    if let Some(warning) = config.warning() {
        tracing::warn!("{warning}");
    }
    let api = Api::connect(&config.registry.nodes, &credentials)?;
    // PostgreSQL takes commits before the start has ended, so a signal from then on must lead to an orderly stop.
    let (stop, early_stop) = (stop_signal()?, stop_signal()?);
    let (hosting, status, replicator) = match config.external() {
        Some(settings) => {
            let (why, reasons) = watch::channel("starting".to_owned());
            let external = tokio::select! {
                started = Box::pin(External::start(&config, settings, &api, tasks, why)) => started?,
                never = http::serve_while_waiting(config.http.listen, reasons) => match never {},
                () = when_ready(early_stop) => return Ok(()),
            };
            (Hosting::from(external.clone()), external.status(), None)
        }
        None => {
            let member = MemberConfig {
                name: config.name.clone(),
                agent_dir: config.data_dir.clone(),
                registry_nodes: config.registry.nodes.clone(),
            };
            let starting = Replicator::start(&member, settings(&config, &files), &credentials, &api, tasks);
            let give_up = async {
                early_stop.await;
                tokio::time::sleep(START_AFTER_SIGNAL_MAX).await;
            };
            let replicator = tokio::select! {
                started = Box::pin(starting) => started?,
                () = give_up => bail!("stopped before the start had ended; PostgreSQL may still be running"),
            };
            (Hosting::Own(replicator.host()), replicator.status(), Some(replicator))
        }
    };

    hosting.server().set_jobs(config.backups.jobs_or_default());
    let pitr = hosting.own().map(|host| Pitr::start(host.clone(), api.clone()));
    let own = replicator.as_ref().zip(pitr.clone());
    let resumed = own.map(|(replicator, pitr)| replicator.watch_position(api.clone(), pitr));
    stores::start(config.name.clone(), &hosting, api.clone(), pitr.clone());
    let executor = StepExecutor::new(
        hosting.clone(),
        Journal::open(&config.data_dir).context("the journal cannot be opened")?,
        Fence::open(&config.data_dir).context("the file of known epochs cannot be opened")?,
        Arc::new(PushedChannels::new(api.clone())),
        Arc::new(api.clone()),
        config.allowed(),
    )
    .with_backups(Services {
        api: api.clone(),
        transfer: TransferSettings {
            listen: hosting.own().map_or(&config.transfer.listen, |host| &host.settings().listen).clone(),
            port: config.transfer.port,
            tls: files.tls(),
        },
        pitr: pitr.clone(),
        data_dir: config.data_dir.clone(),
    });
    let names = CertificateHostnames::of(&config);
    names.read(&files.postgres_pem()?);
    let verifier = RecordVerifier::following(&credentials)
        .with_retired(&files.retired_roots_pem()?, u64::MAX)
        .unwrap_or_else(|error| {
            warn!(%error, "retired-roots.crt is damaged; requesting the affected records again");
            RecordVerifier::following(&credentials)
        });
    let store = RecordStore::open(&config.data_dir, &config.name, verifier)
        .context("the records cannot be opened")?;
    let record_writer =
        RecordWriter::start(store).context("the thread that writes the records cannot be started")?;
    if let Some(external) = hosting.external() {
        external.admission().use_records(record_writer.clone());
    }
    let executor = Arc::new(executor);
    let hosted = HostedTenants { records: record_writer.clone(), executor: executor.clone() };
    let hosted = Arc::new(hosted);
    let isolation = IsolationChecker::new(hosting.clone(), config.isolation_plan(), hosted.clone())
        .with_registry(api.clone());
    let checker =
        HealthChecker::new(hosting.clone(), config.health_plan(), hosted.clone(), Arc::new(api.clone()));
    let tuner = match hosting.own() {
        Some(host) => Some(Tuner::start(host.clone()).await),
        None => None,
    };
    let link = Link::new(
        api.clone(),
        executor.clone(),
        names.clone(),
        record_writer,
        isolation.clone(),
        checker.clone(),
        tuner,
        status.clone(),
    );

    audit_log::start(&config.name, executor.clone(), api.clone(), credentials.clone());
    logins::start(executor.clone(), api.clone());
    let usage = usage::start(executor.clone(), api.clone(), config.health.min_free_disk_mb, &config.data_dir);
    let continuity = Continuity::new(hosting.clone(), status.clone());
    let streams = cdc::start(hosting.clone(), api.clone(), continuity);
    let integrity =
        IntegrityChecker::start(hosting.clone(), api.clone(), config.integrity_plan(), &config.data_dir);
    let http = http::serve(
        config.http.listen,
        hosting.clone(),
        link.clone(),
        isolation.clone(),
        config.health.tenant_metrics.then(|| checker.clone()),
        usage,
        hosted.clone(),
        status.clone(),
        streams,
        integrity,
    );
    // The HTTP server fails if its port is taken, and the agent must keep running in that case. Use `spawn_job`,
    // because the agent exits when a task that was started with `spawn` ends.
    tasks.spawn_job(async move {
        if let Err(error) = http.await {
            warn!(%error, "cannot serve probes and metrics on http.listen");
        }
    });
    tasks.spawn("certificate renewal", files.keep_fresh(api, credentials, hosting.clone(), names));
    if let Some(host) = hosting.own() {
        tasks.spawn("log pruning", prune_logs(host.clone()));
    }
    if let Some((host, resumed)) = hosting.own().zip(resumed) {
        let repair = after_revert::run(executor.clone(), host.clone(), resumed, config.data_dir.clone());
        tasks.spawn("logins after a resume", repair);
    }
    if hosting.external().is_some() {
        let repairs_changed = isolation.plan().repair.contains(&Rule::Password);
        let repair = lost_logins::run(executor.clone(), checker.clone(), repairs_changed);
        tasks.spawn("lost logins", repair);
    }
    if hosting.server().is_shared() {
        tasks.spawn("old logins", old_logins::run(hosting.clone()));
    }
    tasks.spawn("isolation checks", isolation_loop::run(isolation, executor, hosted));
    tasks.spawn("health checks", checker.run());
    tasks.spawn("link", link.run());

    if let Some(external) = hosting.external() {
        return serve_external(external, stop).await;
    }
    when_ready(stop).await;
    match replicator.zip(pitr) {
        Some((replicator, pitr)) => replicator.stop(&pitr).await,
        None => Ok(()),
    }
}

/// Waits for a signal. After a major upgrade of the server, restarts the agent so that it picks matching client
/// programs.
async fn serve_external(external: &External, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let is_upgraded = tokio::select! {
        () = when_ready(stop) => false,
        () = external.upgraded() => true,
    };
    external.stop().await;
    if !is_upgraded {
        return Ok(());
    }
    info!("the server's major version has changed; restarting the agent");
    let mut again = std::process::Command::new(std::env::current_exe()?);
    Err(again.args(std::env::args_os().skip(1)).exec()).context("cannot restart the agent")
}

/// Removes the temporary files that a crash left.
fn sweep(data_dir: &Path) -> io::Result<()> {
    for folder in ["", "audit", "identity", "doors", "history", "journal", "moves", "records"] {
        match disk::sweep(&data_dir.join(folder)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

async fn prune_logs(host: Host) {
    loop {
        tokio::time::sleep(PRUNE_PERIOD).await;
        let host = host.clone();
        // `Host::prune_logs` logs its own errors.
        let _ = tokio::task::spawn_blocking(move || host.prune_logs()).await;
    }
}

/// Tells systemd that the agent is ready, and waits for `stop`.
async fn when_ready(stop: impl Future<Output = ()>) {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        warn!(%error, "cannot tell systemd that the agent is ready");
    }
    stop.await;
}

/// Returns a future that ends once a signal has asked the agent to stop, at any time after this call.
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut restart = signal(SignalKind::user_defined1())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = restart.recv() => {
                info!("the agent exits for a restart; PostgreSQL keeps running");
                // Exit at once, as if the agent had crashed. A primary's lease stays valid, and the next agent process
                // resumes unfinished steps from the journal.
                #[allow(clippy::disallowed_methods, reason = "an orderly exit would stop PostgreSQL")]
                std::process::exit(0);
            }
        }
    })
}

fn settings(config: &Config, files: &IdentityFiles) -> HostSettings {
    let postgres = config.postgres.clone();
    HostSettings {
        bin_dir: postgres.bin_dir,
        data_dir: postgres.data_dir,
        socket_dir: postgres.socket_dir,
        listen: postgres.listen,
        port: postgres.port,
        max_connections: postgres.max_connections,
        memory_mb: postgres.memory_mb,
        run_as: postgres.run_as,
        state_dir: config.data_dir.join("doors"),
        tls: files.tls(),
        default_cidrs: config.default_cidrs(),
        standbys: postgres.standbys,
        logs: postgres.logs,
        audit: postgres.audit,
        audit_dir: Some(config.data_dir.join("audit")),
    }
}
