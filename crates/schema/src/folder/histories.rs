//! Joins several migration histories into one list of files. A history is a folder of migrations that has its own
//! schema and its own history table.
//!
//! The files of an additional history are named `SCHEMA/NAME`. In the first push, these files come before the files of
//! the main folder.

use std::path::Path;

use super::{Folder, Options};
use crate::{Error, Migration};

impl Folder {
    pub(super) fn add_history(&mut self, schema: &str, path: &Path, options: &Options) -> Result<(), Error> {
        let refuse = |what: String, advice| Err(Error::new(&path.display().to_string(), what, advice));
        if self.layout.history_table().is_none() {
            return refuse(
                format!("the {} layout has no history table", self.layout),
                "name the tool with --layout",
            );
        }
        if self.versions.iter().any(|one| one.history.as_deref() == Some(schema)) {
            return refuse(
                format!("schema {schema} has a history already"),
                "give each history a schema of its own",
            );
        }
        let mut placeholders = options.placeholders.clone();
        placeholders.push(("flyway:defaultSchema".to_owned(), schema.to_owned()));
        let options = Options {
            layout: Some(self.layout),
            placeholders,
            no_placeholders: options.no_placeholders,
            roles: options.roles.clone(),
            ..Options::default()
        };
        let other = Folder::read(path, &options)?;
        let prefix = format!("{schema}/");
        let rename = |mut migration: Migration| {
            migration.name.insert_str(0, &prefix);
            for file in [&mut migration.file].into_iter().chain(&mut migration.down_file) {
                file.path.insert_str(0, &prefix);
            }
            migration.history = Some(schema.to_owned());
            migration
        };
        self.versions.splice(..0, other.versions.into_iter().map(rename));
        self.repeatables.splice(..0, other.repeatables.into_iter().map(rename));
        self.warnings.extend(other.warnings.iter().map(|warning| format!("{schema}: {warning}")));
        Ok(())
    }

    /// Reorders `versions` so that the list starts with the versions in `pushed`, which the channel already has. The
    /// list is initially grouped by history. Without reordering, a new version of one history would come before the
    /// pushed versions of the next history.
    ///
    /// There is one exception. If a new version sorts before a pushed version of the same history, the new version
    /// stays in front.
    pub fn follow_order(&mut self, pushed: &[&str]) {
        if self.versions.iter().all(|one| one.history.is_none()) {
            return;
        }
        let (mut placed, mut next) = (Vec::new(), (None, usize::MAX));
        for version in self.versions.drain(..).rev() {
            let limit = if next.0 == version.history { next.1 } else { usize::MAX };
            let own = pushed.iter().position(|name| *name == version.name);
            next = (version.history.clone(), own.unwrap_or(limit));
            placed.push((next.1, version));
        }
        placed.reverse();
        placed.sort_by_key(|(place, _)| *place);
        self.versions = placed.into_iter().map(|(_, version)| version).collect();
    }
}
