//! Reads a dump in any of pg_dump's formats, and converts it to the only archive format that agents load.
//!
//! ```text
//! plain SQL ────────────┐
//! custom ───────────────┼─► entries and rows, in UTF-8 ─► a custom archive that PostgreSQL 15 can read
//! directory, tar ───────┘
//! ```
//! No statement from a dump is executed on this machine. This module uses blocking I/O, so call it on its own thread.

mod archive;
pub mod contents;
mod encoding;
mod history;
mod identities;
mod input;
mod local_time;
mod names;
mod open;
mod plain;
mod properties;
mod script;
#[cfg(test)]
mod tests;
mod toc;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use reeve_database::profile::stored;
use reeve_domain::tenant::profile::Profile;
use reeve_schema::roles::RoleMap;

use self::archive::Files;
pub use self::encoding::Encoding;
pub(crate) use self::history::history_names;
use self::input::{Format, Reader};
pub use self::open::OpenError;
pub use self::properties::Properties;
use self::toc::{Entry, Toc};
use self::writer::{ROWS_BLOCK, Writer};

/// A dump whose definitions have been read.
pub struct Dump {
    entries: Vec<Entry>,
    rows: Rows,
    /// The rows of the migration history tables, by entry id. Empty unless `read_history` has read them in advance.
    history: BTreeMap<i64, Vec<u8>>,
    /// The time zone of a live source's sessions, and whether it is the importing role's own. No dump records the
    /// server's setting.
    time_zone: Option<(String, bool)>,
    /// A live source's other settings that change what SQL means.
    settings: Vec<crate::pg_dump::ServerSetting>,
    /// What the new tenant's database gets. The archive takes it to the agent, so that the registry sees no secret.
    pub profile: Option<Profile>,
    /// Identifies a live source, whichever address leads to it.
    pub source_id: Option<String>,
    /// Whether this import follows the source. It then restores the replica identities itself, at the switch.
    is_followed: bool,
}

/// Where the rows are.
enum Rows {
    Plain(File, Option<Encoding>),
    Custom(Toc, Reader),
    Files(Toc, Files),
}

impl Dump {
    /// `encoding` applies to a dump that declares no encoding, or declares SQL_ASCII.
    fn of_path(path: &Path, encoding: Option<Encoding>) -> io::Result<Dump> {
        if path.is_dir() {
            return Dump::of_files(Files::Folder(path.to_owned()), encoding);
        }
        let file = File::open(path)?;
        let again = match file.metadata()?.is_file() {
            true => Some(file.try_clone()?),
            false => None,
        };
        Dump::detect(Box::new(file), again, encoding)
    }

    fn of_stream(stream: impl Read + Send + 'static, encoding: Option<Encoding>) -> io::Result<Dump> {
        Dump::detect(Box::new(stream), None, encoding)
    }

    /// Detects the format. `file` is a second handle to the same input as `stream`, or `None` if the input can be read
    /// only once.
    fn detect(
        stream: Box<dyn Read + Send>,
        file: Option<File>,
        encoding: Option<Encoding>,
    ) -> io::Result<Dump> {
        let mut input = input::open(stream)?;
        match input.format {
            Format::Custom => {
                let (toc, entries) = toc::read(&mut input.reader, true, encoding)?;
                let rows = Rows::Custom(toc, input.reader);
                Ok(Dump::new(entries, rows))
            }
            Format::Tar => {
                let file = file.filter(|_| !input.is_compressed);
                let file = file.map_or_else(|| input::spool(input.reader), Ok)?;
                Dump::of_files(Files::of_tar(file)?, encoding)
            }
            Format::Plain => {
                let file = file.map_or_else(|| input::spool(input.reader), Ok)?;
                let mut nowhere = io::sink();
                let mut checker = Writer::new(&mut nowhere);
                let entries = plain::convert(input::reopen(&file)?, encoding, &mut checker)?;
                checker.finish()?;
                let rows = Rows::Plain(file, encoding);
                Ok(Dump::new(entries, rows))
            }
        }
    }

