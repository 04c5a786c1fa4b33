//! The folder layouts that Reeve reads.

use std::fmt;
use std::str::FromStr;

use crate::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    Prisma,
    Flyway,
    Sqlx,
    GolangMigrate,
    Dbmate,
    Goose,
    Drizzle,
    Diesel,
    Supabase,
    Atlas,
    Hasura,
    /// Numbered files that do not belong to any known tool.
    Numbered,
    /// One SQL file, as pg_dump writes it.
    Dump,
    /// A folder whose files are listed in `versions.toml`.
    Manifest,
}

impl Layout {
    pub const ALL: [Layout; 14] = [
        Layout::Prisma,
        Layout::Flyway,
        Layout::Sqlx,
        Layout::GolangMigrate,
        Layout::Dbmate,
        Layout::Goose,
        Layout::Drizzle,
        Layout::Diesel,
        Layout::Supabase,
        Layout::Atlas,
        Layout::Hasura,
        Layout::Numbered,
        Layout::Dump,
        Layout::Manifest,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Layout::Prisma => "prisma",
            Layout::Flyway => "flyway",
            Layout::Sqlx => "sqlx",
            Layout::GolangMigrate => "golang-migrate",
            Layout::Dbmate => "dbmate",
            Layout::Goose => "goose",
            Layout::Drizzle => "drizzle",
            Layout::Diesel => "diesel",
            Layout::Supabase => "supabase",
            Layout::Atlas => "atlas",
            Layout::Hasura => "hasura",
            Layout::Numbered => "numbered",
            Layout::Dump => "pg_dump",
            Layout::Manifest => "versions.toml",
        }
    }

    /// Whether the tool, by default, runs a new migration that sorts before an already applied migration.
    pub fn allows_out_of_order(self) -> bool {
        matches!(self, Layout::Prisma | Layout::Sqlx | Layout::Dbmate | Layout::Diesel | Layout::Hasura)
    }

    /// The schema that holds the history table by default.
    pub fn history_schema(self) -> &'static str {
        match self {
            Layout::Drizzle => "drizzle",
            Layout::Supabase => "supabase_migrations",
            Layout::Atlas => "atlas_schema_revisions",
            _ => "public",
        }
    }

    /// The default name of the table in which the tool records applied migrations.
    pub fn history_table(self) -> Option<&'static str> {
        match self {
            Layout::Prisma => Some("_prisma_migrations"),
            Layout::Flyway => Some("flyway_schema_history"),
            Layout::Sqlx => Some("_sqlx_migrations"),
            Layout::GolangMigrate | Layout::Dbmate | Layout::Supabase => Some("schema_migrations"),
            Layout::Drizzle => Some("__drizzle_migrations"),
            Layout::Diesel => Some("__diesel_schema_migrations"),
            Layout::Goose => Some("goose_db_version"),
            Layout::Atlas => Some("atlas_schema_revisions"),
            // Hasura keeps its history in its metadata, which only the Hasura server should write.
            Layout::Hasura | Layout::Numbered | Layout::Dump | Layout::Manifest => None,
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Layout {
    type Err = Error;

    fn from_str(text: &str) -> Result<Layout, Error> {
        let wanted = text.trim().replace('_', "-");
        Layout::ALL
            .into_iter()
            .find(|layout| layout.name().replace('_', "-").eq_ignore_ascii_case(&wanted))
            .ok_or_else(|| {
                let names = Layout::ALL.map(Layout::name).join(", ");
                Error::new(text, "there is no such layout", format!("use one of {names}"))
            })
    }
}
