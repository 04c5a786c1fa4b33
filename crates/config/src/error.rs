//! The error for an invalid setting.
//!
//! It shows the key, the allowed values, and where the key was set. It omits the value, which may be a secret.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use figment::error::Kind;

use crate::layer::Origin;
use crate::{join, units};

/// Why the settings cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    key: String,
    why: String,
    location: Option<String>,
}

impl Error {
    /// An error about one key. `load` adds where the key was set.
    pub fn field(key: impl Into<String>, why: impl Into<String>) -> Error {
        Error { key: key.into(), why: why.into(), location: None }
    }

    /// The dotted key.
    pub fn key(&self) -> &str {
        &self.key
    }

    pub(crate) fn of_figment(error: &figment::Error, defaults: &serde_json::Value) -> Error {
        let key = error.path.join(".");
        let why = match &error.kind {
            Kind::UnknownField(_, known) => {
                let tables = error.path.iter().take(error.path.len().saturating_sub(1));
                let table = tables.fold(defaults, |table, name| &table[name]);
                let spellings = known.iter().map(|name| match units::short_name(name, table) {
                    Some(short) => format!("{short} (or {name})"),
                    None => (*name).to_owned(),
                });
                let known: Vec<String> = spellings.collect();
                format!("unknown key; the keys here are {}", known.join(", "))
            }
            Kind::UnknownVariant(_, known) => format!("must be one of: {}", known.join(", ")),
            Kind::InvalidType(_, expected) | Kind::InvalidValue(_, expected) => {
                format!("must be {}", describe(expected))
            }
            Kind::MissingField(name) => return Error::field(join(&key, name), "must be set"),
            other => other.to_string(),
        };
        Error::field(key, why)
    }

    pub(crate) fn set_in(mut self, origin: &Origin) -> Error {
        self.location = Some(match origin.key == self.key {
            true => format!("set in {}", origin.source),
            false => format!("set as {} in {}", origin.key, origin.source),
        });
        self
    }

    pub(crate) fn located(mut self, origins: &BTreeMap<String, Origin>, file: Option<&Path>) -> Error {
        // An error in a list item has the item's index at the end of its key.
        let is_index = |(_, last): &(&str, &str)| last.parse::<usize>().is_ok();
        let list = self.key.rsplit_once('.').filter(is_index).map(|(list, _)| list);
        if let Some(list) = list.filter(|_| !origins.contains_key(&self.key)) {
            self.key = list.to_owned();
        }
        // If the key names a table, report where the table's first value was set. The table's own origin may be
        // misleading: it would be `APP_JOB` if the user had set `APP_JOB__EVERY`.
        let inside = format!("{}.", self.key);
        let first_inside = origins.iter().find(|(key, _)| key.starts_with(&inside));
        if let Some(origin) = first_inside.map(|(_, origin)| origin).or(origins.get(&self.key)) {
            return self.set_in(origin);
        }
        self.location = file.map(|file| format!("not set in {}", file.display()));
        self
    }
}

/// Translates serde's name of a type into words that fit a TOML file.
fn describe(expected: &str) -> &str {
    match expected {
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number, 0 or more",
        "a nonzero u32" => "a whole number from 1 to 4294967295",
        "a boolean" => "true or false",
        "a sequence" => "a list, such as [\"a\", \"b\"]",
        "a string" | "path string" => "a string in quotes",
        "socket address" => "an IP address and port, such as \"127.0.0.1:7400\"",
        table if table == "a map" || table.starts_with("struct ") => "a table",
        other => other,
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.why)?;
        match &self.location {
            Some(location) => write!(f, " ({location})"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}
