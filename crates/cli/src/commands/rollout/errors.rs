//! The errors of a rollout's canaries before and after their migration.

use reeve_client::v1;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Page, col, table, time, wrap};
use crate::session::Session;

#[derive(Debug, Default, Serialize)]
pub(super) struct Errors {
    tenants: Vec<Tenant>,
    /// Why no tenant's errors were checked.
    not_checked: String,
}

#[derive(Debug, Default, Serialize)]
struct Tenant {
    id: String,
    slug: String,
    migration_time: String,
    before: u64,
    since: u64,
    new: u64,
    top_error: String,
    not_checked: String,
}

impl Errors {
    /// Asks the registry. A failure becomes part of the result, because the rest of the rollout's status is still of
    /// use.
    pub(super) async fn of(session: &Session, rollout: &str) -> Errors {
        let tenant = |one: v1::RolloutErrors| Tenant {
            id: one.tenant_id,
            slug: one.slug,
            migration_time: time(one.migration_time),
            before: one.count_before,
            since: one.count_since,
            new: one.new_count,
            top_error: one.top_error,
            not_checked: one.not_checked,
        };
        match get(session, rollout).await {
            Ok(all) => Errors { tenants: all.into_iter().map(tenant).collect(), ..Errors::default() },
            Err(failure) => {
                let not_checked = format!("{} {}", failure.what, failure.why).trim_end().to_owned();
                Errors { not_checked, ..Errors::default() }
            }
        }
    }

    pub(super) fn page(&self) -> Page {
        if !self.not_checked.is_empty() {
            return Page::from(format!("the canaries' errors were not checked: {}", self.not_checked));
        }
        if self.tenants.is_empty() {
            return Page::default();
        }
        let row = |one: &Tenant| {
            // Incomplete counts still prove the errors that they contain, but a zero proves nothing.
            let is_known = one.not_checked.is_empty() || one.since > 0;
            let figure = |count: u64| if is_known { count.to_string() } else { "?".to_owned() };
            let note = match one.not_checked.as_str() {
                "" => one.top_error.clone(),
                why => format!("{} (not checked: {why})", one.top_error).trim_start().to_owned(),
            };
            vec![one.slug.clone(), figure(one.before), figure(one.since), figure(one.new), note]
        };
        let head = [col("TENANT"), col("BEFORE"), col("SINCE"), col("NEW"), wrap("TOP NEW ERROR")];
        let page = table(head, self.tenants.iter().map(row)).under("errors before and since the migration");
        match self.tenants.iter().find(|one| one.new > 0) {
            Some(one) => page.over(format!("`reeve tenant errors {}` lists the errors", one.slug)),
            None => page,
        }
    }
}

async fn get(session: &Session, rollout: &str) -> Result<Vec<v1::RolloutErrors>, Failure> {
    let request = v1::GetRolloutErrorsRequest { rollout: rollout.to_owned() };
    Ok(session.api()?.usage().get_rollout_errors(session.ask(request)).await?.into_inner().tenants)
}
