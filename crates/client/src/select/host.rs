//! Reads the host that a request was sent to, taking trusted proxies into account.

use std::{collections::HashSet, net::IpAddr};

use http::{HeaderName, header::HOST};
use reeve_types::values::{Cidr, Claim, Domain};

use super::{Head, only};
use crate::{Error, Refused, Selector};

const FORWARDED: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The client's IP address. If your server has its own accept loop, add a `Peer` to each request's extensions. This is
/// not needed with axum's `into_make_service_with_connect_info` or with tonic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer(pub IpAddr);

/// Options for selecting tenants by host: shared hosts and trusted proxies.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    shared: HashSet<Domain>,
    proxies: Vec<Cidr>,
}

impl Hosts {
    /// Adds a host that all tenants share, such as `api.example`. A request to this host must select its tenant in
    /// another way, for example with a header or a token.
    pub fn shared(mut self, host: &str) -> Result<Hosts, Error> {
        let host = reeve_proto::values::claim::domain(host).map_err(|e| invalid("shared host", e))?;
        self.shared.insert(host);
        Ok(self)
    }

    /// Adds the address or address range of a trusted proxy. For requests from that proxy, `X-Forwarded-Host` is used
    /// instead of `Host`. The proxy must overwrite any value that clients send in that header.
    ///
    /// In requests from other addresses, `X-Forwarded-Host` is ignored. If the peer's address is unknown, a request
    /// with that header is rejected.
    pub fn behind(mut self, proxies: &str) -> Result<Hosts, Error> {
        let proxies = Cidr::parse(proxies).map_err(|e| invalid("proxies", e))?;
        self.proxies.push(proxies);
        Ok(self)
    }

    /// Returns a selector for the request's host. Returns `None` if the host is shared or the request has no host.
    pub(super) fn read(&self, head: &Head<'_>) -> Result<Option<Selector>, Refused> {
        let Some(host) = self.host(head)? else {
            return Ok(None);
        };
        if is_address(host) {
            return Err(Refused::Misdirected);
        }
        let domain = Domain::parse(host).map_err(|_| refused("it is not a valid domain"))?;
        if self.shared.contains(&domain) {
            return Ok(None);
        }
        Ok(Some(Selector::of(Claim::Domain(domain))))
    }

    fn host<'a>(&self, head: &Head<'a>) -> Result<Option<&'a str>, Refused> {
        let requested = requested_host(head)?;
        if !self.proxies.is_empty() && head.peer.is_none() && head.headers.contains_key(FORWARDED) {
            // The peer's address is unknown, so we cannot tell whether a trusted proxy set `X-Forwarded-Host`.
            // Ignoring the header could select the wrong tenant. Trusting it would let any client choose a tenant.
            return Err(refused("the address of the proxy that sent it is unknown"));
        }
        let is_trusted = |peer: IpAddr| self.proxies.iter().any(|range| range.contains(peer));
        if head.peer.is_some_and(is_trusted) {
            // Chained proxies join their values with commas. Such a value is rejected later as an invalid domain.
            return Ok(only(head.headers, &FORWARDED)?.or(requested));
        }
        Ok(requested)
    }
}

/// Returns the host from the URI (`:authority` or an absolute request target) or from the `Host` header. Rejects the
/// request if both are present and they differ.
fn requested_host<'a>(head: &Head<'a>) -> Result<Option<&'a str>, Refused> {
    let host = only(head.headers, &HOST)?;
    let authority = head.uri.authority().map(http::uri::Authority::as_str);
    match (authority, host) {
        (Some(authority), Some(host)) if !authority.eq_ignore_ascii_case(host) => {
            Err(refused("it differs from the host in the request target"))
        }
        (authority, host) => Ok(authority.or(host)),
    }
}

/// Whether the host is an IP address, which cannot identify a tenant.
fn is_address(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    host.starts_with('[') || name.parse::<IpAddr>().is_ok()
}

fn refused(why: &'static str) -> Refused {
    Refused::Malformed { what: "the host", why }
}

fn invalid(what: &'static str, why: impl std::fmt::Display) -> Error {
    Error::Invalid { what, why: why.to_string() }
}
