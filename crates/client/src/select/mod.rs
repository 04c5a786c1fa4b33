//! Extracts tenant selectors from a request's host, headers and bearer token.
//!
//! ```text
//! Host, headers, bearer token ─► Select::read ─► candidates (one per kind present) ─► resolve each ─► they must agree
//! ```
//! Nothing here blocks. If any selector is malformed, the request is rejected, even if another selector is valid.

mod agree;
mod bearer;
mod host;
pub(crate) mod refused;
#[cfg(test)]
mod tests;
mod token;

use std::{net::IpAddr, sync::Arc};

use http::{HeaderMap, HeaderName, Uri};

pub(crate) use self::agree::{agree, is_known};
pub use self::{
    agree::Mismatch,
    host::{Hosts, Peer},
    token::{InvalidToken, Verified, Verify},
};
use crate::{Refused, Selector};

/// A description of how requests name their tenant.
///
/// ```
/// use http::HeaderName;
/// use reeve_client::select::Select;
///
/// let by_name = Select::domain().or(Select::header(HeaderName::from_static("x-tenant")));
/// # let _ = by_name;
/// ```
/// `a.or(b)` requires at least one of the two selectors. `a.and(b)` requires both. `a.beside(b)` requires `a`, and
/// checks `b` only if the request contains it.
///
/// If every request must be authenticated by a token, do not combine the token selector with `or`. A request without a
/// token would be accepted as long as it had the other selector.
///
/// If a request contains several of the configured selectors, they must all resolve to the same tenant. Selectors that
/// are not configured are ignored.
#[derive(Clone)]
pub struct Select(Rule);

#[derive(Clone)]
enum Rule {
    Domain(Hosts),
    Header(HeaderName),
    Token(Arc<dyn Verify>),
    Or(Box<Rule>, Box<Rule>),
    Beside(Box<Rule>, Box<Rule>),
    And(Box<Rule>, Box<Rule>),
}

/// The parts of a request that can select a tenant.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    pub uri: &'a Uri,
    pub headers: &'a HeaderMap,
    /// The client's IP address, if known.
    pub peer: Option<IpAddr>,
}

/// The kind of a selector, as shown in logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    Domain,
    Header,
    Token,
    /// The tenant that an outer layer selected.
    Layer,
}

/// A tenant selector found in a request.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SelectorCandidate {
    pub kind: Kind,
    pub selector: Selector,
    /// The verified token; `None` for other kinds.
    pub token: Option<Verified>,
    /// The other tenants that the token names. If the request's host or header selects one of these tenants,
    /// `selector` is set to that tenant.
    pub(crate) alternatives: Vec<Selector>,
}

/// The former name of [`SelectorCandidate`].
#[deprecated(note = "renamed to SelectorCandidate")]
pub type Wish = SelectorCandidate;

impl Select {
    /// Selects by the request's host. The host is read only from `:authority` or `Host`.
    pub fn domain() -> Select {
        Select::domain_of(Hosts::default())
    }

    /// Selects by the request's host, with shared hosts or trusted proxies.
    pub fn domain_of(hosts: Hosts) -> Select {
        Select(Rule::Domain(hosts))
    }

    /// Selects by a header's value. Anyone who can set the header can choose the tenant. Either make sure that only
    /// your proxy can set the header, or also require a token.
    pub fn header(name: HeaderName) -> Select {
        Select(Rule::Header(name))
    }

    /// Selects by the verified bearer token in `Authorization`.
    pub fn token(verify: impl Verify + 'static) -> Select {
        Select(Rule::Token(Arc::new(verify)))
    }

    /// Requires either selector. If both are present, they must agree.
    pub fn or(self, other: Select) -> Select {
        Select(Rule::Or(self.0.into(), other.0.into()))
    }

    /// Requires this selector. `other` is optional, and is checked only if the request contains it. For example,
    /// `Select::token(t).beside(Select::domain_of(hosts))` rejects requests without a token, whatever their host.
    pub fn beside(self, other: Select) -> Select {
        Select(Rule::Beside(self.0.into(), other.0.into()))
    }

    /// Requires both selectors. They must resolve to the same tenant.
    pub fn and(self, other: Select) -> Select {
        Select(Rule::And(self.0.into(), other.0.into()))
    }

