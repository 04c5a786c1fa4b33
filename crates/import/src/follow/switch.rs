//! Implements the switch from the source database to the new tenant. An import cannot pause the source's clients, so
//! it disconnects them when it closes the source.

use std::time::Duration;

use reeve_client::v1;
use reeve_database::Error;
use reeve_database::identifiers::literal;
use reeve_database::online::source::APPLICATION_NAME;
use reeve_database::online::switch::{Permission, Switch};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::copy::{POLL_EVERY, Run, check_running};
use super::history::History;
use super::source::{failed, refused};
use super::{FollowError, other_slots};

/// The registry's permission to close the source expires after this time. The source must stay open while the registry
/// is unreachable, because only the registry can activate the tenant.
const PERMISSION_VALID_FOR: Duration = Duration::from_secs(2);

/// The latest permission, and when the registry gave it.
type Permit = Option<(Instant, Permission)>;

pub(super) struct ImportSwitch<'a> {
    run: &'a Run<'a>,
    history: &'a History,
    permit: watch::Receiver<Permit>,
    reports: watch::Sender<v1::MoveProgress>,
    closed_at: Option<Instant>,
}

impl<'a> ImportSwitch<'a> {
    /// Returns the switch, a sender and a receiver. [`ask_registry`] publishes the permission on the sender. The
    /// receiver gets the progress reports of the replication.
    pub(super) fn new(
        run: &'a Run<'a>,
        history: &'a History,
    ) -> (ImportSwitch<'a>, watch::Sender<Permit>, watch::Receiver<v1::MoveProgress>) {
        let (permits, permit) = watch::channel(None);
        let (reports, reported) = watch::channel(v1::MoveProgress::default());
        let switch = ImportSwitch { run, history, permit, reports, closed_at: None };
        (switch, permits, reported)
    }

    /// The start time of the latest attempt to close the source.
    pub(super) fn closed_at(&self) -> Option<Instant> {
        self.closed_at
    }
}

impl Switch for ImportSwitch<'_> {
    async fn permission(&mut self) -> Result<Permission, Error> {
        Ok(match &*self.permit.borrow() {
            Some((given, permission)) if given.elapsed() < PERMISSION_VALID_FOR => permission.clone(),
            _ => Permission { waiting_for: "the registry".to_owned(), ..Permission::default() },
        })
    }

    async fn hold(&mut self, is_on: bool) -> Result<bool, Error> {
        Ok(is_on)
    }

    async fn close(&mut self, own_pids: &[i32]) -> Result<(), Error> {
        let Run { closer, foreign, caller, options, .. } = self.run;
        let not_begun = || Error::permanent("BAD_ORDER", "the import's operation has not begun");
        let closure = self.run.closure().ok_or_else(not_begun)?;
        // Print this even with --quiet. If the command is killed from here on, the source stays closed.
        caller.notice(&format!(
            "closing the source. If {} does not become active, reopen the source by running this \
             in the database {}:\n  {}",
            options.slug, closer.outside, closer.reopening
        ));
        self.closed_at = Some(Instant::now());
        closer.close(&closure, own_pids).await?;
        self.history.check(&mut *foreign.session.lock().await).await?;
        caller.progress("the source refuses new sessions, and its other sessions have ended");
        Ok(())
    }

    async fn reopen(&mut self) -> Result<(), Error> {
        if self.run.closer.reopen().await? {
            self.run.caller.notice("reopened the source");
        }
        Ok(())
    }

    fn tenant_sessions(&self) -> String {
        format!("application_name IS DISTINCT FROM {}", literal(APPLICATION_NAME))
    }

    fn report(&mut self, progress: &v1::MoveProgress) {
        self.reports.send_replace(progress.clone());
    }
}

/// Polls the registry to keep the permission to switch up to date. Returns only if the import cannot continue.
pub(super) async fn ask_registry(run: &Run<'_>, permit: watch::Sender<Permit>) -> FollowError {
    loop {
        if let Some(operation) = run.look().await {
            match permission(run, operation).await {
                Ok(permission) => drop(permit.send_replace(Some((Instant::now(), permission)))),
                Err(failure) => return failure,
            }
        }
        sleep(POLL_EVERY).await;
    }
}

async fn permission(run: &Run<'_>, operation: v1::Operation) -> Result<Permission, FollowError> {
    check_running(&operation)?;
    let status = operation.move_status.unwrap_or_default();
    let obstacle = match (status.may_switch, run.options.is_switch_manual) {
        (true, _) => obstacle_on_source(run, status.switch_forced).await?,
        (false, true) => Some(format!("`reeve tenant switch {}`", run.options.slug)),
        (false, false) => Some("the maintenance window".to_owned()),
    };
    Ok(Permission {
        may_switch: obstacle.is_none(),
        force: status.switch_forced,
        comparisons_requested: status.comparisons_requested,
        waiting_for: obstacle.unwrap_or_default(),
    })
}

async fn obstacle_on_source(run: &Run<'_>, is_forced: bool) -> Result<Option<String>, FollowError> {
    let obstacle = run.closer.obstacle().await.map_err(failed)?;
    if obstacle.is_some() || is_forced {
        return Ok(obstacle);
    }
    let mut session = run.closer.session.lock().await;
    other_slots::obstacle(&mut session, &run.foreign.database, &run.options.abandoned_slots)
        .await
        .map_err(refused)
}
