//! Validates the addresses at which services reach PostgreSQL. There is one address per network.
//!
//! The agent advertises an address to the registry only after PostgreSQL's certificate includes that host. Otherwise
//! clients could not verify the certificate.

use std::fmt;

use reeve_config::Error;
use reeve_pki::ca;
use reeve_proto::v1::Endpoint;
use serde::{Deserialize, Serialize};

use super::Postgres;

/// The maximum number of networks in addition to `postgres.network`.
const OTHER_NETWORKS_MAX: usize = 8;
const NETWORK_BYTES_MAX: usize = 63;
const HOST_BYTES_MAX: usize = 253;

/// The address at which services in one network reach PostgreSQL: `[postgres.networks.NAME]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkAddress {
    /// The DNS name or IP address in that network.
    pub host: String,
    /// The port in that network.
    pub port: u16,
}

/// An address, and the network in which it is reachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedEndpoint {
    pub network: String,
    pub host: String,
    pub port: u16,
}

impl AdvertisedEndpoint {
    /// Converts the endpoint to its protobuf message.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { network: self.network.clone(), host: self.host.clone(), port: u32::from(self.port) }
    }
}

impl fmt::Display for AdvertisedEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}:{}", self.network, self.host, self.port)
    }
}

/// Reads and validates the endpoints. The endpoint for `postgres.network` comes first.
pub(super) fn read(postgres: &Postgres) -> Result<Vec<AdvertisedEndpoint>, Error> {
    let own = AdvertisedEndpoint {
        network: postgres.network.clone(),
        host: postgres.advertise_host.clone(),
        port: match postgres.advertise_port {
            0 => postgres.port,
            port => port,
        },
    };
    check_network("postgres.network", &own.network)?;
    check_host("postgres.advertise_host", &own.host)?;
    let others = &postgres.networks;
    if others.len() > OTHER_NETWORKS_MAX {
        let why = format!("has {}; at most {OTHER_NETWORKS_MAX} are allowed", others.len());
        return Err(Error::field("postgres.networks", why));
    }
    let mut advertised = vec![own];
    for (network, address) in others {
        let field = format!("postgres.networks.{network}");
        check_network(&field, network)?;
        if *network == postgres.network {
            let why = "is already named in postgres.network; set its address with advertise_host and advertise_port";
            return Err(Error::field(field, why));
        }
        check_host(&format!("{field}.host"), &address.host)?;
        if address.port == 0 {
            return Err(Error::field(format!("{field}.port"), "must be 1 to 65535"));
        }
        advertised.push(AdvertisedEndpoint {
            network: network.clone(),
            host: address.host.clone(),
            port: address.port,
        });
    }
    Ok(advertised)
}

fn check_network(field: &str, name: &str) -> Result<(), Error> {
    let is_valid = (1..=NETWORK_BYTES_MAX).contains(&name.len());
    match is_valid && name.bytes().all(|b| b.is_ascii_graphic()) {
        true => Ok(()),
        false => Err(Error::field(field, "a network's name must have 1 to 63 visible ASCII characters")),
    }
}

/// Accepts only hosts that the registry accepts in an endpoint and in a certificate.
pub(super) fn check_host(field: &str, host: &str) -> Result<(), Error> {
    let is_letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b':');
    let is_valid = (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_letter);
    match is_valid && ca::check_host(host).is_ok() {
        true => Ok(()),
        false => Err(Error::field(field, "must be a DNS name or an address, without a port")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(networks: &[(&str, &str, u16)]) -> Postgres {
        let address = |(name, host, port): &(&str, &str, u16)| {
            let host = (*host).to_owned();
            ((*name).to_owned(), NetworkAddress { host, port: *port })
        };
        Postgres { networks: networks.iter().map(address).collect(), ..Postgres::default() }
    }

    #[test]
    fn the_default_network_comes_first_and_the_others_are_sorted_by_name() {
        let mut postgres = with(&[("vpn", "10.8.0.7", 15432), ("a", "db.a.example", 5432)]);
        postgres.network = "zone".into();
        postgres.advertise_host = "::1".into();
        postgres.advertise_port = 6000;
        let rendered: Vec<String> =
            read(&postgres).unwrap().iter().map(AdvertisedEndpoint::to_string).collect();
        assert_eq!(rendered, ["zone=::1:6000", "a=db.a.example:5432", "vpn=10.8.0.7:15432"]);
    }

    #[test]
    fn the_error_for_an_invalid_endpoint_names_the_field() {
        let field = |postgres: &Postgres| read(postgres).unwrap_err().key().to_owned();
        let long = "n".repeat(64);
        for name in ["", "a b", "mạng", long.as_str()] {
            let one = with(&[(name, "h.example", 1)]);
            assert_eq!(field(&one), format!("postgres.networks.{name}"));
        }
        assert!(read(&with(&[(&long[1..], "h.example", 65535)])).is_ok());
        for host in ["", "a b", "h.example:5432", "h_x/", "*.example"] {
            let one = with(&[("vpn", host, 1)]);
            assert_eq!(field(&one), "postgres.networks.vpn.host", "{host}");
        }
        assert_eq!(field(&with(&[("vpn", "h.example", 0)])), "postgres.networks.vpn.port");
        assert_eq!(field(&with(&[("default", "h.example", 1)])), "postgres.networks.default");
        let mut own = with(&[]);
        own.network = String::new();
        assert_eq!(field(&own), "postgres.network");
        own.network = "default".into();
        own.advertise_host = "db 1".into();
        assert_eq!(field(&own), "postgres.advertise_host");
    }

    #[test]
    fn at_most_eight_other_networks_are_allowed() {
        let names: Vec<String> = (0..9).map(|i| format!("n{i}")).collect();
        let all: Vec<_> = names.iter().map(|n| (n.as_str(), "h.example", 1)).collect();
        assert!(read(&with(&all[..8])).is_ok());
        assert_eq!(read(&with(&all)).unwrap_err().key(), "postgres.networks");
    }
}
