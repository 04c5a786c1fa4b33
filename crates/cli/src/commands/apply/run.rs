//! Checks a plan with the registry's dry runs, and carries it out.

use reeve_client::v1::ErrorReason;

use super::hints;
use super::plan::{Action, Plan, Step};
use super::report::Report;
use crate::commands::tenant::apply::{AGAIN, AT_ONCE, is_about_row};
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::signals::Signals;

/// Adds what the registry refuses to the plan's problems, and drops the steps that turn out to change nothing.
pub(super) async fn check(session: &Session, plan: &mut Plan, dry_run: bool) -> Result<(), Failure> {
    let checked: Vec<usize> = (0..plan.steps.len()).filter(|at| !plan.steps[*at].is_deferred).collect();
    let mut results = Vec::new();
    let jobs = checked.iter().map(|at| plan.steps[*at].change.start(session, true));
    let run = Driver::new(AT_ONCE).run(jobs, |event, _| {
        match event {
            Event::Ended(_, Err(failure)) if failure.exit == Exit::Unavailable => return Err(failure),
            Event::Ended(job, result) => results.push((checked[job], result)),
            Event::Interrupted | Event::Redraw => {}
        }
        Ok(())
    });
    run.await.map_err(|failure| failure.doing("the plan could not be checked; nothing was changed"))?;
    results.sort_by_key(|(at, _)| *at);
    for (at, result) in results {
        let step = &mut plan.steps[at];
        let result = result.and_then(|findings| {
            step.differences.extend(findings.differences);
            step.not_checked.extend(findings.not_checked);
            findings.refusal.map_or(Ok(()), Err)
        });
        let is_denied = |failure: &Failure| failure.reason == Some(ErrorReason::PermissionDenied);
        match (result, &step.position) {
            (Ok(()), _) => {}
            // A secret that the caller may not change must not block the other changes.
            (Err(failure), _)
                if is_denied(&failure) && step.differences.is_empty() && (dry_run || step.has_secrets) =>
            {
                let what = if step.has_secrets { "whether its secrets differ" } else { "whether it differs" };
                step.not_checked
                    .push(format!("{what}, because you may not change it: {}", one_line(&failure)));
                plan.uncompared.push(step.subject());
            }
            // A role that may only read can still look for drift.
            (Err(failure), _) if is_denied(&failure) && dry_run => {
                let why = one_line(&failure);
                step.not_checked
                    .push(format!("the registry's checks, because you may not make this change: {why}"));
            }
            (Err(failure), _) if is_outdated(step, &failure) => {
                return Err(outdated(failure).doing("nothing was changed"));
            }
            (Err(failure), Some(position)) if is_about_row(&failure) => {
                plan.problems.add(position.clone(), format!("{}: {}", step.subject(), one_line(&failure)));
            }
            (Err(failure), _) => {
                return Err(failure.doing(format!("{} failed its check; nothing was changed", located(step))));
            }
        }
    }
    for step in plan.steps.extract_if(.., |step| step.differences.is_empty()) {
        plan.not_checked.extend(step.not_checked.iter().map(|what| format!("{}: {what}", step.subject())));
    }
    Ok(())
}

/// Runs the steps stage by stage. After a failure, the other steps of that stage still run, so that one run reports all
/// their failures and requests all their approvals.
pub(super) async fn execute(session: &Session, steps: &[Step], report: &mut Report) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let ended = signals.or(stages(session, steps, report)).await;
    ended.map_err(|failure| {
        let fix = match (failure.fix.as_str(), failure.exit) {
            ("", Exit::Usage | Exit::NotFound | Exit::Conflict | Exit::RolledBack) => {
                format!("correct the files or the fleet. Then {AGAIN}")
            }
            ("" | AGAIN, _) => AGAIN.to_owned(),
            (fix, _) => format!("{fix}. Then {AGAIN}"),
        };
        failure.doing("not all changes were made").fix(fix)
    })
}

async fn stages(session: &Session, steps: &[Step], report: &mut Report) -> Result<(), Failure> {
    let mut before = 0;
    for stage in steps.chunk_by(|one, next| one.stage == next.stage) {
        let mut first_failure = None;
        let jobs = stage.iter().map(|step| step.change.start(session, false));
        let run = Driver::new(AT_ONCE).run(jobs, |event, progress| {
            let Event::Ended(job, result) = event else {
                return Ok(());
            };
            let result =
                result.map_err(
                    |failure| if is_outdated(&stage[job], &failure) { outdated(failure) } else { failure },
                );
            let outcome = report.record(before + job, result.as_ref().err().map(one_line));
            session.print_note(&format!("[{}/{}] {outcome}", before + progress.ended, steps.len()));
            if let Err(failure) = result {
                let failure = failure.doing(located(&stage[job]));
                if failure.exit == Exit::Unavailable {
                    return Err(failure);
                }
                first_failure.get_or_insert(failure);
            }
            Ok(())
        });
        run.await?;
        if let Some(failure) = first_failure {
            return Err(failure);
        }
        before += stage.len();
    }
    Ok(())
}

/// Whether another client has created or removed the step's object since the fleet was read.
fn is_outdated(step: &Step, failure: &Failure) -> bool {
    use ErrorReason as R;
    match failure.reason {
        Some(R::AlreadyExists) => step.action == Action::Create,
        Some(R::WebhookNotFound | R::ReceiverNotFound | R::StreamNotFound | R::PolicyNotFound) => {
            step.action != Action::Create
        }
        reason => reason == Some(R::EtagMismatch),
    }
}

/// Replaces the registry's advice, such as to choose another name.
fn outdated(failure: Failure) -> Failure {
    failure.doing("the fleet changed since the plan").fix(AGAIN)
}

fn located(step: &Step) -> String {
    match &step.position {
        Some(position) => format!("{position}: {}", step.subject()),
        None => step.subject(),
    }
}

fn one_line(failure: &Failure) -> String {
    match failure.why.as_str() {
        "" => hints::with_fields(&failure.what),
        why => hints::with_fields(&format!("{}: {why}", failure.what)),
    }
}
