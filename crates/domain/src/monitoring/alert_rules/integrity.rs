//! The alerts about damaged databases and overdue integrity checks.

use super::AlertEvaluation;
use crate::group::external::features::{self, Feature};
use crate::group::integrity::{CAPABILITY, Reports, is_hosted};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::monitoring::alert::Kind;

/// Adds the alerts about damage and overdue checks to an evaluation.
pub fn evaluate(evaluation: &mut AlertEvaluation, state: &State, reports: &Reports, now: Stamp) {
    for (member, damaged) in &state.damage {
        let details = damaged.iter().map(|(database, damage)| format!("{database}: {}", damage.detail));
        evaluation.say_all(Kind::DataDamaged, member.as_str(), &details.collect::<Vec<_>>());
    }
    let groups = state.groups.values();
    let checked = groups.filter(|group| !features::lacks(state, &group.name, Feature::IntegrityChecks));
    let members = checked.flat_map(|group| &group.members);
    for member in members.filter(|member| member.facts.steps.contains(CAPABILITY)) {
        let name = &member.name;
        let Some(report) = reports.of(name, now) else {
            evaluation.cannot_tell(Kind::IntegrityCheckOverdue, name.as_str());
            continue;
        };
        let overdue =
            report.iter().filter(|(database, check)| check.is_overdue && is_hosted(state, name, database));
        let details: Vec<String> = overdue
            .map(|(database, check)| {
                let why = check.error.as_deref().unwrap_or("its check has not finished");
                format!("{database}: {why}")
            })
            .collect();
        if !details.is_empty() {
            evaluation.say_all(Kind::IntegrityCheckOverdue, name.as_str(), &details);
        }
    }
}
