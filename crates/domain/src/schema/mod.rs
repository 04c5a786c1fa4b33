//! Schema channels that were pushed to the registry: their lists of migrations, and the chunks that hold the files.
//!
//! The state machine never reads SQL. The CLI checks a folder before it pushes it, and agents parse the files again.
//!
//! `migration` takes tenants from one version of a channel to another. Other modules read a [`Channel`] to see what it
//! requires of a group, and name its versions with `migration::version_names`.

mod amend;
mod chunk;
pub mod code_migrations;
mod delete;
mod earlier_versions;
pub mod migration;
pub mod options;
mod push;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

pub use amend::Baseline;
pub(crate) use amend::DUMP_LAYOUT;
pub use chunk::{
    CHUNK_BYTES_MAX, Chunk, ChunkHash, STORED_BYTES_MAX, STORED_CHUNKS_MAX, StoredChunk, UNUSED_KEEP_MS,
    Upload, upload,
};
pub(crate) use push::push_copy;
pub use push::{CHANNELS_MAX, LIST_BYTES_MAX, Push, Pushed, missing_chunks, push};
use serde::{Deserialize, Serialize};

use crate::ids::{Revision, Stamp};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// The prefix of a channel's resource name in audit records.
pub(crate) const RESOURCE_PREFIX: &str = "schema/";
/// The capability that an agent reports if it treats a database's applied migrations as a set of names, and accepts the
/// former texts of a repaired file.
pub const CAPABILITY: &str = "migration_sets";
/// The most channels that one message names.
const NAMED_MAX: usize = 10;

/// A pushed channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Channel {
    pub layout: String,
    /// In the order in which they are applied; the first is version 1.
    pub versions: Vec<Migration>,
    pub repeatables: Vec<Migration>,
    pub seeds: Vec<Migration>,
    /// The revision of the last push that changed it.
    pub revision: Revision,
    pub pushed_at: Stamp,
    pub pushed_by: String,
    /// What new tenants run in place of the oldest versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
    /// The checksums of each version's earlier texts, by name.
    /// A tenant that ran one of them counts as having the version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_checksums: BTreeMap<String, BTreeSet<String>>,
    /// The version that its tenants should have, if that is not the newest. A rollout or a rollback sets it, and a push
    /// that adds or replaces a version clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<u32>,
    /// When a push last changed the repeatable files, or options that a migration applies.
    /// The first push does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeatables_changed: Option<Stamp>,
    /// Its tenants may have large objects. This is never turned off, because their backups could then not be loaded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_objects: bool,
    #[serde(default, skip_serializing_if = "settings::Settings::is_empty")]
    pub settings: settings::Settings,
    /// The highest version that new tenants get, while later ones wait for a rollout to finish.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_tenant_limit: Option<u32>,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_files: Vec<earlier_versions::EarlierFiles>,
}

/// A version, a repeatable migration or a seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Migration {
    pub name: String,
    pub file: File,
    pub down_file: Option<File>,
    /// It has a down script: `down_file`, or a section of `file`.
    pub has_down: bool,
}

/// One file, stored as compressed chunks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    pub path: String,
    /// Ignores a byte order mark and line endings, so it can be equal where the chunks differ.
    pub checksum: String,
    pub size_bytes: u64,
    pub chunks: Vec<ChunkHash>,
}

/// What an agent that can fetch pushed channels reports about schemas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Support {
    /// The channels that it has usable folders for, with the newest version of each.
    pub folders: BTreeMap<Name, u32>,
}

impl Channel {
    fn migrations(&self) -> impl Iterator<Item = &Migration> {
        let baseline = self.baseline.iter().map(|baseline| &baseline.migration);
        let others = self.repeatables.iter().chain(&self.seeds).chain(baseline);
        let bootstrap = self.options().and_then(|options| options.bootstrap.as_ref());
        let earlier =
            self.earlier_files.iter().flat_map(|files| files.repeatables.iter().chain(&files.seeds));
        self.versions.iter().chain(others).chain(bootstrap).chain(earlier)
    }

    /// Withholds the versions after this one from new tenants.
    /// The limit is at least 1, since agents read 0 as "newest".
    pub(crate) fn hold_back_after(&mut self, version: u32) {
        let limit = self.new_tenant_limit.map_or(version, |limit| limit.min(version)).max(1);
        self.new_tenant_limit = Some(limit).filter(|limit| (*limit as usize) < self.versions.len());
    }

    /// The checksums of every text that a version has had.
    pub(crate) fn checksums(&self, version: &Migration) -> BTreeSet<String> {
        let former = self.former_checksums.get(&version.name).into_iter().flatten();
        former.chain([&version.file.checksum]).cloned().collect()
    }

    fn files(&self) -> impl Iterator<Item = &File> {
        self.migrations().flat_map(|migration| std::iter::once(&migration.file).chain(&migration.down_file))
    }

    fn chunks(&self) -> impl Iterator<Item = &ChunkHash> {
        self.files().flat_map(|file| &file.chunks)
    }
}

/// Every channel that is pushed, or that an agent reports a usable folder for.
pub fn channel_names(state: &State) -> BTreeSet<&Name> {
    let members = state.groups.values().flat_map(|group| &group.members);
    let folders =
        members.filter_map(|member| member.facts.schemas.as_ref()).flat_map(|support| support.folders.keys());
    state.schemas.keys().chain(folders).collect()
}

/// Whether the tenants of a channel may have large objects.
pub fn allows_large_objects(state: &State, channel: &Name) -> bool {
    state.schemas.get(channel).is_some_and(|c| c.large_objects)
}

/// Refuses an agent without [`CAPABILITY`], which would report a repaired or renumbered version as drift.
pub(crate) fn check_agent(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    match state.group(&tenant.placement.group)?.primary_member() {
        Some(member) if !member.facts.steps.contains(CAPABILITY) => {
            Err(Refusal::AgentTooOld { agent: member.name.clone(), step: CAPABILITY.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Says that a channel does not exist, which ones do, and how to create it.
pub fn unknown_channel(state: &State, channel: &Name) -> String {
    let names = channel_names(state);
    let named: Vec<&str> = names.iter().take(NAMED_MAX).map(|name| name.as_str()).collect();
    let existing = match names.len() {
        0 => "there is none yet".to_owned(),
        1..=NAMED_MAX => format!("existing: {}", named.join(", ")),
        all => format!("existing: {} and {} more", named.join(", "), all - NAMED_MAX),
    };
    format!("no schema channel {channel} ({existing}); create it with `reeve schema push {channel} DIR`")
}
