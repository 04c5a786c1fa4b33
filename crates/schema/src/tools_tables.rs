//! Recognizes the tables in which a tool for migrations written as code keeps its own records.

/// The history and lock tables, except those whose last word is `migration` or `migrations`.
const TABLES: [&str; 7] = [
    "_yoyo_log",
    "atlas_schema_revisions",
    "databasechangelog",
    "databasechangeloglock",
    "doctrine_migration_versions",
    "flyway_schema_history",
    "knex_migrations_lock",
];
/// The schemas in which a tool keeps its history.
const SCHEMAS: [&str; 2] = ["prisma_contract", "sqitch"];

/// Whether the table belongs to a migration tool, and not to the application. The names have no quotes.
pub fn is_tools_table(schema: &str, table: &str) -> bool {
    let table = table.to_ascii_lowercase();
    matches!(table.rsplit('_').next(), Some("migration" | "migrations"))
        || TABLES.contains(&table.as_str())
        || SCHEMAS.contains(&schema)
}
