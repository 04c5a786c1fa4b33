//! Changes a tenant's allowed regions, class, connection limit and quota. A change is refused if the tenant's existing
//! data would violate the new value.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::group::external::features::{self, Feature};
use crate::group::usage::CAPABILITY;
use crate::ids::{Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::move_tenant;
use crate::tenant::{self, Class, Tenant, Update, data_copies};
use crate::text::bytes_from_mib;
use crate::values::Name;

/// The smallest quota. An empty database is nearly this large, so a smaller value is probably in the wrong unit.
pub const QUOTA_BYTES_MIN: u64 = 8 << 20;
/// The most copies or tenants that a refusal names.
const NAMED_MAX: usize = 8;

/// How large a tenant's database may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    pub bytes: u64,
    /// Whether PostgreSQL refuses the tenant's inserts and updates at the quota. If false, there are only alerts.
    pub blocks_growth: bool,
}

impl Quota {
    /// Whether a database of this size has used at least 80% of the quota.
    pub fn is_near(self, size_bytes: u64) -> bool {
        size_bytes >= self.bytes / 5 * 4
    }

    pub fn is_reached(self, size_bytes: u64) -> bool {
        size_bytes >= self.bytes
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = if self.blocks_growth { "block" } else { "warn" };
        write!(f, "{} ({action})", bytes_from_mib(self.bytes))
    }
}

/// A tenant's entry in `State::tenant_limits`, created when its connection limit or quota is first changed. From then
/// on, the tenant's agent enforces both the limit and the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    pub quota: Option<Quota>,
}

/// A change of the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetQuota {
    /// `None` removes the quota.
    pub quota: Option<Quota>,
    /// The database's last size known to the Raft leader. The new quota is checked against this size. `None` skips
    /// that check, either because the size is unknown or because the caller accepts any size.
    pub size_bytes: Option<u64>,
}

/// A tenant update combined with changes to the tenant's limits. It is applied entirely or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    pub update: Update,
    /// The allowed regions, with the home region first.
    pub regions: Option<Vec<Name>>,
    pub class: Option<Class>,
    pub connections: Option<u32>,
    pub quota: Option<SetQuota>,
}

