//! `reeve tenant import --go-back`: makes an import's source the live database again, if the tenant took no write.
//!
//! ```text
//! compare ─► suspend the tenant ─► compare again ─► reopen the source
//!            └─── a failure or a signal here resumes the tenant ───┘
//! ```
//! The tenant is suspended before the source is reopened, so both never accept writes. The first comparison keeps a
//! tenant that is in use from being suspended by mistake. The second finds a write that came just before the
//! suspension.

use std::os::fd::OwnedFd;
use std::time::Duration;

use reeve_client::v1::{self, operation, tenant::State};
use reeve_import::dump::contents::Contents;
use reeve_import::follow::{Differences, Former, Reader};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::origin::{IMPORTED_FROM, SOURCE_ID, Tenants, has_label};
use super::{Import, cannot_read, history_table, on_thread, recover};
use crate::args::dry_run;
use crate::commands::tenant::{self, export};
use crate::commands::{op, schema};
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, printable};
use crate::session::Session;
use crate::signals::Signals;
use crate::{transfer, wait};

const SESSIONS_TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS_POLL: Duration = Duration::from_millis(200);
const NAMED_MAX: usize = 10;
const OPERATIONS_MAX: usize = 1000;
const NOT_COMPARED: &str =
    "Not checked: sequences, materialized views, definitions and the migration history.";

#[derive(Serialize)]
struct WentBack {
    tenant: String,
    database: String,
    /// False if the source was live and the tenant suspended already. Nothing was compared then.
    changed: bool,
    /// The accepted differences.
    differences: Vec<String>,
}

impl Show for WentBack {
    fn page(&self) -> Page {
        let WentBack { tenant, database, .. } = self;
        let checked = match (self.changed, self.differences.as_slice()) {
            (false, _) => format!("Not checked: whether {tenant} took a write before its suspension."),
            (true, []) => {
                format!("Their tables' rows and their large objects were the same.\n{NOT_COMPARED}")
            }
            (true, all) => format!("They differed in: {}.\n{NOT_COMPARED}", some(all)),
        };
        Page::sentences(format!(
            "The database {database} is live, and {tenant} is suspended.\n{checked}\n\
             Before you import it again, run `reeve tenant delete {tenant} --no-backup --confirm {tenant}`."
        ))
    }
}

pub(super) async fn run(import: &Import, session: &Session) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let mut source = signals.or(Former::open(&import.from)).await?;
    let (tenant, _) = signals.or(tenant::get(session, &import.create.slug)).await?;
    let origin = source.origin();
    let closed_for = signals.or(source.closure()).await?.map(|closure| closure.tenant);
    let source_id = signals.or(async { Ok::<_, Failure>(source.id().await) }).await?;
    let check_origin = |tenants: &Tenants| {
        check_tenant(&tenant, &origin, source_id.as_deref(), closed_for.as_deref(), tenants)
    };
    check_origin(&signals.or(Tenants::fetch(session)).await?)?;
    let (slug, is_active) = (&tenant.slug, tenant.state() == State::Active);
    let mut result = WentBack {
        tenant: slug.clone(),
        database: source.database().to_owned(),
        changed: false,
        differences: Vec::new(),
    };
    if !is_active && signals.or(source.is_live()).await? {
        if !import.create.trial.dry_run {
            recover::remove_leftovers(&import.from, session).await;
        }
        return session.print(&result);
    }

    let stays = |failure: Failure| match is_active {
        true => failure.doing(format!("{slug} stays in use")),
        false => {
            let hint = format!("to use the tenant instead, run `reeve tenant resume {slug}`");
            let fix = [failure.fix.as_str(), hint.as_str()].join("; ");
            failure
                .doing(format!("{slug} stays suspended, and its source closed"))
                .fix(fix.trim_start_matches("; "))
        }
    };
    session.phase("comparing");
    let reader = source.reader().await.map_err(|error| stays(error.into()))?;
    let channel = tenant.schema.as_ref().map_or("", |policy| policy.channel.as_str());
    let history_table = history_table(&schema::get(session, channel).await.unwrap_or_default());
    let mut check = Check { import, tenant: &tenant, session, reader, history_table, last: None };
    result.differences = signals.or(check.compare()).await.map_err(stays)?;
    if import.create.trial.dry_run {
        let would = format!("{slug} would be suspended, and the database {} reopened", result.database);
        return dry_run::print_result(session, would, result);
    }

    session.phase("switching");
    session.print_warning(&format!("suspending {slug}. If this command is killed now, run it again"));
    let checked: Result<Vec<String>, Failure> = async {
        if is_active {
            suspend(&tenant.id, session).await?;
        }
        let differences = signals.or(check.compare_without_sessions()).await?;
        // Another tenant may have gone live during the comparisons.
        check_origin(&signals.or(Tenants::fetch(session)).await?)?;
        Ok(differences)
    }
    .await;
    let failure = match checked {
        Ok(differences) => match reopen(&mut source, slug).await? {
            Ok(()) => {
                drop(check);
                recover::remove_leftovers(&import.from, session).await;
                return session.print(&WentBack { changed: true, differences, ..result });
            }
            Err(failure) => failure,
        },
        Err(failure) => failure,
    };
    if is_active && let Err(other) = resume(&tenant.id, session).await {
        let why = format!("{}; resuming it failed: {}", failure.what, other.what);
        return Err(Failure::new(Exit::NeedsPerson, format!("{slug} may still be suspended"), why)
            .fix(format!("run this command again, or run `reeve tenant resume {slug}`")));
    }
    Err(stays(failure))
}

