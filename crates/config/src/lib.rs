//! Loads the settings of the registry and of the agent.
//!
//! The settings are read in layers, and each layer overrides the earlier layers. The order is: the defaults, the TOML
//! file, the environment, `--set key=value`.
//!
//! A key that names its unit (`every_ms`, `reserve_mb`) can also be written as `every = "90d"` or
//! `reserve = "64MB"`; see `units`.

mod error;
mod layer;
mod print;
mod units;

use std::collections::BTreeMap;
use std::path::Path;

use figment::Figment;
use figment::providers::Serialized;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use error::Error;
use layer::{Layer, Origin};

/// Where the settings come from, in addition to their defaults.
pub struct Sources<'a> {
    pub file: Option<&'a Path>,
    /// The prefix of the environment variables. After the prefix, `__` separates a table from its key, as in
    /// `REEVE_AGENT_HEALTH__EVERY`.
    pub env_prefix: &'a str,
    pub env: Vec<(String, String)>,
    /// `key=value`, as given to `--set`.
    pub flags: &'a [String],
}

/// The settings, and where each value came from.
#[derive(Debug)]
pub struct Layered<C> {
    pub config: C,
    origins: BTreeMap<String, Origin>,
}

impl<C> Layered<C> {
    /// Whether any source sets `key`. If `key` names a table, any key in that table counts.
    pub fn is_set(&self, key: &str) -> bool {
        let inside = format!("{key}.");
        self.origins.keys().any(|set| set == key || set.starts_with(&inside))
    }

    /// Fails if this key or table is set, even to its default.
    pub fn refuse(&self, key: &str, why: &str) -> Result<(), Error> {
        match self.is_set(key) {
            true => Err(Error::field(key, why).located(&self.origins, None)),
            false => Ok(()),
        }
    }
}

/// Returns the environment variables of this process. Unlike `std::env::vars`, this function does not panic if a
/// variable is not UTF-8.
pub fn environment() -> Vec<(String, String)> {
    let text = |os: std::ffi::OsString| os.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// Reads all layers and validates the result. An error names the key and where it was set.
pub fn load<C: Default + Serialize + DeserializeOwned>(
    sources: &Sources<'_>,
    validate: impl FnOnce(&C) -> Result<(), Error>,
) -> Result<Layered<C>, Error> {
    let defaults = serde_json::to_value(C::default()).unwrap_or_default();
    let layers = [
        sources.file.map(Layer::of_file).transpose()?,
        Some(Layer::of_env(sources.env_prefix, &sources.env)),
        Some(Layer::of_flags(sources.flags)?),
    ];
    let mut figment = Figment::from(Serialized::defaults(C::default()));
    let mut origins = BTreeMap::new();
    for layer in layers.into_iter().flatten() {
        figment = figment.merge(Serialized::defaults(layer.resolve(&defaults, &mut origins)?));
    }
    let config = figment
        .extract()
        .map_err(|error| Error::of_figment(&error, &defaults))
        .and_then(|config| validate(&config).map(|()| config))
        .map_err(|error| error.located(&origins, sources.file))?;
    Ok(Layered { config, origins })
}

/// The dotted name of a key in a table.
fn join(table: &str, name: &str) -> String {
    match table {
        "" => name.to_owned(),
        _ => format!("{table}.{name}"),
    }
}
