//! Compares the host names in PostgreSQL's certificate with those that the configuration requires.
//!
//! ```text
//! configuration ─► wanted ─┐ if the two sets of names differ, the certificate is renewed at once
//! pg.crt ────────► held ───┴─► endpoints whose host is in pg.crt ─► advertised to the registry
//! ```

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_host::installation::listen;
use reeve_pki::certificate;

use crate::config::{AdvertisedEndpoint, Config};

/// The host names that one instance needs, and the host names that its certificate has. Clones share this state.
#[derive(Clone, Debug)]
pub struct CertificateHostnames {
    endpoints: Arc<[AdvertisedEndpoint]>,
    wanted: Arc<BTreeSet<String>>,
    held: Arc<Mutex<BTreeSet<String>>>,
    /// Whether the server is external. If so, its endpoints use the provider's certificate, and only the transfer
    /// listener uses `pg.crt`.
    is_external: bool,
}

impl CertificateHostnames {
    /// Takes the required names from the configuration. The certificate counts as having no names until [`Self::read`]
    /// is called.
    pub fn of(config: &Config) -> CertificateHostnames {
        let endpoints = config.advertised_endpoints();
        let is_external = config.external().is_some();
        let hosts: Vec<&str> = match is_external {
            true => vec![config.transfer.host.as_str()],
            false => {
                let hosts = endpoints.iter().map(|endpoint| endpoint.host.as_str());
                hosts.chain([listen::probe_host(&config.postgres.listen)]).collect()
            }
        };
        let wanted = hosts.into_iter().chain(["localhost", "127.0.0.1"]);
        CertificateHostnames {
            wanted: Arc::new(wanted.map(normalize).collect()),
            endpoints: endpoints.into(),
            held: Arc::default(),
            is_external,
        }
    }

    /// The names to request a certificate for.
    pub fn wanted(&self) -> Vec<String> {
        self.wanted.iter().cloned().collect()
    }

    /// Records the names in the current certificate. An unreadable certificate counts as having no names.
    pub fn read(&self, chain_pem: &str) {
        let hosts = certificate::hosts(chain_pem).unwrap_or_default();
        *self.held.lock() = hosts.iter().map(|host| normalize(host)).collect();
    }

    /// Whether the certificate has exactly the required names.
    pub fn are_held(&self) -> bool {
        *self.held.lock() == *self.wanted
    }

    /// The endpoints whose host is in the certificate, so that a client can verify them.
    /// For an external server, returns all endpoints.
    pub fn verifiable(&self) -> Vec<AdvertisedEndpoint> {
        let held = self.held.lock();
        let endpoints = self
            .endpoints
            .iter()
            .filter(|endpoint| self.is_external || held.contains(&normalize(&endpoint.host)));
        endpoints.cloned().collect()
    }
}

/// Normalizes an IP address or a DNS name for comparison.
fn normalize(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => host.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Mode, NetworkAddress};

    fn names(vpn: Option<&str>) -> CertificateHostnames {
        let mut config = Config::default();
        config.postgres.listen = "0.0.0.0".into();
        config.postgres.advertise_host = "DB.example".into();
        let address = |host: &str| NetworkAddress { host: host.to_owned(), port: 15432 };
        config.postgres.networks = vpn.map(|host| ("vpn".to_owned(), address(host))).into_iter().collect();
        CertificateHostnames::of(&config)
    }

    fn certificate(hosts: &[String]) -> String {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(hosts.to_vec()).unwrap();
        params.self_signed(&key).unwrap().pem()
    }

    fn networks(names: &CertificateHostnames) -> Vec<String> {
        let endpoints = names.verifiable();
        endpoints.iter().map(|endpoint| endpoint.network.clone()).collect()
    }

    #[test]
    fn an_endpoint_is_advertised_once_the_certificate_has_its_host() {
        let before = certificate(&names(None).wanted());
        let names = names(Some("0:0::8"));
        assert_eq!(names.wanted(), ["127.0.0.1", "::8", "db.example", "localhost"]);
        assert!(networks(&names).is_empty() && !names.are_held());
        names.read(&before);
        assert_eq!(networks(&names), ["default"]);
        assert!(!names.are_held());
        names.read(&certificate(&names.wanted()));
        assert_eq!(networks(&names), ["default", "vpn"]);
        assert!(names.are_held());
    }

    #[test]
    fn an_external_agent_requests_its_own_hostname_and_advertises_the_providers_endpoint() {
        let mut config = Config::default();
        config.postgres.mode = Mode::External;
        config.postgres.advertise_host = "db.provider.example".into();
        config.transfer.host = "agent.example".into();
        let names = CertificateHostnames::of(&config);
        assert_eq!(names.wanted(), ["127.0.0.1", "agent.example", "localhost"]);
        assert_eq!(names.verifiable()[0].host, "db.provider.example");
    }

    #[test]
    fn a_certificate_does_not_match_if_it_has_an_extra_name_or_is_unreadable() {
        let now = names(None);
        now.read(&certificate(&names(Some("10.8.0.7")).wanted()));
        assert!(!now.are_held());
        assert_eq!(networks(&now), ["default"]);
        now.read("nonsense");
        assert!(!now.are_held() && networks(&now).is_empty());
    }
}
