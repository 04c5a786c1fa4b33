//! Checks that the host names for a PostgreSQL certificate are well formed and do not belong to another server.

use std::net::IpAddr;

use reeve_convert::BadField;
use reeve_domain::State;
use reeve_domain::group::agent_name;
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
/// There are three exceptions:
/// - Any agent may use a loopback name, because such a name cannot refer to another machine.
/// - The agents of an external group may use the names of the group's server, because all of these agents manage that
///   server and may run on its host.
/// - An agent that an admin has named after a host runs on that host. That agent may share the host's name with a node,
///   and may take the name over from a member of a fenced group, whose machine it replaces.
pub(super) fn check_free(
    state: &State,
    agent: &str,
    own_group: Option<&Name>,
    hosts: &[String],
) -> Result<(), BadField> {
    for (i, host) in hosts.iter().enumerate().filter(|(_, host)| !is_own_machine(host)) {
        let refused = |why: String| BadField::new(format!("postgres_hosts[{i}]"), why);
        let (wanted, is_its_host) = (canonical(host), agent_name::is_named_after(agent, host));
        let others = state
            .groups
            .values()
            .filter(|group| Some(&group.name) != own_group || !state.is_external(&group.name))
            .filter(|group| !(is_its_host && group.fenced))
            .flat_map(|group| &group.members)
            .filter(|member| member.name.as_str() != agent);
        let mut endpoints = others.flat_map(|member| {
            let readers = member.facts.external.iter().flat_map(|server| &server.readers);
            member.facts.endpoints.iter().chain(readers)
        });
        if endpoints.any(|endpoint| canonical(&endpoint.host) == wanted) {
            return Err(refused("is the name of another agent's PostgreSQL".to_owned()));
        }
        let mut nodes = state.nodes.values().flat_map(|node| [&node.api, &node.peer]);
        if !is_its_host && nodes.any(|address| canonical(host_of(address)) == wanted) {
            let advice = agent_name::of_host(host)
                .map(|name| format!("; if the agent runs on that node's machine, name the agent {name}"));
            return Err(refused(format!("is the name of a registry node{}", advice.unwrap_or_default())));
        }
    }
    Ok(())
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The form in which hosts are compared. An IP address has many spellings, and a certificate stores the parsed value.
fn canonical(host: &str) -> String {
    let bare = host.trim_matches(['[', ']']);
    bare.parse::<IpAddr>().map_or_else(|_| bare.to_ascii_lowercase(), |address| address.to_string())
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
        let is_free_for =
            |agent: &str, host: &str| check_free(&state, agent, None, &[host.to_owned()]).is_ok();
        assert!(is_free_for("n1", "n1.example") && is_free_for("vn-2-on-n1", "n1.example"));
        assert!(is_free_for("ip-2001-db8--1", "2001:db8::1") && !is_free_for("n1", "2001:db8::1"));
        assert!(
            parse(vec![]).is_err() && parse(vec!["a b".into()]).is_err() && parse(vec!["a.b".into()]).is_ok()
        );
    }
}
