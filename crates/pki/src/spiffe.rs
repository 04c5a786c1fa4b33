//! SPIFFE ids of one cluster: `spiffe://<cluster>/{node,agent,svc,person,sso,token}/<name>`.

use std::{fmt, str::FromStr};

/// Longest cluster or principal name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;
const SCHEME: &str = "spiffe://";

/// A validated SPIFFE id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId {
    cluster: String,
    kind: Kind,
}

/// The kind of identity, with its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Node(u64),
    Agent(String),
    Service(String),
    Person(String),
    /// A person who uses single sign-on.
    Sso(String),
    /// An API token, which has no certificate.
    Token(String),
}

/// Why a text is not a valid id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("identity does not begin with spiffe://")]
    Scheme,
    #[error("identity needs exactly a cluster, a kind and a name")]
    Shape,
    #[error("cluster name {0:?} must have 1 to 63 characters from a-z, 0-9 and -")]
    Cluster(String),
    #[error("kind {0:?} is not one of node, agent, svc, person, sso, token")]
    Kind(String),
    #[error("name {0:?} must have 1 to 63 characters from a-z, 0-9 and -")]
    Name(String),
    #[error("node number {0:?} must be a plain decimal number of at least 1")]
    Node(String),
}

impl SpiffeId {
    /// Builds an id from its parts, with the same validation as `parse`.
    pub fn new(cluster: &str, kind: Kind) -> Result<SpiffeId, Error> {
        if !is_name(cluster) {
            return Err(Error::Cluster(cluster.to_owned()));
        }
        match &kind {
            Kind::Node(0) => return Err(Error::Node("0".to_owned())),
            Kind::Agent(name)
            | Kind::Service(name)
            | Kind::Person(name)
            | Kind::Sso(name)
            | Kind::Token(name)
                if !is_name(name) =>
            {
                return Err(Error::Name(name.clone()));
            }
            _ => {}
        }
        Ok(SpiffeId { cluster: cluster.to_owned(), kind })
    }

    /// Parses exactly `spiffe://<cluster>/<kind>/<name>`.
    pub fn parse(text: &str) -> Result<SpiffeId, Error> {
        let rest = text.strip_prefix(SCHEME).ok_or(Error::Scheme)?;
        let mut parts = rest.split('/');
        let (Some(cluster), Some(kind), Some(name), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(Error::Shape);
        };
        let kind = match kind {
            "node" => Kind::Node(parse_node(name)?),
            "agent" => Kind::Agent(name.to_owned()),
            "svc" => Kind::Service(name.to_owned()),
            "person" => Kind::Person(name.to_owned()),
            "sso" => Kind::Sso(name.to_owned()),
            "token" => Kind::Token(name.to_owned()),
            other => return Err(Error::Kind(other.to_owned())),
        };
        SpiffeId::new(cluster, kind)
    }

    /// The trust domain, which is the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn kind(&self) -> &Kind {
        &self.kind
    }
}

impl Kind {
    /// The kind as it is written in an id.
    pub fn as_str(&self) -> &'static str {
        match self {
            Kind::Node(_) => "node",
            Kind::Agent(_) => "agent",
            Kind::Service(_) => "svc",
            Kind::Person(_) => "person",
            Kind::Sso(_) => "sso",
            Kind::Token(_) => "token",
        }
    }

    /// The last part of the id: the name, or a node's number in decimal.
    pub fn name(&self) -> String {
        match self {
            Kind::Node(id) => id.to_string(),
            Kind::Agent(name)
            | Kind::Service(name)
            | Kind::Person(name)
            | Kind::Sso(name)
            | Kind::Token(name) => name.clone(),
        }
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.kind.as_str(), self.kind.name())
    }
}

impl FromStr for SpiffeId {
    type Err = Error;

    fn from_str(text: &str) -> Result<SpiffeId, Error> {
        SpiffeId::parse(text)
    }
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn parse_node(text: &str) -> Result<u64, Error> {
    let plain = text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
    match text.parse::<u64>() {
        Ok(id) if plain => Ok(id),
        _ => Err(Error::Node(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_ids_round_trip() {
        for text in [
            "spiffe://hospital/node/1",
            "spiffe://hospital/node/18446744073709551615",
            "spiffe://h-2/agent/vn-1",
            "spiffe://hospital/svc/ehr",
            "spiffe://hospital/person/linh",
            "spiffe://hospital/sso/linh-3f9a1c2e",
            "spiffe://hospital/token/portal",
        ] {
            assert_eq!(SpiffeId::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_ids_are_refused() {
        let long = format!("spiffe://hospital/svc/{}", "a".repeat(64));
        for text in [
            "",
            "spiffe://",
            "spiffe://hospital",
            "spiffe://hospital/svc",
            "spiffe://hospital/svc/",
            "spiffe:///svc/ehr",
            "spiffe://hospital/svc/ehr/",
            "spiffe://hospital/svc/ehr/x",
            "spiffe://hospital//svc/ehr",
            "SPIFFE://hospital/svc/ehr",
            "spiffe://Hospital/svc/ehr",
            "spiffe://hospital:80/svc/ehr",
            "spiffe://u@hospital/svc/ehr",
            "spiffe://hospital/svc/ehr?x",
            "spiffe://hospital/svc/e%68r",
            "spiffe://hospital/svc/éhr",
            "spiffe://hospital/svc/..",
            "spiffe://hospital/admin/linh",
            "spiffe://hospital/node/0",
            "spiffe://hospital/node/01",
            "spiffe://hospital/node/+1",
            "spiffe://hospital/node/18446744073709551616",
            " spiffe://hospital/node/1",
            "spiffe://hospital/node/1\n",
            long.as_str(),
        ] {
            assert!(SpiffeId::parse(text).is_err(), "{text:?} passed");
        }
    }
}
