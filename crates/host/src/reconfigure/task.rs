//! The task that applies the PostgreSQL settings that the registry sends. It also keeps the settings' latest status,
//! which the agent's heartbeats report.

use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_domain::Revision;
use reeve_domain::group::config::{Config, Setting, Status};
use reeve_proto::v1::GroupConfig;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::apply_config;
use super::restart::restart_for_update;
use super::status::settings_status;
use crate::handle::Host;

/// How often the task checks whether PostgreSQL was started again, and how long it waits after a failure.
const TICK: Duration = Duration::from_secs(1);
/// How often the status is read again. The effects of `ALTER SYSTEM` or a manual restart appear in the status within
/// this time.
const REFRESH: Duration = Duration::from_secs(30);

/// A handle to the task.
#[derive(Clone)]
pub struct Tuner {
    desired: mpsc::Sender<GroupConfig>,
    status: watch::Receiver<Status>,
}

impl Tuner {
    /// Reads the status once, so that the first heartbeat has it, and starts the task.
    pub async fn start(host: Host) -> Tuner {
        let (publish, status) = watch::channel(settings_status(&host).await.unwrap_or_default());
        let (desired, inbox) = mpsc::channel(1);
        host.tasks().spawn("settings", run(host.clone(), inbox, publish));
        Tuner { desired, status }
    }

    /// Passes `config` to the task, or drops it if the task is busy. Dropping is safe, because the registry keeps
    /// sending the settings until the status shows them as applied.
    pub fn offer(&self, config: GroupConfig) {
        let _ = self.desired.try_send(config);
    }

    /// The latest status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }
}

async fn run(host: Host, mut inbox: mpsc::Receiver<GroupConfig>, publish: watch::Sender<Status>) {
    let reloads = || host.tuning().logical.reloads.load(Ordering::SeqCst);
    let mut last_read = Some((Instant::now(), (host.postmaster().starts(), host.mode(), 0)));
    let mut unfinished = None;
    loop {
        let received = match tokio::time::timeout(TICK, inbox.recv()).await {
            Ok(None) => return,
            Ok(config) => config,
            Err(_) => None,
        };
        let is_retry = unfinished.is_some();
        // Raise `wal_level` before any restart. When a group gets its first change stream, the restart request can
        // arrive before the topology lists that stream.
        if received.as_ref().is_some_and(|wire| wire.logical_wal)
            && let Err(error) = host.config_files().set_has_streams(true).await
        {
            warn!(%error, "wal_level was not raised");
        }
        // Do not retry a failed restart here. If this member is still the next to restart, the registry sends
        // `restart_for_update` again.
        if received.as_ref().is_some_and(|wire| wire.restart_for_update)
            && let Err(error) = restart_for_update(&host).await
        {
            warn!(%error, "PostgreSQL was not restarted after its update");
        }
        // Publish `programs_replaced` separately from the rest of the status, so that it is reported even when
        // PostgreSQL accepts no connection.
        let programs_replaced = host.postmaster().has_new_programs(host.leads_standbys()).await;
        publish.send_modify(|status| status.programs_replaced = programs_replaced);
        if let Some(wire) = received.or(unfinished.take()) {
            last_read = None;
            if let Err(error) = apply_config(&host, &desired(&wire), Revision(wire.read_revision)).await {
                if !is_retry {
                    warn!(%error, "the group's settings are not applied yet; the agent keeps trying");
                }
                unfinished = Some(wire);
                continue;
            }
        }
        let life = (host.postmaster().starts(), host.mode(), reloads());
        if last_read.is_some_and(|(at, seen)| seen == life && at.elapsed() < REFRESH) {
            continue;
        }
        match settings_status(&host).await {
            Ok(status) => {
                publish.send_replace(status);
                last_read = Some((Instant::now(), life));
            }
            Err(error) => debug!(%error, "the status of the settings could not be read"),
        }
    }
}

fn desired(wire: &GroupConfig) -> Config {
    let settings = wire.settings.iter().map(|setting| {
        let (value, revision) = (setting.value.clone(), Revision(setting.revision));
        (setting.name.to_ascii_lowercase(), Setting { value, revision })
    });
    Config {
        settings: settings.collect(),
        revision: Revision(wire.revision),
        restart_revision: Revision(wire.restart_revision),
        ..Config::default()
    }
}
