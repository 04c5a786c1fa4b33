//! Reads a Diesel folder: one subfolder for each migration, with `up.sql`, `down.sql` and `metadata.toml`.

use std::collections::HashMap;

use serde::Deserialize;

use super::Plan;
use super::listing::Entry;
use super::tools::{Scripts, is_code};
use crate::error::Problems;
use crate::version_number::diesel_version;
use crate::{Error, Kind, notes};

/// The width of `__diesel_schema_migrations.version`.
const VERSION_CHARS_MAX: usize = 50;

#[derive(Deserialize)]
struct Metadata {
    run_in_transaction: Option<bool>,
}

pub(super) fn is_up(entry: &Entry) -> bool {
    entry.path.split_once('/').is_some_and(|(_, rest)| rest == "up.sql")
}

pub(super) fn plan(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let by_path: HashMap<&str, &Entry> = entries.iter().map(|entry| (entry.path.as_str(), entry)).collect();
    let beside = |folder: &str, name: &str| by_path.get(format!("{folder}/{name}").as_str()).copied();
    let (mut problems, mut scripts) = (Problems::default(), Scripts::default());
    for entry in entries.iter().filter(|entry| entry.stem().is_some() || is_code(entry)) {
        match entry.path.split_once('/') {
            Some((folder, "up.sql")) if diesel_version(folder).chars().count() > VERSION_CHARS_MAX => {
                let what = format!("Diesel's versions have at most {VERSION_CHARS_MAX} characters");
                problems.add(Error::new(&entry.path, what, "name the folder like 2024-06-11-120000_name"));
            }
            Some((folder, "up.sql")) => scripts.add_up(diesel_version(folder), folder, entry, &mut problems),
            Some((folder, _)) if beside(folder, "up.sql").is_none() => {
                let advice = "add that file, or move the folder out";
                problems.add(Error::new(&entry.path, "its folder has no up.sql", advice));
            }
            Some((folder, "down.sql")) => scripts.add_down(diesel_version(folder), entry, &mut problems),
            _ => plan.ignore(entry, "Diesel runs only the up.sql of each folder"),
        }
    }
    plan.files = scripts.pair(Kind::Version, &mut problems);
    for file in &mut plan.files {
        let metadata = beside(&file.name, "metadata.toml").and_then(|entry| problems.keep(read(entry)));
        if metadata.is_some_and(|metadata| metadata.run_in_transaction == Some(false)) {
            file.note = Some((notes::RUN_IN_TRANSACTION, "false".to_owned()));
        }
    }
    problems.finish()
}

fn read(entry: &Entry) -> Result<Metadata, Error> {
    let file = entry.read()?;
    toml::from_str(file.text()?).map_err(|error| {
        Error::new(&entry.path, error.message(), "write run_in_transaction = false, or true")
    })
}