/// Accepts only the tenant that was imported from `origin`, and only if no other live tenant came from there.
/// `closed_for` is the id of the tenant whose import closed the source.
fn check_tenant(
    tenant: &v1::Tenant,
    origin: &str,
    source_id: Option<&str>,
    closed_for: Option<&str>,
    tenants: &Tenants,
) -> Result<(), Failure> {
    let refused = |why: String| Failure::new(Exit::Conflict, format!("{} cannot go back", tenant.slug), why);
    if !matches!(tenant.state(), State::Active | State::Suspended) {
        return Err(refused("it is neither active nor suspended".to_owned()));
    }
    if tenants.copy(&tenant.id).is_some() {
        return Err(refused("it is a copy or a rehearsal".to_owned()).fix("name the imported tenant"));
    }
    let labelled = tenant.labels.get(IMPORTED_FROM).map(String::as_str);
    // Servers that were cloned from one image can share an id, so use the id only if there is no other evidence.
    let matching_id = source_id
        .filter(|id| closed_for.is_none() && labelled != Some(origin) && has_label(tenant, SOURCE_ID, id));
    match (closed_for, labelled) {
        (Some(id), _) if id == tenant.id => {}
        (Some(id), _) => {
            return Err(refused(format!("the source was closed by the import of tenant {}", printable(id))));
        }
        (None, _) if labelled == Some(origin) || matching_id.is_some() => {}
        (None, Some(labelled)) => return Err(refused(format!("it was imported from {labelled}"))),
        (None, None) => {
            return Err(refused("nothing shows that it was imported from this database".to_owned()));
        }
    }
    // The two differ if --from names the server in another way than the import did.
    let mut origins = [origin].into_iter().chain(labelled).chain(matching_id);
    match origins.find_map(|origin| tenants.other_live(origin, &tenant.id)) {
        Some(other) => Err(refused(format!("the live tenant {} also came from this database", other.slug))
            .fix(format!("if {} is not needed, suspend or delete it", other.slug))),
        None => Ok(()),
    }
}

/// Compares the tenant with its source.
struct Check<'a> {
    import: &'a Import,
    tenant: &'a v1::Tenant,
    session: &'a Session,
    reader: Reader,
    history_table: String,
    /// The tenant's contents at the last comparison, and the accepted differences.
    last: Option<(Contents, Vec<String>)>,
}

