//! Detects findings that come back after a repair, so that the agent can log one warning for each finding.

use std::collections::BTreeMap;

use reeve_domain::tenant::isolation::ObservedFinding;

/// For each open finding that the agent repairs automatically, the number of rounds in which it appeared.
#[derive(Debug, Default)]
pub struct FailedRepairs(BTreeMap<ObservedFinding, u32>);

impl FailedRepairs {
    /// Adds one to the count of each finding in `found`, and returns the findings that appear for the second time.
    /// The automatic repair of such a finding did not last, so an operator must investigate.
    pub fn note<'a>(
        &mut self,
        found: &[&'a ObservedFinding],
        is_open: impl Fn(&ObservedFinding) -> bool,
    ) -> Vec<&'a ObservedFinding> {
        self.0.retain(|one, _| is_open(one));
        let mut again = Vec::new();
        for one in found {
            let times = self.0.entry((*one).clone()).or_default();
            *times += 1;
            if *times == 2 {
                again.push(*one);
            }
        }
        again
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::tenant::isolation::Rule;

    use super::*;

    #[test]
    fn a_finding_that_reappears_after_a_repair_is_reported_only_once() {
        let one = ObservedFinding {
            rule: Rule::Grant,
            tenant: None,
            subject: "database house: CONNECT to PUBLIC".to_owned(),
            detail: String::new(),
        };
        let mut failed = FailedRepairs::default();
        assert!(
            failed.note(&[&one], |_| true).is_empty(),
            "a finding is not reported before its first repair"
        );
        assert!(failed.note(&[], |_| true).is_empty());
        assert_eq!(failed.note(&[&one], |_| true), [&one], "an open finding that is found again is reported");
        assert!(failed.note(&[&one], |_| true).is_empty(), "a finding is reported only once");
        assert!(failed.note(&[], |_| false).is_empty());
        assert!(
            failed.note(&[&one], |_| true).is_empty(),
            "the count restarts after the finding was resolved"
        );
        assert_eq!(failed.note(&[&one], |_| true), [&one]);
    }
}
