//! Parses a token's claims and rejects duplicate names.
//!
//! JSON allows duplicate names, and parsers differ in which value they use. If duplicates were accepted, the verifier
//! might check one value while other code uses the other value.

use std::{collections::BTreeSet, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, Visitor},
};
use serde_json::{Map, Value};

const REPEATED: &str = "it has a duplicate claim";

#[derive(Debug)]
pub(super) struct Claims(Map<String, Value>);

impl Claims {
    /// A string claim; `None` if it is missing or has another type.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// Returns the tenant names in a claim. The `claim` argument is first looked up as a top-level name. If that
    /// fails, it is treated as the path of a nested claim, such as `organization.id`.
    pub(super) fn names(&self, claim: &str) -> BTreeSet<&str> {
        let nested = || {
            let mut path = claim.split('.');
            let first = self.0.get(path.next()?)?;
            path.try_fold(first, |value, key| value.get(key))
        };
        let mut names = BTreeSet::new();
        if let Some(value) = self.0.get(claim).or_else(nested) {
            collect_names(value, &mut names);
        }
        names
    }

    pub(super) fn into_map(self) -> Map<String, Value> {
        self.0
    }
}

fn collect_names<'a>(value: &'a Value, names: &mut BTreeSet<&'a str>) {
    match value {
        Value::String(name) => names.extend([name.as_str()]),
        Value::Array(values) => values.iter().for_each(|value| collect_names(value, names)),
        // If all values are objects, as in Keycloak's `{"acme": {"id": "…"}}`, the keys are tenant names. Any other
        // object, such as `{"id": "…", "name": "…"}`, is ignored.
        Value::Object(map) if map.values().all(Value::is_object) => {
            names.extend(map.keys().map(String::as_str))
        }
        _ => {}
    }
}

/// Whether parsing failed because of a duplicate claim.
pub(super) fn is_repeated(error: &serde_json::Error) -> bool {
    let message = error.to_string();
    // "duplicate field" comes from serde, when the duplicate is a field that the JWT library parses itself.
    message.starts_with(REPEATED) || message.starts_with("duplicate field")
}

impl<'de> Deserialize<'de> for Claims {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Claims, D::Error> {
        from.deserialize_map(UniqueClaimsVisitor)
    }
}

struct UniqueClaimsVisitor;

impl<'de> Visitor<'de> for UniqueClaimsVisitor {
    type Value = Claims;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("claims by name")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Claims, A::Error> {
        let mut claims = Map::new();
        while let Some((name, value)) = from.next_entry::<String, Value>()? {
            if claims.insert(name, value).is_some() {
                return Err(de::Error::custom(REPEATED));
            }
        }
        Ok(Claims(claims))
    }
}
