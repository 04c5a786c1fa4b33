//! The alerts about damaged databases and overdue integrity checks.

use super::AlertEvaluation;
use crate::group::external::features::{self, Feature};
use crate::group::integrity::{CAPABILITY, Reports, is_hosted};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::monitoring::alert::{Kind, Occurrence};

/// Adds the alerts about damage and overdue checks to an evaluation.
pub fn evaluate(evaluation: &mut AlertEvaluation, state: &State, reports: &Reports, now: Stamp) {
    for (member, damaged) in &state.damage {
        let details = damaged.iter().map(|(database, damage)| in_database(database, &damage.detail));
        evaluation.raise_each(Kind::DataDamaged, member.as_str(), &details.collect::<Vec<_>>());
    }
    let groups = super::groups_in_use(state);
    let checked = groups.filter(|group| !features::lacks(state, &group.name, Feature::IntegrityChecks));
    let members = checked.flat_map(|group| &group.members);
    for member in members.filter(|member| member.facts.steps.contains(CAPABILITY)) {
        let name = &member.name;
        let Some(report) = reports.of(name, now) else {
            evaluation.mark_unknown(Kind::IntegrityCheckOverdue, name.as_str());
            continue;
        };
        let overdue =
            report.iter().filter(|(database, check)| check.is_overdue && is_hosted(state, name, database));
        let details: Vec<Occurrence> = overdue
            .map(|(database, check)| {
                let why = check.error.as_deref().unwrap_or("its check has not finished");
                in_database(database, why)
            })
            .collect();
        if !details.is_empty() {
            evaluation.raise_each(Kind::IntegrityCheckOverdue, name.as_str(), &details);
        }
    }
}

/// Describes a problem in one database. `database` is a tenant's id, or `server` for data outside the tenants'
/// databases.
fn in_database(database: &str, what: &str) -> Occurrence {
    Occurrence { tenant: TenantId::parse(database).ok(), detail: format!("{database}: {what}") }
}
