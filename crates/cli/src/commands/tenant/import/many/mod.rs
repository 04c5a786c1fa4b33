//! `reeve tenant import --databases` and `--list`: runs the import for many databases of one server.
//!
//! Each database gets the same treatment as with a command of its own. What an earlier run imported is skipped, so the
//! command can be repeated after a failure.

mod report;

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt, stream};
use reeve_client::v1::{self, tenant::State};
use reeve_import::follow::{self, Address, with_database};

use self::report::{Outcome, Report};
use super::signals::Signals;
use super::{IMPORTED_FROM, Import};
use crate::commands::tenant::{self, databases::Chosen};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// The label that names the source of a rehearsal.
const REHEARSAL_OF: &str = "rehearsal-of";
/// A rehearsal's slug ends with this, so that the real import finds its slug free.
const REHEARSAL_SUFFIX: &str = "-test";
const REDRAW_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn run(mut import: Import, session: &Session) -> Result<(), Failure> {
    if !import.from.contains("://") {
        let failure = Failure::usage("--databases and --list need a server", "--from is not a URL");
        return Err(failure.fix("give the server, as in --from postgresql://app@old.example"));
    }
    let on_server = follow::databases(&import.from).await?;
    let names: Vec<String> = on_server.iter().map(|database| database.name.clone()).collect();
    let mut chosen = import.selection.choose(&names)?;
    if import.rehearse {
        for one in &mut chosen {
            one.slug.push_str(REHEARSAL_SUFFIX);
            one.domains.clear();
        }
    }
    if !import.go_back && !import.following.clean_up {
        import.create.choose_channel(session).await?;
    }

    let (mut report, parts) = Report::start(&chosen, import.create.trial.dry_run, session);
    let (mut signals, is_stopped) = (Signals::catch()?, Cell::new(false));
    let (import, on_server, is_stopped) = (&import, &on_server, &is_stopped);
    let jobs = stream::iter(chosen.iter().zip(parts).enumerate()).map(|(at, (one, part))| async move {
        let is_closed = on_server.iter().any(|database| database.name == one.database && database.is_closed);
        let session = session.for_part(part);
        (at, Box::pin(job(import, one, is_closed, is_stopped, &session)).await)
    });
    let mut jobs = pin!(jobs.buffer_unordered(import.jobs.into()));
    let mut redraw = tokio::time::interval(REDRAW_EVERY);
    loop {
        tokio::select! {
            biased;
            // The running imports get the signal too, and undo themselves.
            _ = signals.next() => is_stopped.set(true),
            ended = jobs.next() => match ended {
                Some((at, result)) => report.end(at, result, session),
                None => break,
            },
            _ = redraw.tick() => report.draw(session),
        }
    }
    report.finish(is_stopped.get(), session)
}

async fn job(
    all: &Import,
    one: &Chosen,
    is_closed: bool,
    is_stopped: &Cell<bool>,
    session: &Session,
) -> Result<Outcome, Failure> {
    if is_stopped.get() {
        return Ok(Outcome::NotStarted);
    }
    session.phase("checking");
    let from = with_database(&all.from, &one.database);
    let label = if all.rehearse { REHEARSAL_OF } else { IMPORTED_FROM };
    let origin = Address::parse(&from)?.origin();
    let existing = match tenant::get(session, &one.slug).await {
        Ok((tenant, _)) => Some(tenant),
        Err(failure) if failure.exit == Exit::NotFound => None,
        Err(failure) => return Err(failure),
    };
    if is_stopped.get() {
        return Ok(Outcome::NotStarted);
    }
    let is_dry_run = all.create.trial.dry_run;
    let (follows, cleans_up) = (all.following.follow, all.following.clean_up);
    let is_labelled = existing.as_ref().is_some_and(|tenant| tenant.labels.contains_key(label));
    let was_imported = is_closed || is_labelled;
    if (all.go_back && !was_imported) || (cleans_up && is_closed) {
        return Ok(Outcome::Skipped);
    }
    let is_done = |tenant: &v1::Tenant| is_imported(tenant, label, &origin, follows, is_closed);
    if !all.go_back && !cleans_up && existing.as_ref().is_some_and(is_done) {
        if !is_dry_run {
            Signals::catch()?.or(all.finishing.run(&one.slug, session)).await?;
        }
        return Ok(Outcome::ImportedEarlier);
    }
    let create = all.create.of_database(one, (label.to_owned(), origin));
    let paused_ms = super::one(Import { from, create, ..all.clone() }, session).await?;
    Ok(match (is_dry_run, all.go_back, cleans_up) {
        (true, ..) => Outcome::Checked,
        (_, true, _) => Outcome::WentBack,
        (.., true) => Outcome::CleanedUp,
        _ => Outcome::Imported { paused_ms },
    })
}

/// Whether an earlier import made this tenant from the database. An import that follows its source has also closed it.
fn is_imported(tenant: &v1::Tenant, label: &str, origin: &str, follows: bool, is_closed: bool) -> bool {
    tenant.state() == State::Active
        && match tenant.labels.get(label) {
            Some(labelled) => labelled == origin && (is_closed || !follows),
            // The import of a single database sets no label.
            None => follows && is_closed,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_that_only_has_the_same_slug_does_not_count_as_imported() {
        for (state, labelled, follows, is_closed, expected) in [
            (State::Active, Some("h:1/a"), true, true, true),
            (State::Active, Some("h:1/a"), false, false, true),
            (State::Active, None, true, true, true),
            (State::Active, Some("h:1/a"), true, false, false),
            (State::Active, Some("other:1/a"), true, true, false),
            (State::Active, None, true, false, false),
            (State::Active, None, false, false, false),
            (State::Suspended, Some("h:1/a"), true, true, false),
        ] {
            let labels =
                labelled.map(|origin| (IMPORTED_FROM.to_owned(), origin.to_owned())).into_iter().collect();
            let tenant = v1::Tenant { state: state.into(), labels, ..Default::default() };
            let found = is_imported(&tenant, IMPORTED_FROM, "h:1/a", follows, is_closed);
            assert_eq!(found, expected, "{state:?} {labelled:?} {follows} {is_closed}");
        }
    }
}
