//! Channels whose migrations are application code instead of SQL files. `reeve rollout exec` runs that code, first on
//! a template database. Reeve stores a dump of the template as the version's file.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{CHANNELS_MAX, Channel, File, Migration, chunk};
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The layout name of a channel whose migrations are code.
pub const LAYOUT: &str = "exec";
/// The maximum number of versions in a channel. The list of versions has to fit into one response.
const VERSIONS_MAX: usize = 5_000;
/// The number of recent versions whose dumps are always kept. Even if no tenant is at such a version, a tenant that is
/// restored later may need the dump.
const DUMPS_KEPT: usize = 5;

/// Whether the channel's versions come from `reeve rollout exec`.
pub fn is_exec(state: &State, name: &Name) -> bool {
    state.schemas.get(name).is_some_and(|c| c.layout == LAYOUT)
}

/// The last version whose rollout was completed. New tenants and the next template start from this version.
/// Returns `None` if the channel consists of SQL files or has no version yet.
pub(crate) fn base(state: &State, name: &Name) -> Option<u32> {
    let channel = state.schemas.get(name).filter(|c| c.layout == LAYOUT)?;
    let newest = channel.versions.len() as u32;
    channel.current.or((newest > 0).then_some(newest))
}

/// Fails if the channel's migrations are code. Actions that need SQL files call this check.
pub(crate) fn refuse_exec(state: &State, name: &Name) -> Result<(), Refusal> {
    let Some(channel) = state.schemas.get(name).filter(|c| c.layout == LAYOUT) else {
        return Ok(());
    };
    let newest = channel.versions.last().map_or("VERSION", |last| &last.name);
    let why = format!(
        "the migrations of {name} are code, which only their own tool can run; \
         `reeve rollout exec {name} --name {newest} -- COMMAND` migrates the tenants that are behind, \
         and a new name adds a version"
    );
    Err(Refusal::field("channel", why))
}

/// Whether `version` is new to the channel. Refuses a version that exists but is not the newest.
pub(crate) fn is_new(state: &State, name: &Name, version: &str) -> Result<bool, Refusal> {
    if !is_exec(state, name) && super::channel_names(state).contains(name) {
        let why = format!("{name} is a channel of SQL files; use `reeve rollout start`, or another channel");
        return Err(Refusal::field("channel", why));
    }
    let versions = state.schemas.get(name).map_or(&[][..], |c| &c.versions[..]);
    match versions.last() {
        Some(last) if last.name == version => Ok(false),
        Some(last) if versions.iter().any(|one| one.name == version) => {
            let why = format!(
                "{version} is an earlier version of {name}, whose newest is {}; name that one, or a new one",
                last.name
            );
            Err(Refusal::field("version", why))
        }
        _ if versions.len() >= VERSIONS_MAX => {
            // Released wording. Users see: "versions, which is the limit;".
            let why = format!("{name} has {VERSIONS_MAX} versions, which is the most; use another channel");
            Err(Refusal::field("version", why))
        }
        _ => Ok(true),
    }
}

/// Creates the channel, with no versions, if it does not exist yet.
pub(crate) fn ensure(state: &mut State, at: Stamp, actor: &str, name: &Name) -> Result<(), Refusal> {
    if state.schemas.contains_key(name) {
        return Ok(());
    }
    if state.schemas.len() >= CHANNELS_MAX {
        let why = format!("the registry stores at most {CHANNELS_MAX} channels; use one that exists");
        return Err(Refusal::field("channel", why));
    }
    let channel = Channel {
        layout: LAYOUT.to_owned(),
        versions: Vec::new(),
        repeatables: Vec::new(),
        seeds: Vec::new(),
        revision: state.revision.next(),
        pushed_at: at,
        pushed_by: actor.to_owned(),
        baseline: None,
        former_checksums: Default::default(),
        current: None,
        repeatables_changed: None,
        large_objects: false,
        settings: Default::default(),
        new_tenant_limit: None,
        earlier_files: Vec::new(),
        trial_adds_after: None,
    };
    state.schemas.insert(name.clone(), Arc::new(channel));
    Ok(())
}

/// Appends a version, and drops the dumps that are no longer needed. The [`base`] version does not change.
pub(crate) fn add(
    state: &mut State,
    at: Stamp,
    actor: &str,
    name: &Name,
    version: &str,
    dump: File,
) -> Result<(), Refusal> {
    if !dump.chunks.iter().all(|hash| state.schema_chunks.contains_key(hash)) {
        let why = "a chunk is not uploaded, or has expired; run the command again";
        return Err(Refusal::field("template.chunk_hashes", why));
    }
    ensure(state, at, actor, name)?;
    let base = base(state, name);
    let tenants = state.tenants.values().filter(|t| t.schema.channel == *name);
    let in_use: BTreeSet<u32> =
        tenants.flat_map(|t| [t.schema.applied, t.schema.target]).chain(base).collect();
    let revision = state.revision.next();
    if let Some(channel) = state.schemas.get_mut(name).map(Arc::make_mut) {
        channel.versions.push(Migration {
            name: version.to_owned(),
            file: dump,
            down_file: None,
            has_down: false,
        });
        let old = channel.versions.len().saturating_sub(DUMPS_KEPT);
        for (number, old) in (1u32..).zip(&mut channel.versions[..old]) {
            if !in_use.contains(&number) {
                old.file.chunks.clear();
            }
        }
        (channel.revision, channel.pushed_at, channel.current) = (revision, at, base);
        channel.pushed_by = actor.to_owned();
    }
    chunk::update_references(state, at);
    Ok(())
}
