//! All proxies of a fleet, by name: `n1->n2`, `client->n2`, `agent vn-1->n3`, `client->pg vn-1`,
//! `pg vn-2->pg vn-1`.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use super::{FaultProxy, ProxyMode};

#[derive(Default)]
pub struct FaultProxies {
    hops: BTreeMap<String, FaultProxy>,
}

impl FaultProxies {
    pub(crate) fn add(&mut self, hop: FaultProxy) {
        self.hops.insert(hop.name().to_owned(), hop);
    }

    /// Removes the proxies of all links to or from `party`, for example when a node has left the fleet.
    pub(crate) fn drop_around(&mut self, party: &str) {
        self.hops.retain(|_, hop| !leads_around(hop, party));
    }

    /// The proxy of a link.
    pub fn get(&self, name: &str) -> Result<&FaultProxy> {
        self.hops.get(name).with_context(|| format!("no proxy is named {name:?}"))
    }

    /// All names, in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.hops.keys().map(String::as_str)
    }

    /// Sets the mode of every link to or from `party`. A party is one end of a link, such as `n2`, `client`, `agent
    /// vn-1` or `pg vn-1`.
    pub fn set_around(&self, party: &str, mode: ProxyMode) {
        let around = self.hops.values().filter(|hop| leads_around(hop, party));
        around.for_each(|hop| hop.set(mode));
    }

    /// Sets the mode of the links between two nodes, in both directions. Clients' links to these nodes are not
    /// affected.
    pub fn set_between(&self, one: u64, other: u64, mode: ProxyMode) {
        for (from, to) in [(one, other), (other, one)] {
            self.set_link(from, to, mode);
        }
    }

    /// Sets the mode of the link on which node `from` calls node `to`.
    pub fn set_link(&self, from: u64, to: u64, mode: ProxyMode) {
        if let Some(hop) = self.hops.get(&format!("n{from}->n{to}")) {
            hop.set(mode);
        }
    }

    /// Drops everything that `from` sends to `to`, both its requests and its responses.
    pub fn silence(&self, from: u64, to: u64) {
        self.set_link(from, to, ProxyMode::DropForth);
        self.set_link(to, from, ProxyMode::DropBack);
    }

    /// Makes all open connections to or from `party` silently drop their data.
    pub fn strand_around(&self, party: &str) {
        let around = self.hops.values().filter(|hop| leads_around(hop, party));
        around.for_each(FaultProxy::strand);
    }

    /// Sets every link back to `Pass`.
    pub fn heal(&self) {
        self.hops.values().for_each(|hop| hop.set(ProxyMode::Pass));
    }
}

fn leads_around(hop: &FaultProxy, party: &str) -> bool {
    let ends = hop.name().split_once("->");
    ends.is_some_and(|(from, to)| from == party || to == party)
}
