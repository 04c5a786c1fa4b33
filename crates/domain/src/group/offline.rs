//! Offline sites. A site is a group together with the services that run next to it. An offline site keeps working for
//! a limited time while it is cut off from the registry.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::access::principal;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The largest allowed `limit_ms`.
pub const LIMIT_MS_MAX: u64 = 30 * 86_400_000;
/// The most services that one site may have.
pub const SERVICES_MAX: usize = 100;

/// The settings of one group's offline site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// How long the site keeps working without the registry.
    pub limit_ms: u64,
    /// The services at the site. A service may save a tenant's address and password if the tenant is on this group and
    /// within the service's scope.
    pub services: BTreeSet<Name>,
}

/// Replaces a group's offline settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    pub group: Name,
    /// `None` turns offline operation off.
    pub site: Option<Site>,
}

impl Set {
    /// Describes the change for its audit record.
    pub(crate) fn summary(&self) -> String {
        let Some(site) = &self.site else {
            return "off".to_owned();
        };
        let services: Vec<&str> = site.services.iter().map(Name::as_str).collect();
        format!("{} s, services [{}]", site.limit_ms / 1_000, services.join(" "))
    }
}

/// Stores or removes a group's offline settings.
pub fn set(state: &mut State, command: Set) -> Result<Change, Refusal> {
    state.group(&command.group)?;
    if state.offline_sites.get(&command.group) == command.site.as_ref() {
        return Ok(Change::none());
    }
    let change = Change::group(&command.group);
    let Some(site) = command.site else {
        state.offline_sites.remove(&command.group);
        return Ok(change);
    };
    if !(1_000..=LIMIT_MS_MAX).contains(&site.limit_ms) {
        return Err(Refusal::field("limit", "must be between 1 s and 30 days"));
    }
    let is_enrolled = |name: &Name| {
        let principal = state.principals.get(&service_principal(state, name));
        principal.is_some_and(|principal| !principal.revoked)
    };
    if let Some(name) = site.services.iter().find(|name| !is_enrolled(name)) {
        let why = format!(
            "service {name} is not enrolled, or was revoked; `reeve principal ls` lists the services"
        );
        return Err(Refusal::field("services", why));
    }
    state.offline_sites.insert(command.group, site);
    Ok(change)
}

/// The groups whose site includes this agent or service, each with its limit in milliseconds.
pub fn limits_of<'a>(state: &'a State, principal: &str) -> Vec<(&'a Name, u64)> {
    let is_at = |group: &Name, site: &Site| {
        let mut members = state.groups.get(group).into_iter().flat_map(|g| &g.members);
        members.any(|member| principal::agent_principal(state, &member.name) == principal)
            || site.services.iter().any(|name| service_principal(state, name) == principal)
    };
    let sites = state.offline_sites.iter().filter(|(group, site)| is_at(group, site));
    sites.map(|(group, site)| (group, site.limit_ms)).collect()
}

/// The time that is added to the lifetime of a principal's certificates: twice the `limit_ms` of the principal's site.
/// A certificate is renewed halfway through its lifetime, so at least `limit_ms` always remains. The certificate thus
/// lasts long enough even if the site is cut off just before a renewal.
pub fn extra_lifetime_ms(state: &State, principal: &str) -> u64 {
    let limits = limits_of(state, principal).into_iter();
    2 * limits.map(|(_, limit_ms)| limit_ms).max().unwrap_or(0)
}

fn service_principal(state: &State, name: &Name) -> String {
    format!("spiffe://{}/svc/{name}", state.cluster.name)
}
