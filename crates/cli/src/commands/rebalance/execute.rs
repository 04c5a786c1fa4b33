//! Runs a plan's moves one at a time, and records what happened to each.

use reeve_client::v1::{self, operation::State};

use super::view::{Move, Outcome};
use crate::args::moving::{MoveArgs, SwitchMode};
use crate::commands::tenant;
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::signals::Signals;
use crate::wait::{self, ExpectedOutcome};

/// Runs the moves in order. If a move is refused or undone, the next move still runs. If a move is stuck or may still
/// be running, the remaining moves are not started.
pub(super) async fn run(moves: &mut [Move], options: MoveArgs, session: &Session) -> Result<(), Failure> {
    let (total, mut first_failure) = (moves.len(), None);
    let jobs = moves.iter_mut().enumerate().map(|(index, step)| async move {
        let Move { slug, from_group, to_group, .. } = &*step;
        session.print_note(&format!("{} of {total}: {slug} from {from_group} to {to_group}", index + 1));
        let result = move_one(step, options, session).await;
        (step, result)
    });
    let run = Driver::new(1).drain_on(Signals::catch_ctrl_c()?).run(jobs, |event, _| {
        let Event::Ended(_, (step, Err(failed))) = event else {
            return Ok(());
        };
        step.error = match failed.why.as_str() {
            "" => failed.what.clone(),
            why => format!("{}: {why}", failed.what),
        };
        let failed = failed.doing(step.slug.clone());
        if !matches!(step.outcome, Outcome::Refused | Outcome::Undone) {
            return Err(failed);
        }
        session.print_note(&format!(" {}", step.error));
        first_failure.get_or_insert(failed);
        Ok(())
    });
    let failure = run.await.err().or(first_failure);
    let moved = moves.iter().filter(|step| step.outcome == Outcome::Moved).count();
    failure.map_or(Ok(()), |failure| Err(failure.doing(format!("{moved} of {total} tenants were moved"))))
}

async fn move_one(step: &mut Move, options: MoveArgs, session: &Session) -> Result<(), Failure> {
    let (tenant, _) = tenant::get(session, &step.tenant_id).await.inspect_err(|failure| {
        if failure.exit == Exit::NotFound {
            step.outcome = Outcome::Refused;
        }
    })?;
    let group = tenant.placement.unwrap_or_default().group;
    if group != step.from_group {
        step.outcome = Outcome::Refused;
        let why = format!("it has moved to group {group} since the plan was made");
        return Err(Failure::new(Exit::Conflict, "its move did not begin", why));
    }
    let request = v1::MoveTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: step.tenant_id.clone(),
        to: step.to_group.clone(),
        options: options.wire(),
        ..Default::default()
    };
    let response = session.api()?.backups().move_tenant(session.ask(request)).await;
    let response = response.map_err(Failure::from).inspect_err(|failure| {
        step.outcome = match failure.exit {
            Exit::Usage | Exit::NotFound | Exit::Conflict | Exit::Auth => Outcome::Refused,
            // The request may have reached the registry and started the move.
            _ => Outcome::Unknown,
        };
    })?;
    step.outcome = Outcome::Unknown;
    let id = wait::started(response.into_inner().operation)?.id;
    session.print_note(&format!("{id}  (reeve op watch {id})"));
    if options.switching.switch_mode == SwitchMode::Manual {
        session.print_note(&format!("When its copy is ready, run `reeve tenant switch {}`.", step.slug));
    }
    step.operation = Some(id.clone());
    let ended = wait::until_ended(session, &id).await?;
    step.paused_ms = crate::output::moving::status_of(&ended).and_then(|status| status.paused_ms);
    step.outcome = match ended.state() {
        State::Done => Outcome::Moved,
        State::Undone => Outcome::Undone,
        State::Stuck => Outcome::Stuck,
        _ => Outcome::Unknown,
    };
    wait::verdict(&ended, ExpectedOutcome::Done)
}
