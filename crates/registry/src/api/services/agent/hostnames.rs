//! Checks that the host names for a PostgreSQL certificate are well formed and do not belong to another server.

use std::net::IpAddr;

use reeve_convert::BadField;
use reeve_domain::State;
use reeve_domain::values::Name;
use reeve_pki::ca;

/// The maximum number of host names and IP addresses in one PostgreSQL instance's certificate.
const HOSTS_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 253;

pub(super) fn parse(wire: Vec<String>) -> Result<Vec<String>, BadField> {
    if !(1..=HOSTS_MAX).contains(&wire.len()) {
        return Err(BadField::new("postgres_hosts", "must name 1 to 32 hosts"));
    }
    let is_odd = |host: &String| {
        let fits = (1..=HOST_BYTES_MAX).contains(&host.len());
        !fits
            || !host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b':'))
            || ca::check_host(host).is_err()
    };
    match wire.iter().position(is_odd) {
        Some(i) => Err(BadField::new(format!("postgres_hosts[{i}]"), "must be a DNS name or an IP address")),
        None => Ok(wire),
    }
}

/// Rejects a host name that belongs to a registry node or to another agent's PostgreSQL instance. With a certificate
/// for that name, the agent could impersonate the node or the instance.
///
/// There are two exceptions. Any agent may use a loopback name, because such a name cannot refer to another machine.
/// The agents of an external group may use the names of the group's server, because all of these agents manage that
/// server and may run on its host.
pub(super) fn check_free(
    state: &State,
    agent: &str,
    own_group: Option<&Name>,
    hosts: &[String],
) -> Result<(), BadField> {
    let of = |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
    let nodes = state.nodes.values().flat_map(|node| [of(&node.api), of(&node.peer)]);
    let others = state
        .groups
        .values()
        .filter(|group| Some(&group.name) != own_group || !state.is_external(&group.name))
        .flat_map(|group| &group.members)
        .filter(|m| m.name.as_str() != agent);
    let instances = others.flat_map(|member| {
        let readers = member.facts.external.iter().flat_map(|server| &server.readers);
        member.facts.endpoints.iter().chain(readers).map(|e| e.host.clone())
    });
    let taken: Vec<String> = nodes.chain(instances).filter(|host| !is_own_machine(host)).collect();
    // Compare IP addresses in canonical form: an address has many spellings, and a certificate stores the parsed value.
    let trim = |host: &str| {
        let bare = host.trim_matches(['[', ']']);
        let address = bare.parse::<IpAddr>();
        address.map_or_else(|_| bare.to_ascii_lowercase(), |address| address.to_string())
    };
    match hosts.iter().position(|host| taken.iter().any(|taken| trim(taken) == trim(host))) {
        Some(i) => Err(BadField::new(
            format!("postgres_hosts[{i}]"),
            "is the name of a registry node or of another agent's PostgreSQL",
        )),
        None => Ok(()),
    }
}

fn is_own_machine(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_domain::NodeId;
    use reeve_domain::machine::state::Node;

    #[test]
    fn an_agent_gets_no_certificate_for_another_hosts_name() {
        let mut state = State::default();
        let node = |id, host: &str| Node {
            id: NodeId(id),
            api: format!("{host}:7400"),
            peer: format!("{host}:7401"),
            joined: Default::default(),
            successor: None,
        };
        state.nodes.insert(NodeId(1), node(1, "n1.example"));
        state.nodes.insert(NodeId(2), node(2, "127.0.0.1"));
        state.nodes.insert(NodeId(3), node(3, "[2001:db8::1]"));
        let check = |host: &str| check_free(&state, "vn-1", None, &[host.to_owned()]).is_ok();
        assert!(!check("n1.example") && !check("N1.Example"));
        assert!(!check("2001:db8::1") && !check("2001:DB8:0:0:0:0:0:1") && check("2001:db8::2"));
        assert!(check("127.0.0.1") && check("localhost") && check("db-vn-1.example"));
        assert!(
            parse(vec![]).is_err() && parse(vec!["a b".into()]).is_err() && parse(vec!["a.b".into()]).is_ok()
        );
    }
}
