//! Adds accepted differences to the report of an evacuation (a drain, upgrade or recovery of a group). With
//! `accept_differences`, a tenant's data may be loaded on the new group even if the result differs from the original.

use reeve_convert as convert;
use reeve_domain::State;
use reeve_domain::machine::frozen_text::ACCEPTED;
use reeve_domain::relocation::evacuation::{Evacuation, Progress};
use reeve_domain::values::Name;
use reeve_proto::v1;

/// The size limit for one tenant's list of differences. It is small because a report has up to 2,000 tenants.
const LISTED_BYTES_MAX: usize = 1_200;

/// Converts an evacuation to its wire form. If a tenant finished with accepted differences, they are shown in the
/// tenant's `error` field, so that the operator notices them.
pub(super) fn evacuation(state: &State, group: &Name, from: &Evacuation) -> v1::Evacuation {
    let mut report = convert::evacuation(state, group, from);
    for (shown, entry) in report.tenants.iter_mut().zip(&from.tenants) {
        if from.accept_differences.allows_definitions()
            && entry.progress == Progress::Done
            && let Some(id) = &entry.operation
        {
            shown.error = match state.operations.get(id) {
                Some(operation) => {
                    let proof = operation.steps.iter().flat_map(|step| &step.proof);
                    describe(proof, &shown.operation_id)
                }
                None => {
                    "differences were allowed, and the operation that would list them has expired".to_owned()
                }
            };
        }
    }
    report
}

/// Lists the accepted differences in the `proof` lines of an operation's steps. Empty if there are none.
fn describe<'a>(proof: impl Iterator<Item = &'a String>, operation: &str) -> String {
    let mut listed = String::new();
    for difference in proof.filter_map(|line| line.strip_prefix(ACCEPTED)) {
        if listed.len() > LISTED_BYTES_MAX {
            return format!("{listed}; `reeve op get {operation}` lists more");
        }
        listed += if listed.is_empty() { "accepted differences: " } else { "; " };
        listed += difference;
    }
    listed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_are_listed_and_a_long_list_points_to_the_operation() {
        let proof = ["accepted: a is missing", "loaded 5 rows", "accepted: b is missing"].map(str::to_owned);
        assert_eq!(describe(proof[1..2].iter(), "op_1"), "");
        assert_eq!(describe(proof.iter(), "op_1"), "accepted differences: a is missing; b is missing");
        let long = describe(proof.iter().cycle().take(900), "op_1");
        assert!(long.len() < 1_300 && long.ends_with("`reeve op get op_1` lists more"), "{long}");
    }
}
