//! Decodes log entries and the registry's `State`. A different release of Reeve may have written them.
//!
//! Decoding fails on any unknown content. If this node skipped that content, it would diverge from the nodes that
//! understand it.

use std::fmt;

use reeve_domain::Entry;
use reeve_domain::cluster::version;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::release::{self, NEXT};

/// Decodes one entry. On failure, the error gives the reason and tells the operator what to do.
pub(crate) fn decode(index: u64, bytes: &[u8]) -> Result<Entry, String> {
    let read = reeve_codec::entry::decode(bytes);
    let why = match &read {
        Ok(entry) if !version::reads_entry(release::known(), entry.format) => String::new(),
        Ok(entry) if version::since(&entry.command) > release::known().max => String::new(),
        Ok(_) => return read.map_err(|error| error.to_string()),
        Err(error) => error.to_string(),
    };
    Err(unknown(index, bytes, &why))
}

fn unknown(index: u64, bytes: &[u8], why: &str) -> String {
    // Drop the end of serde's message, which lists every variant or field that this program knows.
    let why = why.split(", expected").next().unwrap_or_default();
    let why = if why.is_empty() { String::new() } else { format!(": {why}") };
    let what = match rmp_serde::from_slice::<PartialEntry>(bytes) {
        Ok(seen) if !version::reads_entry(release::known(), seen.format) => {
            format!("layout {} of an entry, with command {}", seen.format, seen.command.0)
        }
        Ok(seen) => format!("command {}", seen.command.0),
        Err(_) => "something other than an entry".to_owned(),
    };
    format!(
        "log entry {index} holds {what}, which this program ({}, cluster versions {}) does not know{why}; {NEXT}",
        release::program(),
        release::known()
    )
}

/// The fields of an entry that have the same format in every release.
#[derive(Deserialize)]
struct PartialEntry {
    #[serde(default)]
    format: u16,
    command: VariantName,
}

/// The name of an enum variant, with or without data.
struct VariantName(String);

impl<'de> Deserialize<'de> for VariantName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<VariantName, D::Error> {
        from.deserialize_any(VariantNameVisitor)
    }
}

struct VariantNameVisitor;

impl<'de> Visitor<'de> for VariantNameVisitor {
    type Value = VariantName;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<VariantName, E> {
        Ok(VariantName(name.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<VariantName, A::Error> {
        let Some((name, IgnoredAny)) = map.next_entry::<String, IgnoredAny>()? else {
            return Err(de::Error::custom("no command"));
        };
        Ok(VariantName(name))
    }
}

/// The fields of a `State` that have the same format in every release.
#[derive(Deserialize)]
pub(crate) struct PartialState {
    pub(crate) cluster: PartialCluster,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PartialCluster {
    pub(crate) version: u32,
}

/// Builds the error message for a `State` that is intact, but is in a format that this release cannot decode.
pub(crate) fn unknown_state(cluster: &PartialCluster, why: &str) -> String {
    let why = why.split(", expected").next().unwrap_or_default();
    format!(
        "it holds a state of cluster version {}, which this program ({}, cluster versions {}) cannot read: \
         {why}; {NEXT}",
        cluster.version,
        release::program(),
        release::known()
    )
}
