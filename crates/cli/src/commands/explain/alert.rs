//! Explains an alert by looking up its name in the index of the runbooks.

use serde::Serialize;

use crate::output::{Page, Show, pairs};

/// The index of the runbooks. Its table has rows such as `| [SYMPTOM](PAGE) | [ALERT](PAGE#SECTION), … |`.
const INDEX: &str = include_str!("../../../../../docs/runbooks/README.md");

#[derive(Debug, Serialize)]
pub(super) struct Alert {
    alert: &'static str,
    symptom: &'static str,
    runbook: String,
}

/// Looks up an alert by name, ignoring case.
pub(super) fn find(name: &str) -> Option<Alert> {
    INDEX.lines().filter(|line| line.starts_with("| [")).find_map(|row| {
        let mut links = row.split('[').filter_map(|link| link.split_once(')')?.0.split_once("]("));
        let (symptom, _) = links.next()?;
        let (alert, page) = links.find(|(alert, _)| alert.eq_ignore_ascii_case(name))?;
        Some(Alert { alert, symptom, runbook: format!("docs/runbooks/{page}") })
    })
}

impl Show for Alert {
    fn page(&self) -> Page {
        pairs([
            ("alert", self.alert.to_owned()),
            ("symptom", self.symptom.to_owned()),
            ("runbook", self.runbook.clone()),
            ("details", "`reeve alert ls` lists the registry's open alerts".to_owned()),
        ])
    }

    fn names(&self) -> Vec<String> {
        vec![self.alert.to_owned()]
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::monitoring::alert::Kind;

    use super::*;

    #[test]
    fn alerts_of_the_registry_and_of_prometheus_are_explained() {
        for name in Kind::ALL.map(Kind::name).into_iter().chain(["RegistryNoLeader"]) {
            assert_eq!(find(&name.to_uppercase()).map(|found| found.alert), Some(name));
        }
        let found = find("AgentSilent").unwrap();
        assert_eq!(found.symptom, "An agent is down or cut off");
        assert_eq!(found.runbook, "docs/runbooks/agent-down.md#no-heartbeats");
        assert!(find("Agent").is_none());
    }
}
