//! Converts the findings of isolation checks.

use std::collections::BTreeSet;

use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::machine::stored_text;
use reeve_domain::tenant::isolation::{self, CheckCoverage, Finding, OPEN_MAX, ObservedFinding, Rule};
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State, TenantId};

use crate::text::plain;
use crate::{BadField, time};
use reeve_proto::v1;

pub fn finding(state: &State, from: &Finding) -> v1::Finding {
    let severity = match from.rule.severity() {
        isolation::Severity::Warning => v1::finding::Severity::Warning,
        isolation::Severity::Critical => v1::finding::Severity::Critical,
    };
    let tenant = from.tenant.as_ref();
    let slug = tenant.and_then(|id| state.tenants.get(id)).map(|t| t.slug.to_string());
    v1::Finding {
        id: from.id.to_string(),
        rule: from.rule.code().to_owned(),
        severity: severity as i32,
        agent: from.agent.to_string(),
        group: from.group.to_string(),
        tenant_id: tenant.map(ToString::to_string).unwrap_or_default(),
        tenant_slug: slug.unwrap_or_default(),
        subject: stored_text::finding_subject(&from.subject),
        detail: from.detail.clone(),
        open_time: Some(time::timestamp(from.opened)),
        close_time: from.closed.map(time::timestamp),
        times: from.times,
        mod_revision: from.modified.0,
    }
}

/// The time since the last isolation check of a group's primary, and the number of open findings in the group.
pub fn audited(
    state: &State,
    group: &Name,
    agent: &Name,
    liveness: &AgentLiveness,
    now: Stamp,
) -> v1::Audited {
    let last = liveness.agents.get(agent).and_then(|seen| seen.audited);
    let open = state.findings.values().filter(|f| f.is_open() && &f.group == group);
    v1::Audited {
        agent: agent.to_string(),
        group: group.to_string(),
        last_round: last.map(|at| time::millis(now.millis_since(at))),
        open_findings: open.count() as u32,
        not_checked: isolation::not_checked(state, group).iter().map(ToString::to_string).collect(),
    }
}

/// Converts a finding of an agent's isolation check.
pub fn found(from: &ObservedFinding) -> v1::FoundFinding {
    v1::FoundFinding {
        rule: from.rule.code().to_owned(),
        tenant_id: from.tenant.as_ref().map(ToString::to_string).unwrap_or_default(),
        subject: from.subject.clone(),
        detail: from.detail.clone(),
    }
}

/// Reads the findings of an agent's isolation check.
pub fn found_from_wire(wire: Vec<v1::FoundFinding>) -> Result<Vec<ObservedFinding>, BadField> {
    if wire.len() > OPEN_MAX {
        return Err(BadField::new(
            "findings.found",
            format!("has {}; at most {OPEN_MAX} are allowed", wire.len()),
        ));
    }
    let read = wire.into_iter().enumerate().map(|(i, one)| {
        let rule = Rule::parse(&one.rule).ok_or_else(|| {
            BadField::new(format!("findings.found[{i}].rule"), "must be F1 to F17, P1 or P2")
        })?;
        let tenant = match one.tenant_id.as_str() {
            "" => None,
            id => Some(
                TenantId::parse(id)
                    .map_err(|e| BadField::new(format!("findings.found[{i}].tenant_id"), e))?,
            ),
        };
        Ok(ObservedFinding { rule, tenant, subject: plain(&one.subject), detail: plain(&one.detail) })
    });
    read.collect()
}

/// Converts the coverage of an isolation check.
pub fn scope(from: &CheckCoverage) -> v1::session_request::Scope {
    let ids = |all: &BTreeSet<TenantId>| all.iter().map(ToString::to_string).collect();
    v1::session_request::Scope {
        truncated: from.truncated,
        half_done: ids(&from.half_done),
        inside: ids(&from.inside),
        probed: ids(&from.probed),
    }
}

/// Reads the coverage of an isolation check.
///
/// If `wire` is `None`, the check counts as complete, except that it probed no logins and did not look inside any
/// database.
pub fn scope_from_wire(wire: Option<v1::session_request::Scope>) -> Result<CheckCoverage, BadField> {
    let wire = wire.unwrap_or_default();
    let read = |field: &str, all: Vec<String>| -> Result<BTreeSet<TenantId>, BadField> {
        let read = all.iter().enumerate().map(|(i, id)| {
            let bad = |error| BadField::new(format!("findings.scope.{field}[{i}]"), error);
            TenantId::parse(id).map_err(bad)
        });
        read.collect()
    };
    Ok(CheckCoverage {
        truncated: wire.truncated,
        half_done: read("half_done", wire.half_done)?,
        inside: read("inside", wire.inside)?,
        probed: read("probed", wire.probed)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_a_finding_are_replaced() {
        let reported = v1::FoundFinding {
            rule: "F13".to_owned(),
            subject: "function \u{202e}x".to_owned(),
            detail: "of \u{1b}c".to_owned(),
            ..Default::default()
        };
        let found = found_from_wire(vec![reported]).unwrap();
        assert_eq!((found[0].subject.as_str(), found[0].detail.as_str()), ("function ?x", "of ?c"));
    }
}
