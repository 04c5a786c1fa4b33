//! Keeps an import without `--follow` from succeeding while its live source takes writes that the tenant would lack.
//!
//! ```text
//! scan ─► begin the dump ─► compare ─► upload ─► compare ─► the tenant is active ─► compare
//!                           refuses              undoes                             suspends
//! ```
//! The tenant keeps a fingerprint of the scan in a label, so that a repeated import can compare too.

use reeve_client::v1;
use reeve_domain::consequence::{Accepted, Consequence, Kind, some_names};
use reeve_import::writes::{Change, TableStates};

use super::{Import, on_thread};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::{transfer, wait};

/// The label that holds the fingerprint of the source's tables, as they were imported.
pub(super) const SOURCE_ROWS: &str = "source-rows";
const REASON: &str = "the source of its import may have taken writes";
const FIX: &str =
    "stop the source's writers, or import with --follow; to do without the rows, add --accept-data-loss";

/// A live source, as it was before its dump began.
pub(super) struct Source {
    url: String,
    slug: String,
    /// `None` if the source could not be scanned.
    before: Option<TableStates>,
}

impl Source {
    /// Call this before the dump begins. Returns `None` if writes do not matter to this import.
    pub(super) async fn scan(import: &Import, session: &Session) -> Option<Source> {
        let is_live = matches!(import.from.split_once("://"), Some(("postgres" | "postgresql", _)));
        let is_accepted = session.accepts(Kind::DataLoss) && !import.create.trial.dry_run;
        if !is_live || import.rehearse || is_accepted {
            return None;
        }
        let before = read(&import.from).await;
        Some(Source { url: import.from.clone(), slug: import.create.slug.clone(), before })
    }

    pub(super) fn fingerprint(&self) -> Option<String> {
        self.before.as_ref().map(TableStates::fingerprint)
    }

    /// Call this before the tenant is created. Returns `None` if the user has accepted the loss.
    pub(super) async fn check(self, dry_run: bool, session: &Session) -> Result<Option<Source>, Failure> {
        let found = self.consequences().await;
        session.check_consequences(&found, dry_run).map_err(|failure| self.not_imported(failure))?;
        Ok(found.is_empty().then_some(self))
    }

    /// If the source was written, undoes the operation, or suspends the tenant if it is too late for that. It asks no
    /// question, because the operation would go on meanwhile.
    pub(super) async fn check_again(&self, operation: &str, session: &Session) -> Result<(), Failure> {
        let found = self.consequences().await;
        let Err(refusal) = v1::Review::new(&found, &Accepted::default()).check() else {
            return Ok(());
        };
        let (slug, failure) = (&self.slug, Failure::from(refusal));
        transfer::cancel(session, operation, REASON).await?;
        let ended = wait::without_limit(session, operation).await?;
        if ended.state() != v1::operation::State::Done {
            return Err(self.not_imported(failure));
        }
        let request = v1::SuspendTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: ended.tenant_id,
            reason: REASON.to_owned(),
            ..Default::default()
        };
        Err(match session.api()?.tenants().suspend_tenant(session.ask(request)).await {
            Ok(_) => failure.doing(format!("{slug} was imported, and then suspended")).fix(format!(
                "delete the tenant and import it again; or, to do without the rows, run `reeve tenant resume {slug}`"
            )),
            Err(status) => failure
                .doing(format!("{slug} is active, and could not be suspended ({})", status.message()))
                .fix(format!("run `reeve tenant suspend {slug}`")),
        })
    }

    async fn consequences(&self) -> Vec<Consequence> {
        let slug = &self.slug;
        let now = if self.before.is_some() { read(&self.url).await } else { None };
        let (Some(before), Some(now)) = (&self.before, &now) else {
            return vec![Kind::DataLoss.because(format!(
                "{slug} may lack rows, because its source could not be checked for writes; that needs psql, and any \
                 password in PGPASSWORD or ~/.pgpass"
            ))];
        };
        let (written, unreadable) = (now.written_since(before), now.unreadable());
        let mut found = Vec::new();
        if !written.is_empty() {
            found.push(format!(
                "the source is taking writes that {slug} would lack, in {}",
                some_names(written)
            ));
        }
        if !unreadable.is_empty() {
            let tables = some_names(unreadable);
            found.push(format!(
                "the source is a standby, so {slug} would get no rows of the unlogged tables {tables}"
            ));
        }
        found.into_iter().map(|text| Kind::DataLoss.because(text)).collect()
    }

    fn not_imported(&self, failure: Failure) -> Failure {
        failure.doing(format!("{} was not imported", self.slug)).fix(FIX)
    }
}

/// Fails if the source at `url` was written since `tenant` was imported from it. Returns the reason if that cannot be
/// checked.
pub(super) async fn check_since_import(
    tenant: &v1::Tenant,
    url: &str,
) -> Result<Option<&'static str>, Failure> {
    let Some(fingerprint) = tenant.labels.get(SOURCE_ROWS) else {
        return Ok(Some("later writes, because the tenant has no record of its source's rows"));
    };
    let Some(now) = read(url).await else {
        return Ok(Some("later writes, because psql could not read the source"));
    };
    let why = match now.change_since(fingerprint) {
        None => return Ok(None),
        Some(Change::Written(tables)) => format!("the tenant lacks the writes in {}", some_names(tables)),
        Some(Change::WrittenAmong(tables)) => {
            format!("the tenant lacks the writes in one or more of {}", some_names(tables))
        }
        Some(Change::OtherTables) => "a table was created, dropped or renamed there".to_owned(),
    };
    let slug = &tenant.slug;
    Err(Failure::new(Exit::Conflict, format!("the source of {slug} was written after its import"), why).fix(format!(
        "stop the source's writers. If {slug} is not in use yet, run `reeve tenant delete {slug}` and import it \
         again. Otherwise copy those writes by hand, and leave the database out with --exclude"
    )))
}

async fn read(url: &str) -> Option<TableStates> {
    let url = url.to_owned();
    on_thread(move || Ok(TableStates::read(&url))).await.ok().flatten()
}
