//! The compliance report, as the API shows it.

use reeve_domain::Tenant;
use reeve_domain::compliance::{Check, Outcome, TenantReport};

use super::time::timestamp;
use reeve_proto::v1;
use reeve_proto::v1::tenant_compliance::{Access, Authorized, Location};

/// One check of the report.
pub fn check(check: Check) -> v1::ComplianceCheck {
    let result = match check.outcome {
        Outcome::Passed => v1::compliance_check::Outcome::Passed,
        Outcome::Failed => v1::compliance_check::Outcome::Failed,
        Outcome::NotChecked => v1::compliance_check::Outcome::NotChecked,
    };
    v1::ComplianceCheck { name: check.name.to_owned(), result: result as i32, evidence: check.evidence }
}

/// The report on one tenant.
pub fn tenant(tenant: &Tenant, report: TenantReport<'_>) -> v1::TenantCompliance {
    let locations = report.locations.into_iter().map(|place| Location {
        kind: place.kind.to_owned(),
        name: place.name,
        region: place.region.map(|region| region.to_string()).unwrap_or_default(),
        detail: place.detail,
    });
    let accesses = report.accesses.into_iter().map(|access| Access {
        actor: access.actor,
        action: access.action,
        count: access.count,
        first_time: Some(timestamp(access.first)),
        last_time: Some(timestamp(access.last)),
    });
    let authorized = report.authorized.into_iter().map(|principal| Authorized {
        actor: principal.id.clone(),
        role: principal.role.as_str().to_owned(),
    });
    v1::TenantCompliance {
        tenant_id: tenant.id.to_string(),
        slug: tenant.slug.to_string(),
        display_name: tenant.display_name.clone(),
        regions: tenant.regions.iter().map(ToString::to_string).collect(),
        checks: report.checks.into_iter().map(check).collect(),
        locations: locations.collect(),
        accesses: accesses.collect(),
        authorized: authorized.collect(),
    }
}