    /// Returns the selectors that the request contains; on success there is at least one.
    pub fn read(&self, head: &Head<'_>) -> Result<Vec<SelectorCandidate>, Refused> {
        let mut wishes = Vec::new();
        self.0.read(head, &mut wishes)?;
        if wishes.iter().all(|wish| !wish.alternatives.is_empty()) {
            return Err(Refused::TokenInvalid(InvalidToken::SeveralTenants));
        }
        Ok(wishes)
    }

    pub(crate) fn reads_host(&self) -> bool {
        self.0.reads_host()
    }
}

impl Rule {
    /// Adds the request's selectors to `wishes`. Fails if a required selector is missing or any selector is malformed.
    fn read(&self, head: &Head<'_>, wishes: &mut Vec<SelectorCandidate>) -> Read {
        let wish = match self {
            Rule::Domain(hosts) => hosts.read(head)?.map(SelectorCandidate::domain),
            Rule::Header(name) => header(head.headers, name)?.map(SelectorCandidate::header),
            Rule::Token(verify) => return bearer::read(head.headers, verify.as_ref(), wishes),
            // Always read both sides, so that no selector in the request is ignored.
            Rule::And(left, right) => return both(left.read(head, wishes), right.read(head, wishes)),
            Rule::Beside(left, right) => return first(left.read(head, wishes), right.read(head, wishes)),
            Rule::Or(left, right) => return either(left.read(head, wishes), right.read(head, wishes)),
        };
        wishes.push(wish.ok_or(Refused::Unnamed)?);
        Ok(())
    }
}

impl Rule {
    fn reads_host(&self) -> bool {
        match self {
            Rule::Domain(_) => true,
            Rule::Header(_) | Rule::Token(_) => false,
            Rule::Or(one, other) | Rule::Beside(one, other) | Rule::And(one, other) => {
                one.reads_host() || other.reads_host()
            }
        }
    }
}

type Read = Result<(), Refused>;

/// Requires either selector. If one selector is malformed, the request is rejected even if the other is valid.
fn either(left: Read, right: Read) -> Read {
    match (left, right) {
        (Err(refused), _) | (_, Err(refused)) if !refused.is_absence() => Err(refused),
        // If both selectors are missing, report the missing token, because the client can fix that by sending a token.
        (Err(Refused::TokenMissing), Err(_)) => Err(Refused::TokenMissing),
        (Err(_), right) => right,
        (Ok(()), _) => Ok(()),
    }
}

/// Requires the first selector. The second is optional, but must not be malformed.
fn first(left: Read, right: Read) -> Read {
    match (left, right) {
        (Err(refused), _) | (_, Err(refused)) if !refused.is_absence() => Err(refused),
        (left, _) => left,
    }
}

fn both(left: Read, right: Read) -> Read {
    match (left, right) {
        (Err(refused), _) | (_, Err(refused)) if !refused.is_absence() => Err(refused),
        (left, right) => left.and(right),
    }
}

fn header(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Selector>, Refused> {
    let Some(value) = only(headers, name)? else {
        return Ok(None);
    };
    let selector = Selector::header(name.as_str(), value);
    selector.map(Some).map_err(|_| Refused::Malformed {
        what: "the tenant's header",
        why: "its value is not a valid tenant selector",
    })
}

/// Returns a header's only value. A repeated header is rejected even if its values are equal, because proxies differ
/// in which occurrence they read.
fn only<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Refused> {
    let refused = |why| Refused::Malformed { what: "a header that names the tenant", why };
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(refused("it is present more than once"));
    }
    let value = value.to_str().map_err(|_| refused("it is not visible ASCII"))?;
    if value.trim().is_empty() {
        return Err(refused("it is empty"));
    }
    Ok(Some(value))
}

impl SelectorCandidate {
    fn domain(selector: Selector) -> SelectorCandidate {
        SelectorCandidate::unsigned(Kind::Domain, selector)
    }

    fn header(selector: Selector) -> SelectorCandidate {
        SelectorCandidate::unsigned(Kind::Header, selector)
    }

    fn unsigned(kind: Kind, selector: Selector) -> SelectorCandidate {
        SelectorCandidate { kind, selector, token: None, alternatives: Vec::new() }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Domain => "domain",
            Kind::Header => "header",
            Kind::Token => "token",
            Kind::Layer => "layer",
        })
    }
}
