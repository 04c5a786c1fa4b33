//! Converts the reports and the results of integrity checks.

use reeve_domain::group::external::features::{self, Feature};
use reeve_domain::group::integrity::{self, Check, DETAIL_BYTES_MAX, Report, SERVER};
use reeve_domain::group::{Group, Member};
use reeve_domain::{Stamp, State, Tenant, TenantId};

use crate::text::plain;
use crate::time;
use reeve_proto::v1::{self, database_integrity};

/// Reads an agent's report, which arrived at `now`. Databases that Reeve does not manage are left out.
pub fn report_from_wire(wire: &v1::IntegrityReport, now: Stamp) -> Report {
    let known = wire.databases.iter();
    let known = known.filter(|(name, _)| *name == SERVER || TenantId::parse(name).is_ok());
    let checks = known.map(|(name, wire)| {
        let age = wire.age.as_ref().and_then(time::length);
        let age_ms = age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let check = Check {
            checked: age_ms.map(|age_ms| Stamp(now.0.saturating_sub(age_ms))),
            has_amcheck: wire.amcheck,
            damage: detail(&wire.damage),
            error: detail(&wire.error),
            is_pending: wire.pending,
            is_overdue: wire.overdue,
        };
        (name.clone(), check)
    });
    checks.collect()
}

fn detail(text: &str) -> Option<String> {
    let mut text = plain(text);
    while text.len() > DETAIL_BYTES_MAX {
        text.pop();
    }
    (!text.is_empty()).then_some(text)
}

/// The result of the integrity check of a tenant's database on a member.
///
/// If `tenant` is `None`, the result covers the server's other data, such as the shared catalogs.
pub fn database(
    state: &State,
    group: &Group,
    member: &Member,
    tenant: Option<&Tenant>,
    report: Option<&Report>,
) -> v1::DatabaseIntegrity {
    let name = tenant.map_or(SERVER, |tenant| tenant.id.as_str());
    let check = report.and_then(|report| report.get(name));
    let damage = integrity::damage(state, &member.name, name);
    // The agent's report may show damage that the replicated State has not recorded yet.
    let found = damage.map(|damage| damage.detail.as_str());
    let found = found.or(check.and_then(|check| check.damage.as_deref()));
    // State may still record old damage although the latest check found no damage. In that case, show the check as
    // pending until State is updated. Otherwise the caller would think that the latest check found the damage.
    let is_ending = check.zip(damage).is_some_and(|(check, damage)| check.ends(damage));
    let gap = match check {
        _ if features::lacks(state, &group.name, Feature::IntegrityChecks) => {
            Some("page checksums and amcheck are the provider's responsibility")
        }
        _ if member.never_reported(state).is_some() => Some("its agent has not reported since it joined"),
        _ if report.is_none() => Some("its agent does not report"),
        Some(check) if check.error.is_some() => check.error.as_deref(),
        Some(check) if check.is_overdue => Some("its check is overdue"),
        Some(check) if check.checked.is_some() => None,
        _ => Some("its first check has not finished"),
    };
    let (result, detail) = match (found, gap) {
        (Some(found), _) => (database_integrity::State::Damaged, found),
        (None, Some(gap)) => (database_integrity::State::NotChecked, gap),
        (None, None) => (database_integrity::State::Intact, ""),
    };
    v1::DatabaseIntegrity {
        member: member.name.to_string(),
        primary: member.name == group.primary,
        tenant_id: tenant.map(|tenant| tenant.id.to_string()).unwrap_or_default(),
        slug: tenant.map(|tenant| tenant.slug.to_string()).unwrap_or_default(),
        state: result.into(),
        detail: detail.to_owned(),
        check_time: check.and_then(|check| check.checked).map(time::timestamp),
        amcheck: check.is_some_and(|check| check.has_amcheck),
        pending: is_ending || check.is_some_and(|check| check.is_pending),
        damage_time: damage.map(|damage| time::timestamp(damage.since)),
    }
}
