//! A parsed tenant selector: a domain, slug, header value or token subject.

use reeve_proto::{v1, values::claim};
use reeve_types::values::{Claim, Domain, Slug};

use crate::Error;

// A claim is a name, such as a domain, that selects a tenant. Its cache key is one of these prefixes followed by the
// claim's text. The prefixes are short to save memory, because every cached tenant stores its keys.
const DOMAIN: &str = "D";
const SLUG: &str = "S";
const HEADER: &str = "H";
const SUBJECT: &str = "T";

/// Identifies a tenant by domain, header, slug or token subject.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selector {
    claim: Claim,
    key: String,
}

impl Selector {
    /// Selects by a request's host. The host is converted to lower case, and its port and trailing dot are removed. An
    /// http(s) URL is reduced to its host, and a name with non-ASCII letters is converted to its `xn--` form.
    pub fn domain(host: &str) -> Result<Selector, Error> {
        claim::domain(host).map(|d| Selector::of(Claim::Domain(d))).map_err(|e| invalid("domain", e))
    }

    /// Selects by a header's name and value.
    pub fn header(name: &str, value: &str) -> Result<Selector, Error> {
        Claim::header(&format!("{name}: {value}")).map(Selector::of).map_err(|e| invalid("header", e))
    }

    /// Selects by the tenant's slug, which is its short name.
    pub fn slug(slug: &str) -> Result<Selector, Error> {
        Slug::parse(slug).map(|s| Selector::of(Claim::Slug(s))).map_err(|e| invalid("slug", e))
    }

    /// Selects by a token's issuer and subject.
    pub fn subject(issuer: &str, subject: &str) -> Result<Selector, Error> {
        Claim::subject(&format!("{issuer}|{subject}")).map(Selector::of).map_err(|e| invalid("subject", e))
    }

    /// Parses user input: `domain:a.example`, `header:X-Tenant: a`, `subject:iss|sub` or `slug:a`.
    /// Text without a prefix is a domain if it contains a dot, and a slug otherwise.
    pub fn parse(text: &str) -> Result<Selector, Error> {
        let is_kind = |kind: &str| matches!(kind, "domain" | "header" | "subject" | "slug");
        match text.split_once(':').filter(|(kind, _)| is_kind(kind)) {
            Some(("domain", host)) => Selector::domain(host),
            Some(("header", header)) => {
                Claim::header(header).map(Selector::of).map_err(|e| invalid("header", e))
            }
            Some(("subject", subject)) => {
                Claim::subject(subject).map(Selector::of).map_err(|e| invalid("subject", e))
            }
            Some((_, slug)) => Selector::slug(slug),
            None if text.contains('.') || text.contains("://") => Selector::domain(text),
            None => Selector::slug(text),
        }
    }

    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    pub(crate) fn to_wire(&self) -> v1::Claim {
        claim::claim(&self.claim)
    }

    /// Returns `None` if this client does not know the claim's kind. A newer registry may send such claims.
    pub(crate) fn from_wire(claim: &v1::Claim) -> Option<Selector> {
        claim::claim_from_wire("claims", Some(claim)).ok().map(Selector::of)
    }

    /// Parses a cache key.
    pub(crate) fn of_key(key: &str) -> Option<Selector> {
        let (kind, text) = key.split_at_checked(1)?;
        let claim = match kind {
            DOMAIN => Claim::Domain(Domain::parse(text).ok()?),
            SLUG => Claim::Slug(Slug::parse(text).ok()?),
            HEADER => Claim::header(text).ok()?,
            SUBJECT => Claim::subject(text).ok()?,
            _ => return None,
        };
        Some(Selector::of(claim))
    }

    pub(crate) fn of(claim: Claim) -> Selector {
        // This runs for each request, so use `concat`, which allocates only once. Growing a string would reallocate,
        // and threads would contend for the allocator's lock.
        let key = match &claim {
            Claim::Domain(domain) => [DOMAIN, domain.as_str()].concat(),
            Claim::Slug(slug) => [SLUG, slug.as_str()].concat(),
            Claim::Header(_) => [HEADER, &claim.key()].concat(),
            Claim::Subject(_) => [SUBJECT, &claim.key()].concat(),
        };
        Selector { claim, key }
    }
}

impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.claim.fmt(f)
    }
}

impl std::str::FromStr for Selector {
    type Err = Error;

    fn from_str(text: &str) -> Result<Selector, Error> {
        Selector::parse(text)
    }
}

fn invalid(what: &'static str, why: impl std::fmt::Display) -> Error {
    Error::Invalid { what, why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_selectors_are_equal() {
        let same = |a: &str, b: &str| {
            assert_eq!(Selector::parse(a).unwrap(), Selector::parse(b).unwrap(), "{a} and {b}");
        };
        same("Cho-Ray.Example:8443", "domain:cho-ray.example.");
        same("header:X-Tenant: cho-ray", "header:x-tenant:cho-ray");
        same("cho-ray", "slug:cho-ray");
        same("https://cho-ray.example/login", "cho-ray.example");
        same("bệnhviện.vn", "domain:xn--bnhvin-ik8be.vn");
        assert_ne!(Selector::parse("cho-ray").unwrap(), Selector::parse("header:x: cho-ray").unwrap());
    }

    #[test]
    fn invalid_selectors_are_rejected() {
        for text in ["", "a b", "10.0.0.1", "header:none", "slug:A", "subject:x", "domain:-a.example"] {
            assert!(Selector::parse(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn selectors_round_trip_through_the_wire_format() {
        for text in ["a.example", "a", "header:x-t: v", "subject:https://id.vn|42"] {
            let selector = Selector::parse(text).unwrap();
            assert_eq!(Selector::of_key(selector.key()), Some(selector.clone()));
            assert_eq!(Selector::from_wire(&selector.to_wire()), Some(selector));
        }
    }
}