impl Check<'_> {
    /// Returns the accepted differences, and fails for any other.
    async fn compare(&mut self) -> Result<Vec<String>, Failure> {
        self.session.print_note(&format!("comparing {} with its source", self.tenant.slug));
        let contents = self.export().await?;
        if let Some((_, accepted)) = self.last.as_ref().filter(|(last, _)| *last == contents) {
            return Ok(accepted.clone());
        }
        let Differences { rows, columns } = self.reader.compare(&contents).await?;
        let accepts = self.import.differences;
        if !rows.is_empty() && !accepts.accept_row_differences {
            let fix = match self.may_be_migrated().await {
                true => {
                    "a migration since the import may be the cause, but Reeve cannot tell its changes from the \
                     application's. If the application has not written, add --accept-row-differences; otherwise \
                     keep its writes with `reeve tenant export`"
                }
                false => {
                    "to keep these writes, use `reeve tenant export`; to lose them, add --accept-row-differences"
                }
            };
            return Err(
                Failure::new(Exit::Conflict, "its rows differ from the source's", some(&rows)).fix(fix)
            );
        }
        if !columns.is_empty() && !accepts.accepts_any() {
            let what = "some columns with values exist only in the tenant or only in its source";
            return Err(Failure::new(Exit::Conflict, what, some(&columns))
                .fix("if a migration is the only cause, add --accept-differences"));
        }
        let accepted = [rows, columns].concat();
        self.last = Some((contents, accepted.clone()));
        Ok(accepted)
    }

    /// False only if the registry still lists the tenant's import, and no migration.
    async fn may_be_migrated(&self) -> bool {
        let listed =
            op::list(self.session, &self.tenant.id, operation::State::Unspecified, OPERATIONS_MAX).await;
        let operations = listed.map(|(operations, _)| operations).unwrap_or_default();
        let has = |kind: operation::Kind| operations.iter().any(|one| one.kind() == kind);
        has(operation::Kind::Migrate) || !has(operation::Kind::Onboard)
    }

    /// The agent enforces a suspension shortly after the registry records it. So this checks that the tenant has no
    /// sessions, both before and after the comparison.
    async fn compare_without_sessions(&mut self) -> Result<Vec<String>, Failure> {
        let until = Instant::now() + SESSIONS_TIMEOUT;
        while let Err(failure) = check_no_sessions(&self.tenant.id, self.session).await {
            if Instant::now() >= until {
                return Err(failure);
            }
            sleep(SESSIONS_POLL).await;
        }
        let accepted = self.compare().await?;
        check_no_sessions(&self.tenant.id, self.session).await?;
        Ok(accepted)
    }

    /// Hashes an export as it arrives, so that no row is stored on this machine.
    async fn export(&self) -> Result<Contents, Failure> {
        let session = self.session;
        let (output, input) = std::io::pipe().map_err(export::cannot_write)?;
        let input = tokio::fs::File::from(std::fs::File::from(OwnedFd::from(input)));
        let (columns, table) = (self.reader.columns(), self.history_table.clone());
        let contents =
            on_thread(move || Contents::read(Box::new(output), &columns, &table).map_err(cannot_read));
        let request = v1::ExportTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: self.tenant.id.clone(),
            validate_only: false,
        };
        let response = session.api()?.backups().export_tenant(session.ask(request)).await?;
        let id = wait::started(response.into_inner().operation)?.id;
        transfer::run(session, &id, async |agent| export::receive(session, agent, input).await.map(drop))
            .await?;
        // The next export cannot begin before this one has ended.
        wait::quietly(session, &id).await?;
        contents.await
    }
}

async fn check_no_sessions(id: &str, session: &Session) -> Result<(), Failure> {
    let request = v1::GetActivityRequest { tenant: id.to_owned(), since: None };
    let members = session.api()?.usage().get_activity(session.ask(request)).await?.into_inner().members;
    let why = match members.first() {
        None => "its group has no primary",
        Some(primary) if !primary.error.is_empty() => primary.error.as_str(),
        Some(primary) if primary.sessions.iter().any(|one| one.cancellable) => "it still has sessions",
        Some(_) => return Ok(()),
    };
    Err(Failure::error("its suspension is not confirmed", why))
}

async fn suspend(id: &str, session: &Session) -> Result<(), Failure> {
    let request = v1::SuspendTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: id.to_owned(),
        etag: tenant::get(session, id).await?.0.etag,
        reason: "going back to the source of its import".to_owned(),
        validate_only: false,
    };
    session.api()?.tenants().suspend_tenant(session.ask(request)).await?;
    Ok(())
}

async fn resume(id: &str, session: &Session) -> Result<(), Failure> {
    let (now, _) = tenant::get(session, id).await?;
    if now.state() == State::Suspended {
        let request = v1::ResumeTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: now.id,
            etag: now.etag,
            validate_only: false,
        };
        session.api()?.tenants().resume_tenant(session.ask(request)).await?;
    }
    Ok(())
}

