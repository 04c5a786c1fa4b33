//! Waits for a rollout, prints its progress, and maps its outcome to an exit code.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_client::v1::rollout::State;
use reeve_describe::rollout::{Counts, next_steps};
use reeve_describe::steps_in_line;
use tokio::time::Instant;

use super::View;
use crate::failure::{Exit, Failure};
use crate::session::{Colour, Session};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// The shortest interval between progress lines within a wave.
const PRINT_EVERY: Duration = Duration::from_secs(2);

/// Whether a command waits for the rollout that it sets running.
#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Show the rollout's progress until it ends or pauses (the default)
    #[arg(long, overrides_with = "no_wait")]
    wait: bool,
    /// Do not wait for the rollout; print its state now
    #[arg(long, overrides_with = "wait")]
    pub no_wait: bool,
}

/// Waits for the rollout as for an operation, and fails unless it succeeds.
pub(crate) async fn finish(session: &Session, rollout: v1::Rollout) -> Result<(), Failure> {
    verdict(&until_stopped(session, rollout, session.wait_timeout()).await?)
}

/// Waits until the rollout has ended or is paused, and then until its running migrations have finished. Returns the
/// rollout.
pub(super) async fn until_stopped(
    session: &Session,
    rollout: v1::Rollout,
    timeout: Duration,
) -> Result<v1::Rollout, Failure> {
    let id = rollout.id.clone();
    let left = |exit, why: &str| {
        let failure = Failure::new(exit, format!("stopped waiting for {id}"), why);
        Err(failure.fix(format!("follow it with `reeve rollout status {id} --wait`")))
    };
    tokio::select! {
        stopped = follow(session, rollout) => stopped,
        () = tokio::time::sleep(timeout) => {
            left(Exit::TimedOut, "the wait timed out; the rollout continues")
        }
        _ = tokio::signal::ctrl_c() => left(Exit::Interrupted, "you interrupted the command; the rollout continues"),
    }
}

pub(super) async fn follow(session: &Session, mut rollout: v1::Rollout) -> Result<v1::Rollout, Failure> {
    let (mut printed, mut printed_at, mut printed_wave) = (String::new(), Instant::now(), None);
    let mut failed = BTreeSet::new();
    loop {
        for tenant in rollout.tenants.iter().filter(|tenant| tenant.failed) {
            if failed.insert(tenant.tenant_id.clone()) {
                session.print_note(&format!(" {} {} failed", session.paint(Colour::Red, "✗"), tenant.slug));
            }
        }
        let is_migrating = rollout.waves.iter().any(|wave| wave.running_count > 0);
        if rollout.state() != State::Running && !is_migrating {
            return Ok(rollout);
        }
        let line = View::from(rollout.clone()).progress();
        let is_due = printed_wave != Some(rollout.current_wave) || printed_at.elapsed() >= PRINT_EVERY;
        if is_due && line != printed {
            session.print_note(&format!(" {} {line}", session.paint(Colour::Yellow, "▸")));
            (printed, printed_at, printed_wave) = (line, Instant::now(), Some(rollout.current_wave));
        }
        tokio::time::sleep(POLL_EVERY).await;
        match super::get(session, &rollout.id).await {
            Ok(now) => rollout = now,
            Err(failure) if failure.exit == Exit::Unavailable => {
                session.print_note(" the registry does not answer; still trying");
                tokio::time::sleep(PRINT_EVERY).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

pub(super) fn verdict(rollout: &v1::Rollout) -> Result<(), Failure> {
    let (id, failed) = (&rollout.id, Counts::of(&rollout.waves).failed);
    let what = match rollout.state() {
        State::Done | State::RolledBack if failed == 0 => return Ok(()),
        State::Aborted => {
            return Err(Failure::new(Exit::Conflict, format!("{id} was aborted"), &rollout.detail));
        }
        State::Done | State::RolledBack => format!("{id} has ended, and {failed} of its tenants failed"),
        _ if rollout.rolling_back => format!("the rollback of {id} is paused"),
        _ => format!("{id} is paused"),
    };
    Err(Failure::new(Exit::NeedsPerson, what, &rollout.detail).fix(steps_in_line(&next_steps(rollout))))
}