    fn of_files(files: Files, encoding: Option<Encoding>) -> io::Result<Dump> {
        let (toc, entries) = toc::read(&mut files.open("toc.dat")?, false, encoding)?;
        let rows = Rows::Files(toc, files);
        Ok(Dump::new(entries, rows))
    }

    fn new(entries: Vec<Entry>, rows: Rows) -> Dump {
        let history = BTreeMap::new();
        Dump {
            entries,
            rows,
            history,
            time_zone: None,
            settings: Vec::new(),
            profile: None,
            source_id: None,
            is_followed: false,
        }
    }

    pub fn has_large_objects(&self) -> bool {
        self.entries.iter().any(|entry| entry.kind.starts_with("BLOB"))
    }

    /// The roles that appear in the dump's grants but not in the role map. Roles that own a table are left out.
    pub fn unmapped_roles(&self, roles: &RoleMap) -> BTreeSet<String> {
        let grants = self.entries.iter().filter(|entry| entry.kind == "ACL");
        let mut names: BTreeSet<String> =
            grants.flat_map(|entry| reeve_schema::map_roles(&entry.definition, roles).unknown).collect();
        names.retain(|name| !self.entries.iter().any(|entry| entry.kind == "TABLE" && entry.owner == *name));
        names
    }

    /// Writes the archive. After an error, the output must not be loaded.
    pub fn write(self, out: &mut dyn Write) -> io::Result<()> {
        self.write_rows_of(None, out)
    }

    /// Reads the whole dump, and returns an archive in which only the migration history table has rows. A table counts
    /// as a history table if it is named `table`, or has a name that a migration tool uses by default.
    pub fn without_rows(self, table: &str) -> io::Result<Vec<u8>> {
        let histories = history::history_entries(&self.entries, table);
        let mut archive = Vec::new();
        self.write_rows_of(Some(histories.iter().map(|entry| entry.id).collect()), &mut archive)?;
        Ok(archive)
    }

    fn write_rows_of(self, only: Option<Vec<i64>>, out: &mut dyn Write) -> io::Result<()> {
        // When rows are left out, do not refresh materialized views. Their queries may fail on empty tables.
        let listed =
            self.entries.iter().filter(|entry| only.is_none() || entry.kind != "MATERIALIZED VIEW DATA");
        let mut listed: Vec<Entry> = listed.cloned().collect();
        if !self.is_followed {
            listed.extend(identities::restoring(&self.entries));
        }
        listed.retain(|entry| entry.kind != stored::ENTRY_KIND);
        let last_id = self.entries.iter().chain(&listed).map(|entry| entry.id).max().unwrap_or(0);
        listed.extend(self.profile.as_ref().map(|profile| Entry {
            id: last_id.saturating_add(1),
            kind: stored::ENTRY_KIND.to_owned(),
            name: stored::ENTRY_NAME.to_owned(),
            section: toc::PRE_DATA,
            definition: stored::for_upload(profile),
            ..Entry::default()
        }));
        toc::write(out, &listed)?;
        let mut writer = Writer::new(out);
        writer.only = only;
        for (entry, rows) in &self.history {
            writer.begin(ROWS_BLOCK, *entry)?;
            writer.write_all(rows)?;
            writer.end()?;
        }
        writer.set_aside(self.history.keys().copied());
        match self.rows {
            Rows::Custom(toc, reader) => archive::copy_custom(&toc, &self.entries, reader, &mut writer)?,
            Rows::Files(toc, files) => archive::copy_files(&toc, &self.entries, &files, &mut writer)?,
            Rows::Plain(file, encoding) => {
                if plain::convert(input::reopen(&file)?, encoding, &mut writer)? != self.entries {
                    return Err(invalid("the dump changed while it was read"));
                }
            }
        }
        match writer.finish()? == self.history {
            true => Ok(()),
            false => Err(invalid("the migration history changed while it was read; run the import again")),
        }
    }
}

/// An error in the dump's content, as opposed to a local I/O error.
fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

fn cut_short() -> io::Error {
    io::ErrorKind::UnexpectedEof.into()
}
