//! Reads `versions.toml`, which lists every file of a folder with its SHA-256.

use std::collections::HashSet;
use std::path::{Component, Path};

use serde::Deserialize;

use super::listing::Entry;
use super::{MANIFEST, PRISMA_LOCK, Plan, Planned, tools};
use crate::error::Problems;
use crate::file::newlines;
use crate::{Error, Kind, Layout};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    channel: String,
    #[serde(default)]
    version: Vec<Listed>,
    #[serde(default)]
    seed: Vec<Listed>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listed {
    number: u32,
    name: String,
    file: String,
    sha256: String,
}

pub(super) fn plan(root: &Path, entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let file = Entry::open(MANIFEST.to_owned(), root.join(MANIFEST))?.read()?;
    let text = file.text()?;
    let manifest: Manifest = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.as_bytes().get(..span.start));
        let advice =
            "it needs a channel, and number, name, file and sha256 for each [[version]] and [[seed]]";
        Error::at(MANIFEST, 1 + before.map_or(0, newlines), error.message(), advice)
    })?;
    if manifest.version.is_empty() {
        return Err(Error::new(MANIFEST, "it lists no version", "add a [[version]] for each file"));
    }
    plan.manifest_channel = Some(manifest.channel);
    plan.files = planned(root, manifest.version, Kind::Version)?;
    plan.files.extend(planned(root, manifest.seed, Kind::Seed)?);

    // Compare canonical paths, because versions.toml may list a file through a symbolic link.
    let real = |entry: &Entry| entry.location.canonicalize().ok();
    let listed: HashSet<_> = plan.files.iter().map(|file| real(&file.up)).collect();
    let mut problems = Problems::default();
    for entry in entries.iter().filter(|entry| entry.stem().is_some() && !listed.contains(&real(entry))) {
        problems.add(Error::new(
            &entry.path,
            "versions.toml does not list this file",
            "list it, or move it out of the folder",
        ));
    }
    problems.finish()
}

/// Switches to the Prisma layout if `versions.toml` lists Prisma migrations, so that Reeve fills Prisma's history
/// table.
pub(super) fn recognise_prisma(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let folder = |file: &Planned| {
        Some(file.up.path.strip_suffix("/migration.sql").filter(|name| !name.contains('/'))?.to_owned())
    };
    let versions = plan.files.iter().filter(|file| file.kind == Kind::Version);
    let names: Option<Vec<String>> = versions.map(folder).collect();
    if let (Some(lock), Some(names)) = (entries.iter().find(|entry| entry.path == PRISMA_LOCK), names) {
        tools::check_provider(lock)?;
        plan.layout = Layout::Prisma;
        for (file, name) in plan.files.iter_mut().zip(names) {
            file.name = name;
        }
    }
    Ok(())
}

fn planned(root: &Path, listed: Vec<Listed>, kind: Kind) -> Result<Vec<Planned>, Error> {
    let kind_name = kind_name(kind);
    let numbers: Vec<u32> = listed.iter().map(|listed| listed.number).collect();
    if let Some(why) = misnumbered(&numbers) {
        return Err(Error::new(
            MANIFEST,
            format!("{kind_name} {why}"),
            "number them 1, 2, 3 and so on, each once",
        ));
    }
    let mut names = HashSet::new();
    let mut files = Vec::new();
    for Listed { number, mut name, file, sha256 } in listed {
        if !Path::new(&file).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(Error::new(
                MANIFEST,
                format!("{kind_name} {number}: {file} is outside the folder"),
                "put it inside",
            ));
        }
        // versions.toml may use a name twice, but a channel needs unique names. So append the entry's number to a
        // duplicate name.
        while name.is_empty() || !names.insert(name.clone()) {
            name = format!("{name}_{number}");
        }
        let path = file.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/");
        let entry = Entry::open(path, root.join(file))?;
        files.push(Planned { sha256: Some(sha256), ..Planned::new(kind, name, entry) });
    }
    Ok(files)
}

pub(super) fn changed(path: &str, kind: Kind) -> Error {
    let advice = format!("revert the file, and list the change as a new {}", kind_name(kind));
    Error::new(MANIFEST, format!("{path} was changed after it was listed"), advice)
}

fn kind_name(kind: Kind) -> &'static str {
    if kind == Kind::Seed { "seed" } else { "version" }
}

/// Describes the problem if the numbers do not count up from one.
fn misnumbered(numbers: &[u32]) -> Option<String> {
    let (at, (found, expected)) =
        numbers.iter().zip(1..).enumerate().find(|(_, (found, expected))| *found != expected)?;
    Some(if numbers[..at].contains(found) {
        format!("{found} is listed twice")
    } else if numbers.contains(&expected) {
        format!("{found} is listed before {expected}")
    } else {
        format!("{expected} is missing")
    })
}
