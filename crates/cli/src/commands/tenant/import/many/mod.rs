//! `reeve tenant import --databases` and `--list`: runs the import for many databases of one server.
//!
//! Each database gets the same treatment as with a command of its own. What an earlier run imported is skipped, so the
//! command can be repeated after a failure. A skipped database fails if it was written since.

mod report;

use std::cell::Cell;

use reeve_client::v1::{self, tenant::State};
use reeve_import::follow::{self, Address, Database, with_database};

use self::report::{Outcome, Report};
use super::origin::{SOURCE_ID, has_label};
use super::{Import, recover, writes};
use crate::commands::tenant::databases::Chosen;
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::signals::Signals;

/// A rehearsal's slug ends with this, so that the real import finds its slug free.
const REHEARSAL_SUFFIX: &str = "-test";

pub(super) async fn run(mut import: Import, session: &Session) -> Result<(), Failure> {
    if !import.from.contains("://") {
        let failure = Failure::usage("--databases and --list need a server", "--from is not a URL");
        return Err(failure.fix("give the server, as in --from postgresql://app@old.example"));
    }
    let on_server = follow::databases(&import.from).await?;
    let names: Vec<String> = on_server.iter().map(|database| database.name.clone()).collect();
    let mut chosen = import.selection.choose(&names, session)?;
    if import.rehearse {
        for one in &mut chosen {
            one.slug.push_str(REHEARSAL_SUFFIX);
            one.domains.clear();
        }
    }
    if !import.go_back && !import.following.clean_up {
        import.create.choose_defaults(session).await?;
    }

    let (mut report, parts) = Report::start(&chosen, import.create.trial.dry_run, session);
    let (import, on_server, is_stopped) = (&import, &on_server, &Cell::new(false));
    let jobs = chosen.iter().zip(parts).map(|(one, part)| async move {
        let session = session.for_part(part);
        Box::pin(job(import, one, on_server, is_stopped, &session)).await
    });
    // The running imports get the signal too, and undo themselves.
    let run = Driver::new(import.jobs.into()).drain_on(Signals::catch()?).run(jobs, |event, _| {
        match event {
            Event::Ended(at, result) => report.end(at, result, session),
            Event::Interrupted => is_stopped.set(true),
            Event::Redraw => report.draw(session),
        }
        Ok(())
    });
    if run.await.is_err() {
        report.end_waiting(session);
    }
    report.finish(is_stopped.get(), session)
}

async fn job(
    all: &Import,
    one: &Chosen,
    on_server: &[Database],
    is_stopped: &Cell<bool>,
    session: &Session,
) -> Result<Outcome, Failure> {
    session.phase("checking");
    let from = with_database(&all.from, &one.database);
    let (label, origin) = (all.label(), Address::parse(&from)?.origin());
    let (follows, cleans_up) = (all.following.follow, all.following.clean_up);
    let has_waited = !cleans_up
        && Signals::catch()?.or(recover::wait_for_earlier(&one.slug, label, &origin, session)).await?;
    let listed_again = if has_waited { Some(follow::databases(&all.from).await?) } else { None };
    let source = listed_again.as_deref().unwrap_or(on_server).iter().find(|found| found.name == one.database);
    let is_closed = source.is_some_and(|source| source.is_closed);
    let closed_for = source.and_then(|source| source.closure.as_ref()).map(|closure| closure.tenant.as_str());
    let existing = recover::find_tenant(&one.slug, session).await?;
    if is_stopped.get() {
        return Ok(Outcome::NotStarted);
    }
    let is_dry_run = all.create.trial.dry_run;
    let is_labelled = existing
        .as_ref()
        .is_some_and(|tenant| tenant.labels.contains_key(label) || tenant.labels.contains_key(SOURCE_ID));
    let was_imported = closed_for.is_some() || is_labelled || (is_closed && existing.is_some());
    if (all.go_back && !was_imported) || (cleans_up && is_closed) {
        return Ok(Outcome::Skipped);
    }
    let is_done = |tenant: &v1::Tenant| is_imported(tenant, label, &origin, follows, closed_for);
    if !all.go_back
        && !cleans_up
        && let Some(tenant) = &existing
        && is_done(tenant)
    {
        let not_checked = if all.rehearse {
            Some("later writes; delete the rehearsal to repeat it")
        } else if closed_for == Some(tenant.id.as_str()) {
            // The import closed the source, so it has taken no write.
            None
        } else {
            Signals::catch()?.or(writes::check_since_import(tenant, &from)).await?
        };
        if !is_dry_run {
            Signals::catch()?.or(all.finishing.run(&one.slug, session)).await?;
        }
        return Ok(Outcome::ImportedEarlier { not_checked });
    }
    if !all.go_back && !cleans_up && existing.is_some_and(|tenant| has_label(&tenant, label, &origin)) {
        let what = format!("{} already came from this database", one.slug);
        let why = "it is not active, or the source may have taken writes since";
        return Err(Failure::new(Exit::Conflict, what, why)
            .fix("check which of the two has the current data; to import again, delete the tenant"));
    }
    let create = all.create.of_database(one);
    let paused_ms = super::one(Import { from, create, ..all.clone() }, session).await?;
    Ok(match (is_dry_run, all.go_back, cleans_up) {
        (true, ..) => Outcome::Checked,
        (_, true, _) => Outcome::WentBack,
        (.., true) => Outcome::CleanedUp,
        _ => Outcome::Imported { paused_ms },
    })
}

/// Whether an earlier import made this tenant from the database. With `--follow`, that import must also have closed the
/// database. `closed_for` is the id of the tenant whose import did so.
fn is_imported(
    tenant: &v1::Tenant,
    label: &str,
    origin: &str,
    follows: bool,
    closed_for: Option<&str>,
) -> bool {
    tenant.state() == State::Active
        && (closed_for == Some(tenant.id.as_str()) || (!follows && has_label(tenant, label, origin)))
}

#[cfg(test)]
mod tests {
    use super::super::origin::IMPORTED_FROM;
    use super::*;

    #[test]
    fn a_tenant_that_only_has_the_same_slug_does_not_count_as_imported() {
        for (state, labelled, follows, closed_for, expected) in [
            (State::Active, Some("h:1/a"), true, Some("t_1"), true),
            (State::Active, Some("alias:1/a"), true, Some("t_1"), true),
            (State::Active, Some("h:1/a"), false, None, true),
            (State::Active, Some("h:1/a"), true, None, false),
            (State::Active, Some("h:1/a"), true, Some("t_2"), false),
            (State::Active, Some("other:1/a"), false, None, false),
            (State::Active, None, true, None, false),
            (State::Active, None, false, None, false),
            (State::Suspended, Some("h:1/a"), true, Some("t_1"), false),
        ] {
            let labels =
                labelled.map(|origin| (IMPORTED_FROM.to_owned(), origin.to_owned())).into_iter().collect();
            let tenant =
                v1::Tenant { id: "t_1".to_owned(), state: state.into(), labels, ..Default::default() };
            let found = is_imported(&tenant, IMPORTED_FROM, "h:1/a", follows, closed_for);
            assert_eq!(found, expected, "{state:?} {labelled:?} {follows} {closed_for:?}");
        }
    }
}
