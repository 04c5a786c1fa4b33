//! Combines the addresses that a server listens on with those that Reeve needs.

use std::net::IpAddr;

const ALL: &str = "*";

/// The entries of a value of `listen_addresses`.
pub(super) fn entries(listen: &str) -> Vec<&str> {
    let entries = listen.split(',').map(|entry| entry.trim().trim_matches(['"', '[', ']']));
    entries.filter(|entry| !entry.is_empty()).collect()
}

/// Reeve's entries, and then the server's. The first entry is the one that the agent probes.
pub(super) fn merge(reeve: &str, old: &str) -> String {
    let all = [entries(reeve), entries(old)].concat();
    // PostgreSQL cannot bind a wildcard after one of its addresses, and a host name may have addresses of both families.
    let has_name = all.iter().any(|entry| address(entry).is_none());
    if has_name && all.iter().any(|entry| is_wildcard(entry)) {
        return ALL.to_owned();
    }
    let mut merged: Vec<&str> = Vec::new();
    for entry in all {
        if !merged.iter().any(|other| covers(other, entry)) {
            merged.retain(|other| !covers(entry, other));
            merged.push(entry);
        }
    }
    merged.join(",")
}

/// Whether other hosts can reach `new` at an address that `old` lacks.
pub(super) fn grows(old: &str, new: &str) -> bool {
    let old = entries(old);
    let is_new = |entry: &str| !is_loopback(entry) && !old.iter().any(|other| covers(other, entry));
    entries(new).into_iter().any(|entry| match entry {
        ALL => is_new("0.0.0.0") || is_new("::"),
        _ => is_new(entry),
    })
}

/// The address that the agent probes. Tenants may always connect from there. `None` for a host name.
pub(super) fn probed(listen: &str) -> Option<IpAddr> {
    let entries = entries(listen);
    match entries.iter().any(|entry| is_wildcard(entry)) {
        true => Some(IpAddr::from([127, 0, 0, 1])),
        false => address(entries.first()?),
    }
}

fn address(entry: &str) -> Option<IpAddr> {
    entry.parse().ok()
}

fn is_wildcard(entry: &str) -> bool {
    entry == ALL || address(entry).is_some_and(|ip| ip.is_unspecified())
}

fn is_loopback(entry: &str) -> bool {
    entry.eq_ignore_ascii_case("localhost") || address(entry).is_some_and(|ip| ip.is_loopback())
}

/// Whether listening on `wide` includes listening on `narrow`.
fn covers(wide: &str, narrow: &str) -> bool {
    match (address(wide), address(narrow)) {
        (Some(wide), Some(narrow)) => {
            wide == narrow || (wide.is_unspecified() && wide.is_ipv4() == narrow.is_ipv4())
        }
        _ => wide == ALL || wide.eq_ignore_ascii_case(narrow),
    }
}
