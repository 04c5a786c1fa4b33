//! A migration folder may squash its oldest files into one baseline file. This module determines which of the
//! channel's versions that baseline replaces.

use std::collections::BTreeSet;

use crate::flyway::{Name, Prefix};
use crate::{Error, Folder, Layout, Migration, atlas};

/// One file that a new database runs in place of several versions.
#[derive(Clone, Debug)]
pub struct Baseline {
    pub migration: Migration,
    /// The versions that the baseline replaces, by their numbers in the channel.
    pub versions: BTreeSet<u32>,
}

/// A file that was already pushed to a channel.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    pub name: &'a str,
    pub checksum: &'a str,
}

/// What a push sends to the channel when the folder squashes some of the channel's versions.
#[derive(Debug)]
pub struct Squash<'a> {
    pub baseline: &'a Migration,
    pub stands_for: Vec<String>,
    /// The folder's versions, without the baseline. Squashed files are included if they are still in the folder.
    pub versions: Vec<&'a Migration>,
}

/// Plans the squash if the folder has a baseline. A Flyway baseline is recognised by its name. Atlas calls a baseline
/// a checkpoint, and marks it with a comment. In any other case, the first file counts as a baseline only if the user
/// passed `--squash` (`is_asked`).
///
/// `stood_for` names the versions that the channel's current `baseline` replaces.
pub fn plan<'a>(
    folder: &'a Folder,
    versions: &[Stored<'_>],
    baseline: Option<Stored<'_>>,
    stood_for: &[String],
    is_asked: bool,
) -> Result<Option<Squash<'a>>, Error> {
    if folder.layout == Layout::Atlas
        && folder.versions.first().is_some_and(|first| atlas::is_checkpoint(&first.file))
    {
        let is_pushed = baseline.is_some_and(|old| old.name == folder.versions[0].name);
        return of_atlas(folder, versions, is_pushed.then_some(stood_for));
    }
    let Some((first, rest)) = folder.versions.split_first().filter(|_| !versions.is_empty()) else {
        return Ok(None);
    };
    if folder.layout == Layout::Flyway && flyway_baseline(&first.name).is_some() {
        let order = |name: &str| Name::parse(name).map(|name| name.order());
        let is_pushed = baseline.is_some_and(|old| {
            old.name == first.name
                || (order(old.name) == order(&first.name) && first.file.matches(old.checksum))
        });
        let mut squash = of_flyway(folder, versions)?;
        // A baseline that was already pushed keeps its list of replaced versions. A version that reached the folder
        // later is not added to the list, even if its number is lower than the baseline's.
        if let Some(squash) = squash.as_mut().filter(|_| is_pushed) {
            squash.stands_for = stood_for.to_vec();
        }
        return Ok(squash);
    }
    let is_first = |stored: &Stored<'_>| stored.name == first.name && first.file.matches(stored.checksum);
    if !is_asked || baseline.as_ref().is_some_and(is_first) {
        return Ok(None);
    }
    let is_kept = |stored: &Stored<'_>| rest.iter().any(|version| version.name == stored.name);
    let first_kept = versions.iter().position(is_kept).unwrap_or(versions.len());
    // `first_kept` is the channel's first version that is still in the folder. All versions before it are squashed.
    //
    // A version from a Git branch that was merged late can come after `first_kept` in the channel, although its name
    // sorts earlier. Such a version also counts as squashed if the folder lacks it. If the folder lacks any other
    // version, the Git checkout is outdated, and the registry refuses the push.
    let is_merged_late = |stored: &Stored<'_>| {
        folder.layout.allows_out_of_order() && !is_kept(stored) && stored.name < versions[first_kept].name
    };
    let (earlier, later) = versions.split_at(first_kept);
    let squashed = earlier.iter().chain(later.iter().filter(|stored| is_merged_late(stored)));
    let stands_for: Vec<String> = squashed.map(|stored| stored.name.to_owned()).collect();
    if stands_for.is_empty() || versions.iter().any(is_first) {
        return Err(Error::new(
            &first.file.path,
            "the folder's first file squashes nothing",
            "replace the oldest files with one file that holds their entire schema, or leave out --squash",
        ));
    }
    Ok(Some(Squash { baseline: first, stands_for, versions: rest.iter().collect() }))
}

/// Plans the squash for an Atlas checkpoint. The files that precede the checkpoint are stored even in a new channel,
/// because an imported database may still have to run some of those files.
fn of_atlas<'a>(
    folder: &'a Folder,
    stored: &[Stored<'_>],
    stood_for: Option<&[String]>,
) -> Result<Option<Squash<'a>>, Error> {
    let baseline = &folder.versions[0];
    let mut stands_for: BTreeSet<&str> =
        stored.iter().map(|one| one.name).filter(|name| *name <= baseline.name.as_str()).collect();
    let mut versions = Vec::new();
    for (name, parsed) in &folder.squashed {
        let version = parsed.as_ref().map_err(Error::clone)?;
        // Leave out an earlier checkpoint, except in the channel's first push. In that push, the checkpoint becomes
        // the channel's first version.
        if stored.is_empty() || !atlas::is_checkpoint(&version.file) {
            versions.push(version);
            stands_for.insert(name);
        }
    }
    if stands_for.is_empty() || stands_for.contains(baseline.name.as_str()) {
        return Ok(None);
    }
    versions.extend(&folder.versions[1..]);
    let stands_for =
        stood_for.map_or_else(|| stands_for.into_iter().map(str::to_owned).collect(), <[String]>::to_vec);
    Ok(Some(Squash { baseline, stands_for, versions }))
}

fn of_flyway<'a>(folder: &'a Folder, stored: &[Stored<'_>]) -> Result<Option<Squash<'a>>, Error> {
    let baseline = &folder.versions[0];
    let order = |name: &str| Name::parse(name).map(|name| name.order());
    let is_squashed = |name: &&str| order(name).is_some() && order(name) <= order(&baseline.name);
    let names = stored.iter().map(|stored| stored.name);
    let mut stands_for: Vec<String> = names.filter(is_squashed).map(str::to_owned).collect();
    if stands_for.is_empty() || stands_for.contains(&baseline.name) {
        return Ok(None);
    }
    // If the channel began with an earlier baseline, that baseline already covers the files up to its version.
    let floor = flyway_baseline(stored[0].name).map(|name| name.order());
    let mut versions = Vec::new();
    for (name, parsed) in folder.squashed.iter().filter(|(name, _)| order(name) > floor) {
        versions.push(parsed.as_ref().map_err(Error::clone)?);
        if !stands_for.contains(name) {
            stands_for.push(name.clone());
        }
    }
    versions.extend(&folder.versions[1..]);
    Ok(Some(Squash { baseline, stands_for, versions }))
}

pub(crate) fn flyway_baseline(name: &str) -> Option<Name> {
    Name::parse(name).filter(|name| name.prefix == Prefix::Baseline)
}