/// The inner error means that the source is known to be closed. The outer error means that its state is unknown, so
/// the tenant must stay suspended.
async fn reopen(source: &mut Former, slug: &str) -> Result<Result<(), Failure>, Failure> {
    let reopened = source.reopen().await.map_err(Failure::from);
    match source.is_live().await {
        Ok(true) => Ok(Ok(())),
        Ok(false) => Ok(reopened.and(Err(Failure::error("the source is still closed", "")))),
        Err(error) => {
            let what = format!("it is not known whether the source is open, so {slug} stays suspended");
            Err(Failure::new(Exit::NeedsPerson, what, error.to_string()).fix("run this command again"))
        }
    }
}

fn some(names: &[String]) -> String {
    let named = printable(&names[..names.len().min(NAMED_MAX)].join(", "));
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::origin::REHEARSAL_OF;
    use super::*;

    const ORIGIN: &str = "h:1/a";

    fn active(id: &str, label: Option<(&str, &str)>) -> v1::Tenant {
        let labels = label.map(|(name, value)| (name.to_owned(), value.to_owned())).into_iter().collect();
        v1::Tenant { id: id.to_owned(), state: State::Active.into(), labels, ..Default::default() }
    }

    fn fleet() -> Tenants {
        let copy = |id: &str, original: &str| v1::TenantCopy {
            tenant_id: id.to_owned(),
            original_id: original.to_owned(),
            ..Default::default()
        };
        Tenants {
            all: vec![
                active("real", Some((IMPORTED_FROM, ORIGIN))),
                active("rehearsal", Some((REHEARSAL_OF, ORIGIN))),
                active("labelled-copy", Some((IMPORTED_FROM, ORIGIN))),
                active("copy", None),
                active("unrelated", None),
                active("other-server", Some((IMPORTED_FROM, "other:1/a"))),
            ],
            copies: vec![copy("rehearsal", ""), copy("labelled-copy", "real"), copy("copy", "labelled-copy")],
        }
    }

    #[test]
    fn only_the_imported_tenant_goes_back() {
        let fleet = fleet();
        for closed_for in [None, Some("real")] {
            for tenant in &fleet.all {
                let checked = check_tenant(tenant, ORIGIN, None, closed_for, &fleet);
                assert_eq!(checked.is_ok(), tenant.id == "real", "{} {closed_for:?}", tenant.id);
            }
        }
        assert!(check_tenant(&fleet.all[0], "alias:1/a", None, Some("real"), &fleet).is_ok());
        assert!(check_tenant(&fleet.all[0], ORIGIN, None, Some("another"), &fleet).is_err());
    }

    #[test]
    fn a_source_is_also_recognized_by_its_id() {
        let by_id = |id: &str| active(id, Some((SOURCE_ID, "7/1/a")));
        let mut fleet = Tenants { all: vec![by_id("real")], copies: Vec::new() };
        let is_accepted = |fleet: &Tenants, id: &str, closed_for: Option<&str>| {
            check_tenant(&fleet.all[0], ORIGIN, Some(id), closed_for, fleet).is_ok()
        };
        assert!(is_accepted(&fleet, "7/1/a", None));
        assert!(!is_accepted(&fleet, "8/1/a", None));
        assert!(!is_accepted(&fleet, "7/1/a", Some("another")));
        fleet.all.push(by_id("of-a-cloned-server"));
        assert!(!is_accepted(&fleet, "7/1/a", None));
        assert!(is_accepted(&fleet, "7/1/a", Some("real")));
    }

    #[test]
    fn another_live_tenant_of_the_source_prevents_going_back() {
        let is_refused =
            |fleet: &Tenants| check_tenant(&fleet.all[0], ORIGIN, None, Some("real"), fleet).is_err();
        for at in 0..fleet().copies.len() {
            let mut fleet = fleet();
            fleet.copies[at].live = true;
            assert!(is_refused(&fleet), "{at}");
        }
        let mut fleet = fleet();
        fleet.all.push(active("second", Some((IMPORTED_FROM, ORIGIN))));
        assert!(is_refused(&fleet));
    }
}
