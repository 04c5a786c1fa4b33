//! Keeps the members' reports of their integrity checks, and plans the commands that record the results in State.

use std::collections::{BTreeMap, BTreeSet};

use super::{Damage, FOUND_MAX, ReportDamage, SERVER, damage};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::values::Name;

/// A report that is older than this counts as missing.
const FRESH_MS: u64 = 60_000;

/// The status of the integrity checks of one database on one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// When the last complete check began. `None` if the database was never checked.
    pub checked: Option<Stamp>,
    /// The last complete check ran `amcheck` in addition to verifying the pages.
    pub has_amcheck: bool,
    pub damage: Option<String>,
    /// Why the last attempt did not finish.
    pub error: Option<String>,
    /// An extra check is waiting or running. A request or a failed read triggers such a check.
    pub is_pending: bool,
    /// No check has finished for twice the check interval.
    pub is_overdue: bool,
}

impl Check {
    /// Whether this check shows that the recorded damage is gone. It does if it began after the damage was recorded,
    /// and found no damage.
    pub fn ends(&self, damage: &Damage) -> bool {
        self.damage.is_none() && self.checked > Some(damage.since)
    }
}

/// One member's checks, by database.
pub type Report = BTreeMap<String, Check>;

/// Each member's last report, and when the leader received it.
#[derive(Clone, Debug, Default)]
pub struct Reports(BTreeMap<Name, (Stamp, Report)>);

impl Reports {
    /// Stores a report, and drops the reports of members that have stopped reporting.
    pub fn insert(&mut self, member: Name, report: Report, now: Stamp) {
        self.0.retain(|_, (at, _)| now.millis_since(*at) <= FRESH_MS);
        self.0.insert(member, (now, report));
    }

    /// A member's report, if it is recent.
    pub fn of(&self, member: &Name, now: Stamp) -> Option<&Report> {
        let (at, report) = self.0.get(member)?;
        (now.millis_since(*at) <= FRESH_MS).then_some(report)
    }
}

/// The commands that record new damage in State, and clear damage that has ended.
///
/// Damage is cleared by a clean check that began after the damage was found. It is also cleared when the database or
/// the member leaves the group.
pub fn plan(state: &State, reports: &Reports, now: Stamp) -> Vec<ReportDamage> {
    let members: BTreeSet<&Name> = reports.0.keys().chain(state.damage.keys()).collect();
    let changes = members.into_iter().map(|member| {
        let report = reports.of(member, now);
        let found = report.into_iter().flatten().filter_map(|(database, check)| {
            let detail = check.damage.as_ref()?;
            let is_known = damage(state, member, database).is_some_and(|known| known.detail == *detail);
            (!is_known && is_hosted(state, member, database)).then(|| (database.clone(), detail.clone()))
        });
        let known = state.damage.get(member).into_iter().flatten();
        let ended = known.filter(|(database, known)| {
            let check = report.and_then(|report| report.get(*database));
            check.is_some_and(|check| check.ends(known)) || !is_hosted(state, member, database)
        });
        ReportDamage {
            member: member.clone(),
            found: found.take(FOUND_MAX).collect(),
            ended: ended.map(|(database, _)| database.clone()).collect(),
        }
    });
    changes.filter(|change| !change.found.is_empty() || !change.ended.is_empty()).collect()
}

pub(crate) fn is_hosted(state: &State, member: &Name, database: &str) -> bool {
    let tenant = TenantId::parse(database).ok();
    let tenant = tenant.and_then(|id| state.tenants.get(&id));
    state.group_of_agent(member).is_some_and(|group| {
        database == SERVER || tenant.is_some_and(|tenant| tenant.placement.group == group.name)
    })
}
