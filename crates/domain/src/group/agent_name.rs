//! Names an agent after its host.
//!
//! An admin sets an agent's name in the join token, and the agent cannot change that name. If an agent is named after
//! the host of a registry node, the registry can therefore trust that the admin meant both to run on that host.

use std::net::IpAddr;

use crate::values::Name;

/// The first part of a host name, or `ip-10-0-0-1` for the address 10.0.0.1. `None` for a loopback address, and if the
/// result is not a valid name.
pub fn of_host(host: &str) -> Option<Name> {
    let name = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => return None,
        Ok(address) => format!("ip-{address}").replace(['.', ':'], "-").trim_end_matches('-').to_owned(),
        Err(_) => host.split('.').next()?.to_ascii_lowercase(),
    };
    Name::parse(&name).ok()
}

/// A name such as `vn-2-on-db1`. Use this form if a former agent may still be registered under the plain host name.
pub fn of_group_on_host(group: &str, host: &str) -> Option<Name> {
    Name::parse(&format!("{group}-on-{}", of_host(host)?)).ok()
}

/// Whether `agent` has the form that [`of_host`] or [`of_group_on_host`] returns for `host`.
pub fn is_named_after(agent: &str, host: &str) -> bool {
    let prefix = of_host(host).and_then(|name| agent.strip_suffix(name.as_str()));
    prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with("-on-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derived_name_matches_its_host() {
        for (host, name) in
            [("DB1.example", "db1"), ("10.0.0.1", "ip-10-0-0-1"), ("[FD00:0::1]", "ip-fd00--1")]
        {
            assert_eq!(of_host(host).unwrap().as_str(), name);
            assert!(is_named_after(name, host));
            assert!(is_named_after(of_group_on_host("vn-2", host).unwrap().as_str(), host));
        }
        assert!(of_host("127.0.0.1").is_none());
        for other in ["db", "db10", "vn-db1", "db1-on-n1"] {
            assert!(!is_named_after(other, "db1.example"), "{other}");
        }
    }
}
