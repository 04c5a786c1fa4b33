//! Interprets `postgres.listen`: one address or host name, or several separated by commas.

use std::net::IpAddr;

const LOOPBACK: &str = "127.0.0.1";

fn entries(listen: &str) -> impl Iterator<Item = &str> {
    let entries = listen.split(',');
    entries.map(|entry| entry.trim().trim_matches(['[', ']']))
}

fn is_wildcard(entry: &str) -> bool {
    entry == "*" || entry.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// The host at which the agent's probes reach PostgreSQL.
pub fn probe_host(listen: &str) -> &str {
    match entries(listen).any(is_wildcard) {
        true => LOOPBACK,
        false => entries(listen).next().unwrap_or(listen),
    }
}

/// The value of `listen_addresses`.
///
/// The wildcard `::` makes PostgreSQL listen only on IPv6. In that case this function adds 127.0.0.1, because the
/// agent's probes, the server certificate and the default `advertise_host` all use that address.
pub fn addresses(listen: &str) -> String {
    let mut all: Vec<&str> = entries(listen).collect();
    let has_loopback = all.iter().any(|entry| ["*", "0.0.0.0", LOOPBACK].contains(entry));
    if probe_host(listen) == LOOPBACK && !has_loopback {
        all.push(LOOPBACK);
    }
    all.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgresql_listens_where_it_is_probed() {
        for (listen, listen_addresses, probed) in [
            ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
            ("*", "*", "127.0.0.1"),
            ("0.0.0.0", "0.0.0.0", "127.0.0.1"),
            ("::", "::,127.0.0.1", "127.0.0.1"),
            ("[::0]", "::0,127.0.0.1", "127.0.0.1"),
            ("0.0.0.0, ::", "0.0.0.0,::", "127.0.0.1"),
            ("::1", "::1", "::1"),
            ("db.example, 10.0.0.7", "db.example,10.0.0.7", "db.example"),
        ] {
            assert_eq!((addresses(listen).as_str(), probe_host(listen)), (listen_addresses, probed));
        }
    }
}
