//! Starts the agent of an external server: waits for that server and the registry, then starts the background tasks.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use reeve_client::grpc::Api;
use reeve_database::Server;
use reeve_host::Mode;
use reeve_host::desired_logins::DesiredLogins;
use reeve_host::tasks::Tasks;
use reeve_proto::backoff::Backoff;
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::admission::{self, Admission};
use super::monitor::{LOGIN_PAUSE_MAX, LOGIN_PAUSE_MIN, Monitor, READ_PAUSE_MAX, WRONG_PASSWORD, in_time};
use super::reader::{self, Reader};
use super::sync::{self, Answer, CALL_TIMEOUT_MAX};
use super::{External, Shared, acting};
use crate::account;
use crate::config::{Config, ExternalSettings};

const PAUSE: Duration = Duration::from_secs(1);

/// Why the agent has not started yet.
struct Waiting(watch::Sender<String>);

impl Waiting {
    fn note(&self, why: String) {
        if self.0.send_replace(why.clone()) != why {
            warn!(why, "the agent is waiting to start");
            // The notification fails only if the agent does not run under systemd.
            let _ = sd_notify::notify(&[NotifyState::Status(&why)]);
        }
    }
}

impl External {
    /// Returns once the registry and the server have both answered, however long that takes. While waiting, sends the
    /// reason for the wait to the watch channel `why`.
    pub(crate) async fn start(
        config: &Config,
        settings: &ExternalSettings,
        api: &Api,
        tasks: &Tasks,
        why: watch::Sender<String>,
    ) -> anyhow::Result<External> {
        let waiting = Waiting(why);
        let server = tokio::select! {
            server = reach_server(config, settings, &waiting) => server,
            never = report_waiting(api, &waiting) => match never {},
        };
        let answer = reach_registry(api, &waiting).await;
        let _ = sd_notify::notify(&[NotifyState::Status("")]);

        let server = server.shared_as(&answer.cluster_id, &answer.topology.group);
        let observer = server.observer();
        // Ignore a failure. The monitor loads the names too, and reports the server as unusable until it has them.
        let _ = in_time(observer.load_adopted()).await;
        let desired_logins =
            DesiredLogins::open(&config.data_dir).context("the list of logins cannot be opened")?;
        let mut monitor = Monitor::new(observer.clone(), settings.clone());
        let external = External(Arc::new(Shared {
            name: config.name.clone(),
            data_dir: config.data_dir.clone(),
            settings: settings.clone(),
            endpoints: config.advertised_endpoints(),
            transfer_host: config.transfer.host.clone(),
            api: api.clone(),
            tasks: tasks.clone(),
            admission: Admission::new(server.clone(), api.clone()),
            reader: Reader::new(observer.clone(), settings),
            server,
            observer,
            desired_logins,
            streams: Default::default(),
            mode: watch::Sender::new(Mode::Standby),
            status: watch::Sender::default(),
            answer: watch::Sender::new(answer),
            observation: watch::Sender::new(monitor.check(true, false).await),
            check_now: Default::default(),
            cannot_act: Default::default(),
            is_stopping: AtomicBool::new(false),
        }));
        tasks.spawn("registry sync", sync::run(external.clone()));
        tasks.spawn("server monitor", monitor.run(external.clone()));
        tasks.spawn("acting", acting::run(external.clone()));
        tasks.spawn("admission list", admission::follow(external.clone()));
        tasks.spawn("admission", admission::enforce(external.clone()));
        if settings.reader().is_some() {
            tasks.spawn("reader endpoint", reader::run(external.clone()));
        }
        Ok(external)
    }
}

async fn reach_server(config: &Config, settings: &ExternalSettings, waiting: &Waiting) -> Server {
    let mut backoff = Backoff::between(LOGIN_PAUSE_MIN, LOGIN_PAUSE_MAX);
    let mut retries = Backoff::between(PAUSE, READ_PAUSE_MAX);
    loop {
        let error = match account::connect(config).await {
            Ok(server) => return server,
            Err(error) => error,
        };
        waiting.note(format!("waiting for the external server: {error}"));
        if !error.is_permanent() && error.code() != WRONG_PASSWORD {
            sleep(retries.note(Instant::now())).await;
            continue;
        }
        // A provider may lock an account after failed logins. So wait for the full backoff, unless the password
        // changes meanwhile.
        let (tried, until) =
            (account::password(settings).await.ok(), Instant::now() + backoff.note(Instant::now()));
        let mut reads = Backoff::between(PAUSE, READ_PAUSE_MAX);
        while Instant::now() < until {
            tokio::time::sleep_until(until.min(Instant::now() + reads.note(Instant::now()))).await;
            if account::password(settings).await.ok() != tried {
                break;
            }
        }
    }
}

async fn report_waiting(api: &Api, waiting: &Waiting) -> Infallible {
    loop {
        sleep(PAUSE).await;
        let report = sync::stopped(waiting.0.borrow().clone());
        // Ignore a failure. If the registry is unreachable, `reach_registry` waits for it later.
        let _ = sync::call(api, report, CALL_TIMEOUT_MAX).await;
    }
}

/// Waits for the registry's first answer, which has the cluster's id. The names of Reeve's objects on the server are
/// derived from that id.
async fn reach_registry(api: &Api, waiting: &Waiting) -> Answer {
    loop {
        let why = match sync::call(api, sync::stopped("the agent is starting".to_owned()), CALL_TIMEOUT_MAX)
            .await
        {
            Ok(answer) if !answer.cluster_id.is_empty() => return answer,
            Ok(_) => "it does not support external groups; upgrade it".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        waiting.note(format!("waiting for the registry: {why}"));
        sleep(PAUSE).await;
    }
}
