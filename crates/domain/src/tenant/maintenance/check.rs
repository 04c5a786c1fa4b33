//! Combines the integrity reports of a group's members into the result of one tenant's integrity check.

use super::{Outcome, TenantResult};
use crate::group::Member;
use crate::group::external::features::{self, Feature};
use crate::group::integrity::Reports;
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::tenant::Tenant;

const DAMAGED: &str = "DATA_DAMAGED";
const NOT_CHECKED: &str = "NOT_CHECKED";

/// The status of a requested check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pending,
    /// A member has no result for the request, for example after its agent restarted.
    /// The check must be requested again.
    Lost,
    Ended(TenantResult),
}

/// One member's answer.
enum Answer {
    Pending,
    Lost,
    Intact,
    Damaged(String),
    NotChecked(String),
}

/// The verdict on the check requested at `requested`.
/// `is_unanswered` returns true for a member whose last report is older than the request.
pub fn verdict(
    state: &State,
    tenant: &Tenant,
    reports: &Reports,
    (requested, now): (Stamp, Stamp),
    is_unanswered: impl Fn(&Member) -> bool,
) -> Verdict {
    let failed = |code, detail: &str| Verdict::Ended(TenantResult::new(Outcome::Failed, code, detail));
    let Some(group) = state.groups.get(&tenant.placement.group) else {
        return Verdict::Pending;
    };
    if let Some(why) = features::obstacle(state, &group.name, Feature::IntegrityChecks) {
        return failed(NOT_CHECKED, &why);
    }
    let answer = |member: &Member| {
        if let Some(why) = member.never_reported(state) {
            return Answer::NotChecked(why);
        }
        if state.is_silent(&member.name) {
            return Answer::NotChecked("its agent does not report".to_owned());
        }
        let Some(report) = reports.of(&member.name, now).filter(|_| !is_unanswered(member)) else {
            return Answer::Pending;
        };
        let Some(check) = report.get(tenant.id.as_str()) else {
            return Answer::Lost;
        };
        match (&check.damage, &check.error) {
            _ if check.is_pending => Answer::Pending,
            (Some(damage), _) => Answer::Damaged(damage.clone()),
            (None, Some(error)) => Answer::NotChecked(error.clone()),
            (None, None) if check.checked >= Some(requested) => Answer::Intact,
            (None, None) => Answer::Lost,
        }
    };
    let (mut intact, mut damaged, mut unchecked, mut is_lost) = (Vec::new(), Vec::new(), Vec::new(), false);
    for member in group.servers(state) {
        let name = &member.name;
        match answer(member) {
            Answer::Pending => return Verdict::Pending,
            Answer::Lost => is_lost = true,
            Answer::Intact => intact.push(name.to_string()),
            Answer::Damaged(what) => damaged.push(format!("damaged on {name}: {what}")),
            Answer::NotChecked(why) => unchecked.push(format!("not checked on {name}: {why}")),
        }
    }
    if !damaged.is_empty() {
        return failed(DAMAGED, &[damaged, unchecked].concat().join("; "));
    }
    if !unchecked.is_empty() {
        return failed(NOT_CHECKED, &unchecked.join("; "));
    }
    if is_lost || intact.is_empty() {
        return Verdict::Lost;
    }
    let detail = format!("intact on {}", intact.join(", "));
    Verdict::Ended(TenantResult::new(Outcome::Done, "", &detail))
}
