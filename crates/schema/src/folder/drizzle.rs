//! Reads the files that a Drizzle folder lists in `meta/_journal.json`. Like Drizzle, Reeve never runs an unlisted
//! file.

use std::collections::{HashMap, HashSet};

use serde::Deserialize;

use super::listing::Entry;
use super::{Plan, Planned};
use crate::error::{Problems, abbreviate};
use crate::{Error, Kind, notes};

pub(super) const JOURNAL: &str = "meta/_journal.json";

#[derive(Deserialize)]
struct Journal {
    dialect: Option<String>,
    entries: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    tag: String,
    when: i64,
}

pub(super) fn plan(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let by_path: HashMap<&str, &Entry> = entries.iter().map(|entry| (entry.path.as_str(), entry)).collect();
    let missing = || Error::new(JOURNAL, "it is missing", "name the folder that drizzle-kit writes to");
    let file = by_path.get(JOURNAL).ok_or_else(missing)?.read()?;
    let journal: Journal = serde_json::from_str(file.text()?).map_err(|error| {
        let advice = "correct it; a merge may have left conflict markers";
        Error::at(JOURNAL, (error.line() as u32).max(1), error.to_string(), advice)
    })?;
    if let Some(dialect) = journal.dialect.filter(|name| !matches!(name.as_str(), "pg" | "postgresql")) {
        let what = format!("these migrations were made for {dialect}");
        return Err(Error::new(JOURNAL, what, "generate them again with dialect: \"postgresql\""));
    }
    if journal.entries.is_empty() {
        return Err(Error::new(JOURNAL, "it lists no migration", "run drizzle-kit generate"));
    }
    let (mut problems, mut listed, mut latest) = (Problems::default(), HashSet::new(), i64::MIN);
    for Listed { tag, when } in journal.entries {
        let path = format!("{tag}.sql");
        let refuse = |what: &str, advice: &str| {
            Error::new(JOURNAL, format!("{} {what}", abbreviate(&path, 100)), advice)
        };
        let Some(entry) = by_path.get(path.as_str()) else {
            problems
                .add(refuse("is listed, but is not in the folder", "restore the file, or remove its entry"));
            continue;
        };
        if !listed.insert(entry.path.as_str()) {
            problems.add(refuse("is listed twice", "remove one entry"));
        }
        if when <= latest {
            plan.warnings.push(format!(
                "{} is not dated after the earlier journal entries. Drizzle skips it in a database that has \
                 applied those entries, but Reeve runs it",
                path.replace(char::is_control, " ")
            ));
        }
        latest = latest.max(when);
        plan.files.push(Planned {
            note: Some((notes::WHEN, when.to_string())),
            ..Planned::new(Kind::Version, tag, (*entry).clone())
        });
    }
    for entry in entries {
        if entry.stem().is_some() && !listed.contains(entry.path.as_str()) {
            plan.ignore(entry, "meta/_journal.json does not list it");
        }
    }
    problems.finish()
}
