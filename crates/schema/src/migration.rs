//! One migration: its files and the statements to run.

use std::borrow::Cow;

use crate::callbacks::{self, Phase};
use crate::flyway::{self, Settings};
use crate::limits::FILE_BYTES_MAX;
use crate::roles::RoleMap;
use crate::sections::{Markers, Section, UpDownSections};
use crate::version_number::Version;
use crate::{Error, File, Layout, Script, atlas, notes, placeholders, sql};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Version,
    /// A Flyway `R__` file. It runs after the versions, and runs again whenever it has changed.
    Repeatable,
    Seed,
}

#[derive(Clone, Debug)]
pub struct Migration {
    pub kind: Kind,
    /// Unique among migrations of the same kind, such as `20240611_add_orders`.
    pub name: String,
    pub file: File,
    /// A separate down script.
    pub down_file: Option<File>,
    /// Whether there is a down script, separate or as a section of `file`.
    pub has_down: bool,
    pub up: Script,
    /// The checksums of this version's earlier texts. A later push can replace a version's text to repair it.
    pub former_checksums: Vec<String>,
    /// If the migration belongs to an additional history (`--history SCHEMA=DIR`), this is that history's schema. The
    /// migration's name and paths then begin with `SCHEMA/`.
    pub history: Option<String>,
    roles: RoleMap,
}

impl Migration {
    /// Splits the up script into statements, and refuses statements that cannot run in a tenant's database.
    pub fn parse(
        layout: Layout,
        kind: Kind,
        name: String,
        file: File,
        down_file: Option<File>,
    ) -> Result<Migration, Error> {
        Migration::parse_with(&RoleMap::default(), layout, kind, name, file, down_file)
    }

    /// Like [`Migration::parse`], for a channel that maps role names.
    pub fn parse_with(
        roles: &RoleMap,
        layout: Layout,
        kind: Kind,
        name: String,
        file: File,
        down_file: Option<File>,
    ) -> Result<Migration, Error> {
        let rules = rules(layout, kind);
        let (history, own_name) = name.split_once('/').filter(|_| rules.history_table().is_some()).unzip();
        let (history, own_name) = (history.map(str::to_owned), own_name.unwrap_or(&name));
        let phase = callbacks::phase(&name).filter(|_| rules == Layout::Flyway && kind == Kind::Repeatable);
        let has_version = match rules {
            Layout::Flyway => phase.is_some() || flyway::Name::parse(own_name).is_some(),
            Layout::Drizzle | Layout::Diesel | Layout::Atlas | Layout::Hasura => true,
            Layout::Sqlx | Layout::GolangMigrate | Layout::Dbmate | Layout::Goose | Layout::Supabase => {
                Version::of(rules, own_name).is_some()
            }
            Layout::Prisma | Layout::Numbered | Layout::Dump | Layout::Manifest => true,
        };
        if !has_version {
            return Err(misnamed(layout, &file.path));
        }
        for file in [&file].into_iter().chain(&down_file) {
            check_size(&file.path, file.bytes.len() as u64)?;
        }
        let halves = halves(rules, &file)?;
        let has_down = down_file.is_some() || !halves.down.is_empty();
        let up = script(rules, &file, &halves.up, roles)?;
        if matches!(phase, Some(Phase::BeforeEach | Phase::AfterEach)) && !up.in_transaction {
            return Err(Error::new(
                &file.path,
                "this callback runs inside each migration's transaction, but its statements \
                 cannot run in a transaction",
                "move its statements to beforeMigrate.sql or afterMigrate.sql",
            ));
        }
        Ok(Migration {
            kind,
            name,
            file,
            down_file,
            has_down,
            up,
            former_checksums: Vec::new(),
            history,
            roles: roles.clone(),
        })
    }

    /// The migration as its tool sees it: without the `SCHEMA/` prefix in its name and path.
    pub fn in_its_history(&self) -> Cow<'_, Migration> {
        let Some(prefix) = self.history.as_ref().map(|schema| format!("{schema}/")) else {
            return Cow::Borrowed(self);
        };
        let mut own = self.clone();
        own.history = None;
        for text in [&mut own.name, &mut own.file.path] {
            *text = text.replacen(&prefix, "", 1);
        }
        Cow::Owned(own)
    }

    /// Parses the down script, if there is one.
    pub fn down(&self, layout: Layout) -> Result<Option<Script>, Error> {
        let rules = rules(layout, self.kind);
        if let Some(file) = &self.down_file {
            return script(rules, file, &[whole(rules, file)?], &self.roles).map(Some);
        }
        let sections = halves(rules, &self.file)?.down;
        (!sections.is_empty()).then(|| script(rules, &self.file, &sections, &self.roles)).transpose()
    }
}