impl Set {
    pub(crate) fn summary(&self) -> String {
        let regions = |regions: &Vec<Name>| regions.iter().map(Name::as_str).collect::<Vec<_>>().join(" ");
        let quota = |set: SetQuota| set.quota.map_or_else(|| "none".to_owned(), |quota| quota.to_string());
        let parts = [
            self.regions.as_ref().map(|all| format!("regions {}", regions(all))),
            self.class.map(|class| format!("class {}", class.as_str())),
            self.connections.map(|limit| format!("connections {limit}")),
            self.quota.map(|set| format!("quota {}", quota(set))),
            Some(self.update.summary()).filter(|text| !text.is_empty()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// A tenant's quota.
pub fn quota_of(state: &State, tenant: &TenantId) -> Option<Quota> {
    state.tenant_limits.get(tenant)?.quota
}

/// The consequence of a quota that the database has already reached. `None` also if the quota is refused for another
/// reason.
pub fn consequence(state: &State, tenant: &TenantId, order: SetQuota) -> Option<Consequence> {
    let (tenant, quota) = (state.tenant(tenant).ok()?, order.quota?);
    check_quota(state, tenant, quota, None).ok()?;
    let size = order.size_bytes.filter(|size| is_newly_reached(state, tenant, quota, *size))?;
    let effect = match quota.blocks_growth {
        true => "refuse its inserts and updates",
        false => "raise an alert",
    };
    Some(Kind::QuotaReached.because(format!(
        "the database of {} has {} already, so a quota of {} would {effect} at once",
        tenant.slug,
        bytes_from_mib(size),
        bytes_from_mib(quota.bytes)
    )))
}

pub(crate) fn set(state: &mut State, at: Stamp, command: Set) -> Result<Change, Refusal> {
    let id = command.update.tenant.clone();
    let before = state.tenant(&id)?;
    before.check_etag(&command.update.etag)?;
    before.check_has_database()?;
    if let Some(regions) = &command.regions {
        check_regions(state, before, regions)?;
    }
    if command.class == Some(Class::Dedicated) && before.class != Class::Dedicated {
        check_alone(state, before)?;
    }
    if let Some(connections) = command.connections {
        if !(1..=1000).contains(&connections) {
            return Err(Refusal::field("tenant.limits.connections", "must be 1 to 1000"));
        }
        check_agents(state, before, "tenant.limits.connections")?;
    }
    if let Some(SetQuota { quota: Some(quota), size_bytes }) = command.quota {
        check_quota(state, before, quota, size_bytes)?;
    }

    if command.connections.is_some() || command.quota.is_some() {
        let limits = state.tenant_limits.entry(id.clone()).or_default();
        limits.quota = command.quota.map_or(limits.quota, |set| set.quota);
    }
    tenant::update(state, at, command.update)?;
    state.edit_tenant(&id, at, |tenant| {
        if let Some(regions) = command.regions {
            tenant.regions = regions;
        }
        tenant.class = command.class.unwrap_or(tenant.class);
        tenant.connections_max = command.connections.unwrap_or(tenant.connections_max);
        Ok(())
    })
}

fn check_regions(state: &State, tenant: &Tenant, regions: &[Name]) -> Result<(), Refusal> {
    if regions.is_empty() {
        return Err(Refusal::field("tenant.region_policy.home", "is required"));
    }
    if let Some(unknown) = regions.iter().find(|region| !state.regions.contains_key(*region)) {
        return Err(Refusal::RegionUnknown(unknown.clone()));
    }
    let is_removed = |region: &Name| tenant.regions.contains(region) && !regions.contains(region);
    if !tenant.regions.iter().any(is_removed) {
        return Ok(());
    }
    let left = data_copies::of(state, tenant).into_iter();
    let left = left.filter(|(region, _)| is_removed(region));
    let left: Vec<String> = left.map(|(region, what)| format!("{what} ({region})")).collect();
    if !left.is_empty() {
        let why = format!(
            "tenant {} has copies in a region that it would no longer allow: {}; move the tenant, and remove \
             those copies or wait until they expire",
            tenant.slug,
            named(left)
        );
        return Err(Refusal::field("tenant.region_policy", why));
    }
    // Refuse while an operation is open, because a move or a backup may already have chosen a group or store in a
    // region that is being removed.
    match state.open_operations().find(|open| open.tenant == tenant.id) {
        Some(open) => {
            Err(Refusal::OperationInProgress { tenant: tenant.id.clone(), operation: open.id.clone() })
        }
        None => Ok(()),
    }
}

fn check_alone(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    if let Some(operation) = &tenant.operation {
        return Err(Refusal::OperationInProgress { tenant: tenant.id.clone(), operation: operation.clone() });
    }
    let group = &tenant.placement.group;
    let others = state.tenants.values().filter(|other| {
        other.id != tenant.id
            && (other.placement.group == *group || move_tenant::involves(state, &other.id, group))
    });
    let mut others: Vec<String> = others.map(|other| other.slug.to_string()).collect();
    if others.is_empty() {
        return Ok(());
    }
    others.sort();
    let why = format!(
        "tenant {0} shares group {group} with {1}; first move it to an empty group with `reeve tenant move {0} --to GROUP`",
        tenant.slug,
        named(others)
    );
    Err(Refusal::field("tenant.class", why))
}

fn check_quota(state: &State, tenant: &Tenant, quota: Quota, size_bytes: Option<u64>) -> Result<(), Refusal> {
    if quota.bytes < QUOTA_BYTES_MIN {
        let why = format!("must be at least {}", bytes_from_mib(QUOTA_BYTES_MIN));
        return Err(Refusal::field("tenant.quota", why));
    }
    if quota.blocks_growth {
        features::require_for(state, tenant, Feature::BlockingQuotas, "tenant.quota")?;
    }
    check_agents(state, tenant, "tenant.quota")?;
    match size_bytes.filter(|size| is_newly_reached(state, tenant, quota, *size)) {
        Some(size) => {
            let why = format!(
                "the database of {} on group {} has {} already; choose a larger quota, or add --force",
                tenant.slug,
                tenant.placement.group,
                bytes_from_mib(size)
            );
            Err(Refusal::field("tenant.quota", why))
        }
        None => Ok(()),
    }
}

/// Whether the database has reached a quota that is stricter than its present one.
fn is_newly_reached(state: &State, tenant: &Tenant, quota: Quota, size_bytes: u64) -> bool {
    let is_looser = quota_of(state, &tenant.id)
        .is_some_and(|before| quota.bytes >= before.bytes && (before.blocks_growth || !quota.blocks_growth));
    quota.is_reached(size_bytes) && !is_looser
}

fn check_agents(state: &State, tenant: &Tenant, field: &str) -> Result<(), Refusal> {
    match old_agent(state, state.group(&tenant.placement.group)?) {
        Some(why) => Err(Refusal::field(field, why)),
        None => Ok(()),
    }
}

/// Why a group cannot apply a quota or a changed connection limit. The standbys' agents are checked too, because any
/// standby may be promoted.
pub(crate) fn old_agent(state: &State, group: &Group) -> Option<String> {
    group.missing_capability(state, CAPABILITY, "to apply a quota or a changed connection limit")
}

fn named(mut all: Vec<String>) -> String {
    if all.len() > NAMED_MAX {
        let more = all.split_off(NAMED_MAX).len();
        all.push(format!("and {more} more"));
    }
    all.join(", ")
}
