//! Applies the parts of a push that change existing versions. A push can repair a version's text, squash versions into
//! a baseline, or give new file names and a new layout to a channel that began as a dump.
//!
//! Every version keeps its number. The file of a squashed version stays stored, for tenants that have not applied it.

use serde::{Deserialize, Serialize};

use super::{Channel, Migration, Push, check_agent};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;

/// The layout of a channel that was created from a single `pg_dump` file.
pub(crate) const DUMP_LAYOUT: &str = "pg_dump";
/// The maximum number of repaired files that are listed in one audit record.
const NAMED_MAX: usize = 10;

/// One file that a new tenant runs in place of several versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    pub migration: Migration,
    /// The names of the versions that the baseline replaces.
    pub stands_for: Vec<String>,
}

/// Returns amended copies of the channel and the push. A push may omit versions that were squashed. Those versions are
/// added to the returned push.
pub(super) fn amend(state: &State, before: &Channel, command: &Push) -> Result<(Channel, Push), Refusal> {
    let (mut channel, mut command) = (before.clone(), command.clone());
    adopt_dump(&mut channel, &command);
    set_baseline(&mut channel, &mut command)?;
    if repair(&mut channel, &command) {
        let tenants = state.tenants.values();
        for tenant in tenants.filter(|tenant| tenant.schema.channel == command.channel) {
            check_agent(state, tenant)?;
        }
    }
    Ok((channel, command))
}

/// Runs after the push has been merged into the channel. Validates the baseline. If the push replaced a version, also
/// forgets the checksums that the version had before any repairs.
pub(super) fn finish(channel: &mut Channel, kept: usize) -> Result<(), Refusal> {
    let versions = &channel.versions;
    let is_kept = |name: &String| versions[..kept].iter().any(|version| version.name == *name);
    channel.former_checksums.retain(|name, _| is_kept(name));
    let Some(baseline) = &channel.baseline else {
        return Ok(());
    };
    let name = &baseline.migration.name;
    let is_unknown = |name: &&String| versions.iter().all(|version| version.name != **name);
    let why = match baseline.stands_for.iter().find(is_unknown) {
        // The baseline replaces a version that would not be in the channel after this push.
        Some(unknown) => format!(
            "the baseline {name} stands for {unknown}, which the channel would lack; keep that file in the folder"
        ),
        None if baseline.stands_for.is_empty() => {
            format!("the baseline {name} stands for no version; name at least one")
        }
        None => return Ok(()),
    };
    Err(Refusal::field("baseline_versions", why))
}

/// Describes a push's repairs and baseline for the audit record.
pub(super) fn summary(command: &Push) -> String {
    let mut text = String::new();
    let files = command.versions.iter();
    let files = files.chain(command.baseline.iter().map(|baseline| &baseline.migration));
    let mut repaired = files.filter(|one| command.repair.contains(&one.name));
    for one in repaired.by_ref().take(NAMED_MAX) {
        text += &format!(", repair {} to checksum {:.12}", one.name, one.file.checksum);
    }
    match repaired.count() {
        0 => {}
        more => text += &format!(", and {more} more repairs"),
    }
    if let Some(Baseline { migration, stands_for }) = &command.baseline {
        text += &format!(", baseline {} for {} versions", migration.name, stands_for.len());
    }
    text
}

/// If the channel began as a dump, gives it the file names and the layout of the push. Renaming the versions is safe,
/// because no migration tool has recorded the old names in a database.
fn adopt_dump(channel: &mut Channel, command: &Push) {
    let pairs = || channel.versions.iter().zip(&command.versions);
    let is_same = pairs().all(|(old, new)| old.file.checksum == new.file.checksum);
    if channel.layout != DUMP_LAYOUT || !is_same || command.versions.len() < channel.versions.len() {
        return;
    }
    let mut former = std::mem::take(&mut channel.former_checksums);
    for (old, new) in channel.versions.iter_mut().zip(&command.versions) {
        if let Some(checksums) = former.remove(&old.name) {
            channel.former_checksums.insert(new.name.clone(), checksums);
        }
        if old.name != new.name {
            *old = new.clone();
        }
    }
    channel.layout.clone_from(&command.layout);
}

fn set_baseline(channel: &mut Channel, command: &mut Push) -> Result<(), Refusal> {
    let Some(mut new) = command.baseline.take().or_else(|| take_stored(channel, command)) else {
        // The push has no baseline, perhaps only because the pushed folder is older than the squash. Keep the stored
        // baseline unless `replace` is set.
        if command.replace {
            channel.baseline = None;
        }
        return Ok(());
    };
    let name = &new.migration.name;
    let is_same = |old: &&Baseline| old.migration.name == *name && old.stands_for == new.stands_for;
    match channel.baseline.as_ref().filter(is_same) {
        Some(old) if old.migration.file.checksum == new.migration.file.checksum => new = old.clone(),
        Some(old) if !command.repair.contains(name) && !command.replace => {
            let why = format!(
                "the baseline {name} of {} has changed since it was pushed; restore {}, or push with --repair",
                command.channel, old.migration.file.path
            );
            return Err(Refusal::field("versions", why));
        }
        _ => {}
    }
    for (index, version) in channel.versions.iter().enumerate() {
        let is_missing = || command.versions.iter().all(|other| other.name != version.name);
        if new.stands_for.contains(&version.name) && is_missing() {
            let index = index.min(command.versions.len());
            command.versions.insert(index, version.clone());
        }
    }
    channel.baseline = Some(new);
    Ok(())
}

/// If the push lists the channel's baseline file among its versions, removes that entry and returns it as a baseline.
/// After a squash, the pushed folder lists that file like any other migration, but the file must not be appended as a
/// new version.
fn take_stored(channel: &Channel, command: &mut Push) -> Option<Baseline> {
    let stored = channel.baseline.as_ref()?;
    let is_it = |new: &Migration| {
        let is_version = |old: &Migration| old.name == new.name && old.file.checksum == new.file.checksum;
        new.name == stored.migration.name && !channel.versions.iter().any(is_version)
    };
    let index = command.versions.iter().position(is_it)?;
    Some(Baseline { migration: command.versions.remove(index), stands_for: stored.stands_for.clone() })
}

/// Applies the push's repairs, and returns whether any version's text changed.
fn repair(channel: &mut Channel, command: &Push) -> bool {
    let mut has_repaired = false;
    for new in command.versions.iter().filter(|new| command.repair.contains(&new.name)) {
        let is_outdated =
            |old: &&mut Migration| old.name == new.name && old.file.checksum != new.file.checksum;
        if let Some(old) = channel.versions.iter_mut().find(is_outdated) {
            let former = std::mem::replace(&mut old.file, new.file.clone());
            old.has_down = new.has_down || old.down_file.is_some();
            let checksums = channel.former_checksums.entry(new.name.clone()).or_default();
            checksums.insert(former.checksum);
            has_repaired = true;
        }
    }
    has_repaired
}
