//! The counts of a tenant's errors, by SQLSTATE and object.

use std::time::Duration;

use reeve_client::v1;
use reeve_convert::time::duration;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Page, Show, col, lines, pairs, table, time, to_the_second, wide, wrap};
use crate::session::Session;

#[derive(Debug, Default, Serialize)]
pub(super) struct Counts {
    counts: Vec<Count>,
    /// The counts are complete from this time on. Empty if no member was checked.
    counted_since: String,
    /// The members whose errors may be missing, each with the reason.
    pub not_counted: Vec<String>,
    /// Why the tenant's group cannot count errors.
    not_available: String,
    /// PostgreSQL's own counters, on an external group.
    counters: Option<Counters>,
}

#[derive(Debug, Serialize)]
struct Count {
    sqlstate: String,
    description: String,
    object: String,
    cause: String,
    count: u64,
    last_time: String,
    can_alert: bool,
    statements: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Counters {
    rollbacks: u64,
    deadlocks: u64,
    reset_time: String,
}

impl Counts {
    pub(super) async fn get(session: &Session, tenant: &str, since: Duration) -> Result<Counts, Failure> {
        let request = v1::GetErrorCountsRequest { tenant: tenant.to_owned(), period: Some(duration(since)) };
        let response = session.api()?.usage().get_error_counts(session.ask(request)).await?;
        Ok(Counts::from(response.into_inner()))
    }

    /// Stands in for counts that the registry did not return.
    pub(super) fn missing(why: String) -> Counts {
        Counts { not_counted: vec![why], ..Counts::default() }
    }

    /// Whether no member sent counts, although the tenant's group can count errors.
    pub(super) fn is_unanswered(&self) -> bool {
        self.counted_since.is_empty() && self.not_available.is_empty()
    }

    fn not_available_page(&self) -> Page {
        let page = Page::from(format!("the counts of errors are not available: {}", self.not_available));
        let Some(counters) = &self.counters else {
            return page.and("PostgreSQL's own counters were not checked: the agent did not send them");
        };
        let since = match counters.reset_time.as_str() {
            "" => "PostgreSQL's own counters for the database:".to_owned(),
            reset => format!("PostgreSQL's own counters for the database, since {}:", to_the_second(reset)),
        };
        let figures =
            [("rollbacks", counters.rollbacks.to_string()), ("deadlocks", counters.deadlocks.to_string())];
        page.and(pairs(figures).under(since))
    }

    fn counts_page(&self) -> Page {
        let since = to_the_second(&self.counted_since);
        if self.counts.is_empty() {
            return Page::from(format!("no statement or login has failed since {since}"));
        }
        let head = [col("COUNT"), col("SQLSTATE"), wrap("ERROR"), wrap("OBJECT"), col("LAST"), wide("CAUSE")];
        let row = |one: &Count| {
            let login = if one.cause == "personal_login" { " (personal login)" } else { "" };
            vec![
                one.count.to_string(),
                one.sqlstate.clone(),
                format!("{}{login}", one.description),
                one.object.clone(),
                to_the_second(&one.last_time),
                one.cause.clone(),
            ]
        };
        let page = table(head, self.counts.iter().map(row))
            .under(format!("errors (the counts are complete since {since})"));
        self.counts.iter().filter(|one| !one.statements.is_empty()).fold(page, |page, one| {
            let statements: Vec<String> = one.statements.iter().map(|text| format!("  {text}")).collect();
            let place = if one.object.is_empty() { String::new() } else { format!(" on {}", one.object) };
            let heading = match one.cause.as_str() {
                "deadlock" => format!("the latest deadlock{place}:"),
                _ => format!("the latest statements that had the error \"{}\"{place}:", one.description),
            };
            page.and(Page::sentences(statements.join("\n")).under(heading))
        })
    }
}

impl From<v1::GetErrorCountsResponse> for Counts {
    fn from(wire: v1::GetErrorCountsResponse) -> Counts {
        let count = |one: v1::ErrorCount| Count {
            sqlstate: one.sqlstate,
            description: one.description,
            object: one.object,
            cause: one.cause,
            count: one.count,
            last_time: time(one.last_time),
            can_alert: one.can_alert,
            statements: one.statements,
        };
        let not_counted =
            wire.members_not_checked.iter().map(|one| format!("{}: {}", one.member, one.reason));
        Counts {
            counts: wire.errors.into_iter().map(count).collect(),
            counted_since: time(wire.since_time),
            not_counted: not_counted.collect(),
            not_available: wire.not_available,
            counters: wire.counters.map(|counters| Counters {
                rollbacks: counters.rollbacks,
                deadlocks: counters.deadlocks,
                reset_time: time(counters.reset_time),
            }),
        }
    }
}

impl Show for Counts {
    fn page(&self) -> Page {
        let page = match (self.not_available.is_empty(), self.counted_since.is_empty()) {
            (false, _) => self.not_available_page(),
            (true, true) => Page::default(),
            (true, false) => self.counts_page(),
        };
        let missing: Vec<String> = self.not_counted.iter().map(|why| format!("not counted: {why}")).collect();
        page.and(missing.join("\n"))
    }

    fn lines(&self) -> Vec<String> {
        lines(&self.counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_tells_missing_counts_from_no_errors() {
        let checked =
            v1::GetErrorCountsResponse { since_time: Some(Default::default()), ..Default::default() };
        let deadlock = v1::ErrorCount {
            cause: "deadlock".to_owned(),
            object: "table ward".to_owned(),
            statements: vec!["UPDATE ward SET beds = ?".to_owned()],
            ..Default::default()
        };
        let cancelled = v1::ErrorCount { cause: "other".to_owned(), ..deadlock.clone() };
        let silent = v1::UncheckedMember { member: "vn-2".to_owned(), reason: "silent".to_owned() };
        let external =
            v1::GetErrorCountsResponse { not_available: "no log".to_owned(), ..Default::default() };
        let counters = Some(v1::ErrorCounters { rollbacks: 7, ..Default::default() });
        for (wire, expected) in [
            (checked.clone(), "no statement or login has failed since"),
            (
                v1::GetErrorCountsResponse { errors: vec![deadlock], ..checked.clone() },
                "deadlock on table ward",
            ),
            (v1::GetErrorCountsResponse { errors: vec![cancelled], ..checked.clone() }, "latest statements"),
            (
                v1::GetErrorCountsResponse { members_not_checked: vec![silent], ..checked },
                "not counted: vn-2",
            ),
            (v1::GetErrorCountsResponse { counters, ..external.clone() }, "rollbacks"),
            (external, "not available: no log"),
        ] {
            let page = Counts::from(wire).table();
            assert!(page.contains(expected), "{page}");
        }
    }
}
