//! Divides a rollout's tenants into waves.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::region_of;
use super::watch::Ranks;
use crate::ids::TenantId;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// The maximum number of wave rules in one request. It also limits the number of waves that those rules produce.
pub const WAVES_MAX: usize = 64;

/// Selects the tenants of the first wave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Canary {
    Count(u32),
    Tenants(Vec<TenantId>),
}

/// Selects the tenants of the next wave or waves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum WaveRule {
    /// A cumulative percentage. Together with the earlier waves, this wave covers the given percentage of the
    /// rollout's tenants.
    Percent(u32),
    Region(Name),
    Label(String, String),
    EachRegion,
    EachValue(String),
}

impl WaveRule {
    /// Reads `25%`, `region=NAME`, `KEY=VALUE`, `region` or `label:KEY`.
    pub fn parse(text: &str) -> Result<WaveRule, String> {
        let text = text.trim();
        let (is_label, rest) = text.strip_prefix("label:").map_or((false, text), |rest| (true, rest));
        match rest.split_once('=') {
            Some(("region", name)) if !is_label => {
                Name::parse(name).map(WaveRule::Region).map_err(|e| e.to_string())
            }
            Some((key, value)) if !key.is_empty() => Ok(WaveRule::Label(key.to_owned(), value.to_owned())),
            None if is_label && !rest.is_empty() => Ok(WaveRule::EachValue(rest.to_owned())),
            None if rest.eq_ignore_ascii_case("region") => Ok(WaveRule::EachRegion),
            _ => {
                let percent = rest.strip_suffix('%').and_then(|number| number.trim().parse().ok());
                let percent = percent.filter(|percent| (1..=100).contains(percent));
                let forms = "a wave is 1% to 100%, region=NAME, KEY=VALUE, region or label:KEY";
                percent.map(WaveRule::Percent).ok_or_else(|| forms.to_owned())
            }
        }
    }
}

/// The waves, with their names. The last wave takes the remaining tenants, and is the only one that may be empty.
pub(super) struct Division<'a> {
    pub(super) waves: Vec<(String, Vec<&'a Tenant>)>,
    pub(super) has_canary: bool,
    left: Vec<&'a Tenant>,
}

pub(super) fn divide<'a>(
    state: &State,
    mut tenants: Vec<&'a Tenant>,
    canary: &Canary,
    rules: &[WaveRule],
    ranks: &Ranks,
) -> Result<Division<'a>, Refusal> {
    // Put active tenants with no running operation first, because a canary should have traffic and be able to start
    // at once. Apart from that, tenants stay in id order. Ids are random, so each wave is spread over the groups.
    tenants.sort_by_key(|tenant| (tenant.status != Status::Active, tenant.operation.is_some()));
    let total = tenants.len();
    let mut division = Division { waves: Vec::new(), has_canary: false, left: tenants };
    match canary {
        Canary::Count(count) => {
            ranks.put_first(&mut division.left, *count as usize);
            division.take_first("canary".to_owned(), *count as usize);
        }
        Canary::Tenants(ids) => {
            let is_left = |id: &&TenantId| division.left.iter().any(|tenant| tenant.id == **id);
            if let Some(id) = ids.iter().find(|id| total > 0 && !is_left(id)) {
                let slug = &state.tenant(id)?.slug;
                let why = format!(
                    "this rollout does not migrate {slug}: it is pinned, up to date, or not among the selected \
                     tenants of the channel; name another"
                );
                return Err(Refusal::field("canary_tenants", why));
            }
            division.take("canary".to_owned(), |tenant| ids.contains(&tenant.id));
        }
    }
    division.has_canary = !division.waves.is_empty();
    for rule in rules {
        division.apply(state, rule, total)?;
    }
    if division.waves.len() > WAVES_MAX + 1 {
        let why = format!("come to {} waves; at most {WAVES_MAX} are allowed", division.waves.len());
        return Err(Refusal::field("waves", why));
    }
    let rest = std::mem::take(&mut division.left);
    division.waves.push(("rest".to_owned(), rest));
    if division.has_canary {
        ranks.add_busy_canary(&mut division.waves);
    }
    Ok(division)
}

impl<'a> Division<'a> {
    fn apply(&mut self, state: &State, rule: &WaveRule, total: usize) -> Result<(), Refusal> {
        match rule {
            WaveRule::Percent(percent) => {
                let wanted = (total * *percent as usize).div_ceil(100);
                self.take_first(format!("{percent}%"), wanted.saturating_sub(total - self.left.len()));
            }
            WaveRule::Region(name) if !state.regions.contains_key(name) => {
                return Err(Refusal::RegionUnknown(name.clone()));
            }
            WaveRule::Region(name) => {
                self.take(format!("region={name}"), |t| region_of(state, t) == Some(name))
            }
            WaveRule::EachRegion => {
                for name in state.regions.keys() {
                    self.apply(state, &WaveRule::Region(name.clone()), total)?;
                }
            }
            WaveRule::Label(key, value) => {
                check_label(state, "waves", key, Some(value))?;
                self.take_label(key, value);
            }
            WaveRule::EachValue(key) => {
                check_label(state, "waves", key, None)?;
                let values = self.left.iter().filter_map(|tenant| tenant.labels.get(key));
                for value in values.cloned().collect::<BTreeSet<_>>() {
                    self.take_label(key, &value);
                }
            }
        }
        Ok(())
    }

    fn take_label(&mut self, key: &str, value: &String) {
        self.take(format!("{key}={value}"), |tenant| tenant.labels.get(key) == Some(value));
    }

    fn take_first(&mut self, name: String, count: usize) {
        let mut seen = 0;
        self.take(name, |_| {
            seen += 1;
            seen <= count
        });
    }

    fn take(&mut self, name: String, mut fits: impl FnMut(&Tenant) -> bool) {
        let wave: Vec<&'a Tenant> = self.left.extract_if(.., |tenant| fits(tenant)).collect();
        if !wave.is_empty() {
            self.waves.push((name, wave));
        }
    }
}

/// Refuses a label that no tenant has. A misspelt label in a wave rule would put every tenant into the last wave, and
/// a misspelt label in the selection would match no tenant.
pub(super) fn check_label(
    state: &State,
    field: &str,
    key: &str,
    value: Option<&String>,
) -> Result<(), Refusal> {
    let mut values = state.tenants.values().filter_map(|tenant| tenant.labels.get(key));
    if values.any(|found| value.is_none_or(|value| value == found)) {
        return Ok(());
    }
    let label = value.map_or(key.to_owned(), |value| format!("{key}={value}"));
    let why = format!("no tenant has the label {label}; `reeve tenant get TENANT` shows a tenant's labels");
    Err(Refusal::field(field, why))
}
