//! Lists the servers that a driver should try when it looks for a tenant's primary.

use reeve_client::v1;

/// Seconds after which a driver gives up on one server and tries the next. Without this timeout, a driver waits
/// minutes for an unreachable host.
pub const CONNECT_TIMEOUT_S: &str = "3";

/// Returns the primary, then the standbys that are caught up, then the other members of the group.
///
/// The order matters because libpq gives up at the first host that refuses the login. A lagging standby refuses the
/// login if it has not yet replayed the WAL that creates the tenant and sets its password. After a failover, the new
/// primary is one of the caught-up standbys, so libpq must try those before a lagging standby.
pub fn primary_first<'a>(primary: &'a v1::Endpoint, resolution: &'a v1::Resolution) -> Vec<&'a v1::Endpoint> {
    let mut servers: Vec<_> = resolution.members.iter().filter(|member| *member != primary).collect();
    servers.sort_by_key(|member| !resolution.read.contains(member));
    servers.insert(0, primary);
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_is_behind_comes_last() {
        let [behind, primary, current] = [1, 2, 3].map(|port| v1::Endpoint { port, ..Default::default() });
        let resolution = v1::Resolution {
            members: vec![behind.clone(), primary.clone(), current.clone()],
            read: vec![current.clone()],
            ..Default::default()
        };
        assert_eq!(primary_first(&primary, &resolution), [&primary, &current, &behind]);
    }
}
