//! Asks the agent what adopting each database would do, and shows the answers.

use std::time::Duration;

use reeve_client::v1;
use serde::Serialize;

use super::report::{Outcome, Row, findings, grouped, some_of};
use crate::failure::{Failure, refused};
use crate::output::meter::Meter;
use crate::output::{Page, bytes, col, cut, table, wrap};
use crate::session::Session;

/// The most databases that one `GetAdoptionPlans` call accepts.
const BATCH: usize = 50;
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How many of the new tenants a table lists, unless it is wide.
const TENANTS_SHOWN: usize = 10;
const NOT_CHECKED: &str = "not checked";

/// What the agent has found in a database, and the domains that its tenant gets.
#[derive(Debug, Default, Serialize)]
pub(super) struct Plan {
    pub domains: Vec<String>,
    /// `None` if the size was not checked.
    pub size_bytes: Option<u64>,
    /// The last migration in the tool's history table.
    pub migration: String,
    pub schema_version: Option<u32>,
    /// `None` if the schema was not compared with a channel.
    pub drift_count: Option<u32>,
    pub drift: Vec<String>,
    pub logins: Vec<String>,
    pub changes: Vec<String>,
}

/// Checks the rows that are not tenants yet, and refuses those that have an obstacle. `question` names the group, the
/// channel and the version.
pub(super) async fn check(
    session: &Session,
    question: &v1::GetAdoptionPlansRequest,
    rows: &mut [Row],
) -> Result<(), Failure> {
    let mut rows: Vec<&mut Row> =
        rows.iter_mut().filter(|row| row.result != Outcome::Skipped && row.request.is_none()).collect();
    let (mut meter, total) = (Meter::default(), rows.len());
    for (number, some) in rows.chunks_mut(BATCH).enumerate() {
        let databases = some.iter().map(|row| row.database.clone()).collect();
        let mut request = v1::GetAdoptionPlansRequest { databases, ..question.clone() };
        let plans = loop {
            let answer = session.api()?.tenants().get_adoption_plans(session.ask(request.clone())).await;
            let answer = answer.map_err(refused("the databases were not checked"))?.into_inner();
            if !answer.running {
                break answer.plans;
            }
            request.check_id = answer.check_id;
            let checked = number * BATCH + answer.checked_count as usize;
            meter.show_text(session, format!("{checked} of {total} databases checked"));
            tokio::time::sleep(POLL_PAUSE).await;
        };
        if plans.len() != some.len() {
            return Err(Failure::error("the databases were not checked", "the agent's answer is incomplete"));
        }
        for (row, plan) in some.iter_mut().zip(plans) {
            record(row, plan);
        }
    }
    Ok(())
}

fn record(row: &mut Row, found: v1::AdoptionPlan) {
    for obstacle in found.obstacles {
        row.refuse(obstacle);
    }
    row.warnings.extend(found.warnings);
    row.plan = Some(Plan {
        domains: row.plan.take().unwrap_or_default().domains,
        size_bytes: found.size_bytes,
        migration: found.migration,
        schema_version: found.schema_version,
        drift_count: found.drift_count,
        drift: found.drift,
        logins: found.logins,
        changes: found.changes,
    });
}

/// The dry run's output, up to the warnings. A wide page has a line for each database.
pub(super) fn page(rows: &[Row], is_wide: bool) -> Page {
    databases_page(rows, is_wide)
        .and(tenants_page(rows, is_wide))
        .and(findings("Changes", rows, |row| {
            row.plan.as_ref().map(|plan| plan.changes.as_slice()).unwrap_or_default()
        }))
        .and(findings("Drift", rows, |row| {
            row.plan.as_ref().map(|plan| plan.drift.as_slice()).unwrap_or_default()
        }))
}

fn databases_page(rows: &[Row], is_wide: bool) -> Page {
    let keyed = rows.iter().enumerate().map(|(at, row)| ((is_wide.then_some(at), cells(row)), row));
    let lines = grouped(keyed).into_iter().map(|((_, cells), rows)| {
        let size: Option<u64> = rows.iter().map(|row| row.plan.as_ref()?.size_bytes).sum();
        let mut line = vec![some_of(&rows), size.map(bytes).unwrap_or_default()];
        line.extend(cells);
        line
    });
    table(
        [wrap("DATABASES"), col("SIZE"), cut("MIGRATION"), col("DRIFT"), cut("LOGINS"), col("RESULT")],
        lines,
    )
}

/// The cells from MIGRATION to RESULT.
fn cells(row: &Row) -> [String; 4] {
    let Some(plan) = row.plan.as_ref().filter(|_| row.result != Outcome::Skipped) else {
        return ["", "", "", "a tenant"].map(str::to_owned);
    };
    let drift = match plan.drift_count {
        None => NOT_CHECKED.to_owned(),
        Some(0) => "none".to_owned(),
        Some(1) => "1 object".to_owned(),
        Some(count) => format!("{count} objects"),
    };
    let result = if row.result == Outcome::Refused { "refused" } else { "ready" };
    [plan.migration.clone(), drift, plan.logins.join(", "), result.to_owned()]
}

/// The slugs and domains that the databases get.
pub(super) fn tenants_page(rows: &[Row], is_wide: bool) -> Page {
    let line = |row: &Row| {
        let domains = row.plan.as_ref().map(|plan| plan.domains.join(", "));
        vec![row.database.clone(), row.slug.clone(), domains.unwrap_or_default()]
    };
    let new = rows.iter().filter(|row| matches!(row.result, Outcome::Ready | Outcome::Done));
    let mut lines: Vec<Vec<String>> = new.map(line).collect();
    if lines.is_empty() {
        return Page::default();
    }
    let hidden = if is_wide { 0 } else { lines.len().saturating_sub(TENANTS_SHOWN) };
    lines.truncate(lines.len() - hidden);
    let page = table([col("DATABASE"), col("TENANT"), wrap("DOMAINS")], lines);
    match hidden {
        0 => page,
        hidden => page.over(format!("and {hidden} more; -o wide shows all")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_databases_share_a_line_unless_the_page_is_wide() {
        let rows =
            [("a", "V2", ""), ("b", "V1", "not UTF8"), ("c", "V2", "")].map(|(name, migration, obstacle)| {
                let mut row = Row::new(name, name);
                let found = v1::AdoptionPlan {
                    size_bytes: Some(1024),
                    migration: migration.to_owned(),
                    drift_count: obstacle.is_empty().then_some(0),
                    logins: vec!["app".to_owned()],
                    obstacles: obstacle.lines().map(str::to_owned).collect(),
                    ..Default::default()
                };
                record(&mut row, found);
                row
            });
        let expected = "\
DATABASES  SIZE     MIGRATION  DRIFT        LOGINS  RESULT
a, c       2.0 KiB  V2         none         app     ready
b          1.0 KiB  V1         not checked  app     refused";
        assert_eq!(databases_page(&rows, false).plain(), expected);
        assert_eq!(databases_page(&rows, true).plain().lines().count(), 4);
    }
}
