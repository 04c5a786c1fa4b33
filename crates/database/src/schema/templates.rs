//! Reads a channel whose migrations are program code rather than SQL files. A new database in such a channel is loaded
//! from a dump of the channel's template database. The dump must have been taken at the wanted version.

use std::collections::BTreeMap;

use reeve_proto::v1::{SchemaChannel, SchemaFile};
use reeve_schema::squash::Baseline;
use reeve_schema::{File, Kind, Layout, Migration};

use super::Channel;
use crate::error::Error;

/// The dumps that the registry keeps, by version.
#[derive(Debug)]
pub struct Templates(BTreeMap<usize, Migration>);

impl Templates {
    pub fn at(&self, version: usize) -> Option<&Migration> {
        self.0.get(&version)
    }

    pub(super) fn dumps(&self) -> impl Iterator<Item = &Migration> {
        self.0.values()
    }
}

/// Builds the channel. Each version gets a placeholder file without SQL. A database's ledger records the checksums of
/// these placeholders, so the ledger does not depend on which dumps the registry still keeps.
pub fn parse(
    listing: &SchemaChannel,
    unpack: impl Fn(&SchemaFile) -> Result<File, Error>,
) -> Result<Channel, Error> {
    let parse = |layout, name: &str, file| {
        let parsed = Migration::parse(layout, Kind::Version, name.to_owned(), file, None);
        parsed.map_err(|error| Error::permanent("TEMPLATE", error))
    };
    let (mut versions, mut dumps) = (Vec::new(), BTreeMap::new());
    for listed in &listing.versions {
        let name = listed.name.as_str();
        let marker = File {
            path: format!("template of {name}"),
            bytes: format!("-- reeve rollout exec --name {name}\n").into_bytes(),
        };
        versions.push(parse(Layout::Numbered, name, marker)?);
        if let Some(file) = listed.file.as_ref().filter(|file| !file.chunk_hashes.is_empty()) {
            dumps.insert(versions.len(), parse(Layout::Dump, name, unpack(file)?)?);
        }
    }
    Ok(channel(versions, dumps))
}

/// A channel for building an empty database at `version`. It has the same versions as `from`, and uses the dump of
/// `version` as its baseline. `None` if no dump is needed, because the files of `from` can build the database.
pub fn expand(from: &Channel, version: usize) -> Result<Option<Channel>, Error> {
    let Some(Templates(dumps)) = from.templates.as_ref().filter(|_| version > 0) else {
        return Ok(None);
    };
    let Some(dump) = dumps.get(&version) else {
        let name = from.label(version as u32);
        let why =
            format!("the template of version {name} is no longer kept; use the channel's newest version");
        return Err(Error::permanent("TEMPLATE", why));
    };
    let baseline = Baseline { migration: dump.clone(), versions: (1..=version as u32).collect() };
    Ok(Some(Channel { baseline: Some(baseline), ..channel(from.versions.clone(), BTreeMap::new()) }))
}

fn channel(versions: Vec<Migration>, dumps: BTreeMap<usize, Migration>) -> Channel {
    Channel {
        layout: Layout::Numbered,
        setup: Layout::Numbered.into(),
        start_callbacks: Vec::new(),
        bootstrap: None,
        earlier: BTreeMap::new(),
        trial_adds_after: None,
        drift_ignore: Vec::new(),
        baseline: None,
        versions,
        repeatables: Vec::new(),
        seeds: Vec::new(),
        templates: Some(Templates(dumps)),
        expected: Default::default(),
    }
}
