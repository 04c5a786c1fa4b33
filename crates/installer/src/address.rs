//! Parses and builds the addresses of hosts.

use std::net::{IpAddr, SocketAddr};

/// Joins a host and a port.
pub(crate) fn address(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Checks a host name or an IP address, and normalises it.
pub fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('.').to_ascii_lowercase();
    if let Ok(ip) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    match text.split('.').all(is_label) {
        true => Ok(text),
        false => {
            Err("expected a host name or an IP address, without a user or a port (use --port)".to_owned())
        }
    }
}

/// Returns the address to listen on. If `bind` is not given and the advertised host is a name other than `localhost`,
/// the node listens on all interfaces.
pub fn listen(bind: Option<&str>, advertised: &str) -> String {
    let (host, port) = advertised.rsplit_once(':').unwrap_or((advertised, ""));
    match bind {
        Some(bind) => format!("{bind}:{port}"),
        None if advertised.parse::<SocketAddr>().is_ok() => advertised.to_owned(),
        None if host == "localhost" => format!("127.0.0.1:{port}"),
        None => format!("0.0.0.0:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_normalised_and_combined_with_a_port() {
        for (typed, meant) in [
            (" N1.Example. ", "n1.example:7400"),
            ("10.0.0.1", "10.0.0.1:7400"),
            ("[FD00::1]", "[fd00::1]:7400"),
        ] {
            assert_eq!(address(&parse_host(typed).unwrap(), 7400), meant);
        }
        for bad in ["", "n1:7400", "root@n1", "n1..example", "n 1"] {
            assert!(parse_host(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_default_listen_address_is_derived_from_the_advertised_address() {
        assert_eq!(listen(None, "10.0.0.7:7400"), "10.0.0.7:7400");
        assert_eq!(listen(None, "localhost:7400"), "127.0.0.1:7400");
        assert_eq!(listen(None, "n1.example:7400"), "0.0.0.0:7400");
        assert_eq!(listen(Some("10.0.0.7"), "n1.example:7400"), "10.0.0.7:7400");
    }
}
