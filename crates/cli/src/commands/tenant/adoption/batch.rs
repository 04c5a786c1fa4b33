//! Sends the requests of many rows, a few at a time, and waits for their operations behind one progress display.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_client::v1;
use tokio::sync::watch;

use super::report::{Outcome, Row, Words};
use crate::driver::{Driver, Event, Progress};
use crate::failure::{Exit, Failure};
use crate::output::meter::{Meter, StepProgress};
use crate::output::step_label;
use crate::session::Session;
use crate::signals::Signals;
use crate::wait::{self, ExpectedOutcome};

/// Equals the default limit on concurrent operations per server.
const AT_ONCE: usize = 8;
/// How long one call waits for an operation, and so how old the displayed progress can be.
const POLL: prost_types::Duration = prost_types::Duration { seconds: 2, nanos: 0 };
/// The timeout of that call. It leaves the client time to switch nodes, and the registry time to elect a leader.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// What to ask of the registry. The request's id and `validate_only` are filled when it is sent.
#[derive(Debug)]
pub(super) enum Request {
    Adopt(Box<v1::AdoptTenantRequest>),
    Seal(v1::SealTenantRequest),
    Release(v1::ReleaseTenantRequest),
    /// Only waits for this operation, which an earlier run has started.
    Finish(String),
}

struct Batch<'a> {
    session: &'a Session,
    dry_run: bool,
    is_single: bool,
    /// What each running operation is doing, by the index of its row.
    running: watch::Sender<BTreeMap<usize, String>>,
}

/// Carries out the rows that are ready, and records each result in its row. A dry run only validates the requests.
///
/// Fails if it is interrupted, or if the registry is unavailable. The rows then show how far it has come.
pub(super) async fn run(
    session: &Session,
    rows: &mut [Row],
    words: Words,
    dry_run: bool,
) -> Result<(), Failure> {
    let is_ready = |row: &&mut Row| row.result == Outcome::Ready && row.request.is_some();
    let ready: Vec<&mut Row> = rows.iter_mut().filter(is_ready).collect();
    let is_single = ready.len() == 1;
    let batch = Batch { session, dry_run, is_single, running: watch::Sender::new(BTreeMap::new()) };
    let jobs = ready.into_iter().enumerate().map(|(at, row)| batch.one(at, row));
    let mut meter = Meter::default();
    let run = Driver::new(AT_ONCE).abandon_on(Signals::catch_ctrl_c()?).run(jobs, |event, progress| {
        if let Event::Ended(_, result) = event {
            let row = result?;
            if !dry_run && !session.is_watched() {
                let not = if row.result == Outcome::Done { "" } else { "not " };
                session.print_note(&format!("{progress} {} {not}{}", row.name(), words.done));
            }
        }
        // Rows start in order, so the first one that is still running has waited the longest.
        let oldest = batch.running.borrow().values().next().map(|doing| format!("; {doing}"));
        let Progress { ended, total } = progress;
        meter.show_text(session, format!("{ended} of {total} ended{}", oldest.unwrap_or_default()));
        Ok(())
    });
    run.await.map_err(|failure| failure.fix("run the same command again; it does only the remaining work"))
}

impl Batch<'_> {
    async fn one<'r>(&self, at: usize, row: &'r mut Row) -> Result<&'r Row, Failure> {
        let ended = self.start_and_wait(at, row).await;
        self.running.send_modify(|running| {
            running.remove(&at);
        });
        if let Err(failure) = ended {
            if failure.exit == Exit::Unavailable {
                return Err(failure);
            }
            let result = match failure.exit {
                _ if row.operation.is_empty() => Outcome::Refused,
                Exit::TimedOut => Outcome::Running,
                _ => Outcome::Failed,
            };
            row.end(result, failure.exit, sentence(&failure));
        }
        Ok(row)
    }

    async fn start_and_wait(&self, at: usize, row: &mut Row) -> Result<(), Failure> {
        let Some(request) = row.request.take() else {
            return Ok(());
        };
        let operation = self.start(request).await?;
        if self.dry_run {
            return Ok(());
        }
        row.operation = wait::started(operation)?.id;
        row.result = Outcome::Running;
        let limit = self.session.wait_timeout();
        let Ok(ended) = tokio::time::timeout(limit, self.until_ended(at, row)).await else {
            let what = format!("the operation did not finish within {limit:?}, and is still running");
            return Err(Failure::new(Exit::TimedOut, what, "").fix("`reeve op ls` shows it"));
        };
        let ended = ended?;
        // The check before the operation may have given the same warnings.
        row.warnings.retain(|warning| !ended.warnings.contains(warning));
        row.warnings.extend(ended.warnings.iter().cloned());
        wait::verdict(&ended, ExpectedOutcome::Done).map_err(|failure| match failure.exit {
            // Leave the operation's id out, so that equal failures of several rows are grouped.
            Exit::RolledBack => Failure::new(failure.exit, "the operation was undone", failure.why),
            _ => failure,
        })?;
        row.result = Outcome::Done;
        Ok(())
    }

    async fn start(&self, request: Request) -> Result<Option<v1::Operation>, Failure> {
        let (session, validate_only) = (self.session, self.dry_run);
        // `--request-id` can stand for only one request.
        let request_id = if self.is_single { session.request_id() } else { reeve_client::request_id() };
        let mut tenants = session.api()?.tenants();
        Ok(match request {
            Request::Adopt(request) => {
                let request = v1::AdoptTenantRequest { request_id, validate_only, ..*request };
                tenants.adopt_tenant(session.ask(request)).await?.into_inner().operation
            }
            Request::Seal(request) => {
                let request = v1::SealTenantRequest { request_id, validate_only, ..request };
                tenants.seal_tenant(session.ask(request)).await?.into_inner().operation
            }
            Request::Release(request) => {
                let request = v1::ReleaseTenantRequest { request_id, validate_only, ..request };
                tenants.release_tenant(session.ask(request)).await?.into_inner().operation
            }
            Request::Finish(id) => Some(v1::Operation { id, ..Default::default() }),
        })
    }

    async fn until_ended(&self, at: usize, row: &Row) -> Result<v1::Operation, Failure> {
        loop {
            let request = v1::WaitOperationRequest { operation: row.operation.clone(), timeout: Some(POLL) };
            let mut request = tonic::Request::new(request);
            request.set_timeout(POLL_TIMEOUT);
            let response = self.session.api()?.operations().wait_operation(request).await?;
            let operation = wait::started(response.into_inner().operation)?;
            if wait::has_ended(&operation) {
                return Ok(operation);
            }
            let doing = format!("{}: {}", row.name(), doing(&operation));
            self.running.send_modify(|running| {
                running.insert(at, doing);
            });
        }
    }
}

/// What a running operation is doing, or waiting for.
fn doing(operation: &v1::Operation) -> String {
    let progress = operation.progress.as_ref().map(|progress| StepProgress::from(progress).to_string());
    match (progress.filter(|text| !text.is_empty()), operation.steps.get(operation.cursor as usize)) {
        (Some(progress), _) => progress,
        (None, Some(step)) if operation.waits_for.is_empty() => step_label(&step.name),
        (None, _) => format!("waits for {}", operation.waits_for),
    }
}

fn sentence(failure: &Failure) -> String {
    let mut text = failure.what.clone();
    for (separator, part) in [(": ", &failure.why), ("; ", &failure.fix)] {
        if !part.is_empty() {
            text.push_str(separator);
            text.push_str(part);
        }
    }
    text
}
