//! Carries out a checked plan, a few tenants at a time.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use reeve_client::v1::{self, ErrorReason};

use super::plan::{AT_ONCE, Action, Step, is_about_row, row_message};
use super::report::{Outcome, Report};
use crate::commands::tenant;
use crate::commands::tenant::set::edit::Edit;
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::signals::Signals;
use crate::wait::{self, ExpectedOutcome};

pub(crate) const AGAIN: &str = "run the same command again; it does only the remaining work";
/// How long one call waits for an operation.
const POLL: prost_types::Duration = prost_types::Duration { seconds: 5, nanos: 0 };
/// The timeout of one `WaitOperation` call. It is longer than `POLL`, so that the client has time to switch nodes and
/// the registry has time to elect a leader.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many times an update is tried if another client changes the tenant between the read and the write.
const UPDATE_TRIES: usize = 3;

pub(super) async fn all(session: &Session, steps: &[Step]) -> Result<(), Failure> {
    let mut report = Report::started(steps);
    let pending = steps.iter().enumerate();
    let pending: Vec<_> = pending.filter(|(_, step)| !matches!(step.action, Action::Unchanged)).collect();
    let bar = bar(session, pending.len());
    let mut first_failure = None;
    let mut signals = Signals::catch_ctrl_c()?;
    let mut ended = signals.or(release_claims(session, steps)).await;
    if ended.is_ok() {
        let jobs = pending.iter().map(|(_, step)| one(session, step));
        let run = Driver::new(AT_ONCE).abandon_on(signals).run(jobs, |event, progress| {
            let Event::Ended(job, result) = event else {
                return Ok(());
            };
            let (at, step) = pending[job];
            let outcome = match result {
                Ok(()) => Outcome::Done,
                Err(failure) if !is_about_row(&failure) => return Err(failure),
                Err(failure) => {
                    let message = format!("{}: {}", step.position, row_message(&failure));
                    first_failure.get_or_insert((failure.exit, message.clone()));
                    Outcome::Failed(message)
                }
            };
            let label = report.record(at, outcome);
            bar.inc(1);
            bar.set_message(format!("{} {label}", step.entry.slug));
            if !session.is_watched() {
                session.print_note(&format!("{progress} {}", bar.message()));
            }
            Ok(())
        });
        ended = run.await;
    }
    bar.finish_and_clear();
    session.print(&report)?;
    ended.map_err(|failure| failure.doing("the file was applied only in part").fix(AGAIN))?;
    match first_failure {
        None => Ok(()),
        Some((exit, first)) => {
            let what = format!("{} of {} tenants failed", report.failed, steps.len());
            Err(Failure::new(exit, what, first).fix(format!("remove the cause, then {AGAIN}")))
        }
    }
}

/// Removes the claims that pass to another tenant from their current owners.
async fn release_claims(session: &Session, steps: &[Step]) -> Result<(), Failure> {
    for step in steps.iter().filter(|step| !step.hands_over.is_empty()) {
        let give_up = |tenant: &v1::Tenant| {
            let mut edit = Edit::of(tenant);
            edit.wanted.claims.retain(|claim| !step.hands_over.contains(claim));
            edit
        };
        update(session, &step.entry.slug, give_up).await?;
    }
    Ok(())
}

fn bar(session: &Session, tenants: usize) -> ProgressBar {
    if !session.is_watched() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} tenants  {elapsed}  {wide_msg}");
    let bar =
        ProgressBar::new(tenants as u64).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.enable_steady_tick(Duration::from_millis(250));
    bar
}

async fn one(session: &Session, step: &Step) -> Result<(), Failure> {
    let tenant = match &step.action {
        Action::Unchanged => return Ok(()),
        Action::Create(request) => {
            let request =
                v1::CreateTenantRequest { request_id: reeve_client::request_id(), ..(**request).clone() };
            let response = session.api()?.tenants().create_tenant(session.ask(request)).await?;
            return finish(session, &response.into_inner().operation.unwrap_or_default().id).await;
        }
        Action::Finish(tenant) => {
            finish(session, &tenant.current_operation).await?;
            tenant
        }
        Action::Update(tenant) => tenant,
    };
    update(session, &tenant.id, |tenant| step.edit(tenant)).await
}

/// Reads the tenant again and then edits it, so that changes made since the plan was built are not overwritten.
async fn update(session: &Session, tenant: &str, edit: impl Fn(&v1::Tenant) -> Edit) -> Result<(), Failure> {
    let send = async |current: v1::Tenant| {
        let edit = edit(&current);
        if edit.changes().is_empty() { Ok(()) } else { edit.send(session, false).await }
    };
    with_current(session, tenant, send).await
}

/// Reads a tenant and passes it to `change`. Starts again if the registry finds the tenant's etag outdated.
pub(crate) async fn with_current(
    session: &Session,
    tenant: &str,
    change: impl AsyncFn(v1::Tenant) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut tries = 0;
    loop {
        tries += 1;
        let (current, _) = tenant::get(session, tenant).await?;
        match change(current).await {
            Err(failure) if failure.reason == Some(ErrorReason::EtagMismatch) && tries < UPDATE_TRIES => {}
            other => return other,
        }
    }
}

/// Waits until an operation has ended, and fails unless it succeeded.
pub(crate) async fn finish(session: &Session, id: &str) -> Result<(), Failure> {
    wait::verdict(&ended(session, id).await?, ExpectedOutcome::Done)
}

/// Waits until an operation has ended, in whichever way.
pub(crate) async fn ended(session: &Session, id: &str) -> Result<v1::Operation, Failure> {
    let ended = async {
        loop {
            let request = v1::WaitOperationRequest { operation: id.to_owned(), timeout: Some(POLL) };
            let mut request = tonic::Request::new(request);
            request.set_timeout(POLL_TIMEOUT);
            let response = session.api()?.operations().wait_operation(request).await?;
            let operation = response.into_inner().operation.unwrap_or_default();
            if wait::has_ended(&operation) {
                return Ok::<_, Failure>(operation);
            }
        }
    };
    tokio::time::timeout(session.wait_timeout(), ended).await.unwrap_or_else(|_| {
        let why = format!("it did not finish within {:?} and is still running", session.wait_timeout());
        Err(Failure::new(Exit::TimedOut, format!("stopped waiting for {id}"), why))
    })
}