/// The layout whose parsing rules apply. Seeds do not belong to the folder's tool, so they are parsed as plain files.
fn rules(layout: Layout, kind: Kind) -> Layout {
    if kind == Kind::Seed { Layout::Numbered } else { layout }
}

fn halves(layout: Layout, file: &File) -> Result<UpDownSections<'_>, Error> {
    let markers = match layout {
        Layout::Dbmate => Some(Markers::Dbmate),
        Layout::Goose => Some(Markers::Goose),
        // A marker is a comment such as `-- migrate:up`. In pg_dump's output, a line that looks like a marker is
        // really part of a function body or of table data.
        Layout::Dump if file.has_dump_header() => None,
        // These files may have been written for a tool that uses markers. If the markers were ignored, the down section
        // would run right after the up section.
        Layout::Numbered | Layout::Manifest | Layout::Dump => Markers::find(file.text()?),
        Layout::Prisma | Layout::Flyway | Layout::Sqlx | Layout::GolangMigrate => None,
        Layout::Drizzle | Layout::Diesel | Layout::Supabase | Layout::Atlas | Layout::Hasura => None,
    };
    match markers {
        Some(markers) => markers.split(&file.path, file.text()?),
        None => Ok(UpDownSections { up: vec![whole(layout, file)?], down: Vec::new() }),
    }
}

fn whole(layout: Layout, file: &File) -> Result<Section<'_>, Error> {
    let text = file.text()?;
    let no_transaction = match layout {
        Layout::Flyway => Settings::detach(file).0.no_transaction,
        Layout::Sqlx | Layout::Numbered | Layout::Manifest | Layout::Dump => {
            text.starts_with("-- no-transaction")
        }
        Layout::Prisma | Layout::GolangMigrate | Layout::Dbmate | Layout::Goose => false,
        Layout::Diesel => notes::get(file, notes::RUN_IN_TRANSACTION) == Some("false"),
        Layout::Atlas => atlas::directive(file, "txmode") == Some("none"),
        Layout::Drizzle | Layout::Supabase | Layout::Hasura => false,
    };
    let mut section = Section::whole(text, no_transaction);
    if layout == Layout::Drizzle {
        section.pieces = sql::between_breakpoints(text);
    }
    section.skips_supabase_roles = layout == Layout::Supabase;
    Ok(section)
}

fn script(layout: Layout, file: &File, sections: &[Section<'_>], roles: &RoleMap) -> Result<Script, Error> {
    match (layout, sections) {
        (Layout::Flyway, [whole]) => {
            let text = placeholders::replace(file)?;
            sql::parse(&file.path, &[Section::whole(&text, whole.no_transaction)], roles)
        }
        _ => sql::parse(&file.path, sections, roles),
    }
}

pub(crate) fn check_size(path: &str, bytes: u64) -> Result<(), Error> {
    if bytes <= FILE_BYTES_MAX {
        return Ok(());
    }
    Err(Error::new(
        path,
        format!(
            "the file has {bytes} bytes, and at most {FILE_BYTES_MAX} ({} MiB) are allowed",
            FILE_BYTES_MAX >> 20
        ),
        "split it, or load bulk data after a tenant is created",
    ))
}

pub(crate) fn misnamed(layout: Layout, path: &str) -> Error {
    let example = match layout {
        Layout::Prisma => "20240611120000_name/migration.sql",
        Layout::Flyway => "V1.2__name.sql or R__name.sql",
        Layout::Supabase => "20240611120000_name.sql",
        Layout::GolangMigrate => "000001_name.up.sql",
        Layout::Hasura => "1718107200000_name/up.sql",
        _ => "001_name.sql",
    };
    Error::new(
        path,
        format!("the name does not fit the {layout} layout"),
        format!("name it like {example}, move it out of the folder, or pass it as --seed"),
    )
}
