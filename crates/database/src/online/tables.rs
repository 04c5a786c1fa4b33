//! Lists a database's relations, grouped by the method that a move uses to copy their contents.

use sqlx::PgConnection;

use crate::error::Error;
use crate::identifiers::quoted;

/// Lists the relations that hold data. The query reads only catalogs, and locks no relation. Like `pg_dump`, it
/// includes an extension's relation only if the relation is listed in `extconfig`.
const RELATIONS: &str = "
    WITH configuration AS (
        SELECT id, condition FROM pg_extension, unnest(extconfig, extcondition) AS listed (id, condition)
    ), members AS (
        SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'
    )
    SELECT CASE WHEN c.relkind <> 'r' THEN c.relkind::text WHEN x.id IS NOT NULL THEN 'x' ELSE c.relpersistence::text END,
        c.oid::bigint, n.nspname::text, c.relname::text, c.relispopulated, coalesce(x.condition, ''),
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND c.relkind <> 'S' AND attnum > 0
            AND NOT attisdropped AND attgenerated = '' ORDER BY attnum)
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN configuration x ON x.id = c.oid
    WHERE c.relkind IN ('r', 'm', 'S') AND n.nspname NOT IN ('information_schema', '_reeve_agent', '_reeve_move')
        AND NOT starts_with(n.nspname, 'pg_') AND (x.id IS NOT NULL OR c.oid NOT IN (TABLE members))
    ORDER BY n.nspname, c.relname";
pub(super) const HAS_LARGE_OBJECTS: &str = "SELECT EXISTS (SELECT FROM pg_largeobject_metadata)";

/// Everything that holds data. Each list is sorted by schema and name.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// The tables whose changes logical decoding sends. Partitions are listed, but their partitioned tables are not.
    pub published: Vec<Table>,
    pub unlogged: Vec<Table>,
    /// Materialized views, populated or not.
    pub views: Vec<Table>,
    /// Extensions' configuration tables.
    pub extension_tables: Vec<Table>,
    pub sequences: Vec<Table>,
    pub has_large_objects: bool,
}

/// A table, a materialized view or a sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub oid: i64,
    pub schema: String,
    pub name: String,
    /// The column names, unquoted, excluding generated columns. Empty for a sequence.
    pub columns: Vec<String>,
    /// False only for a materialized view `WITH NO DATA`.
    pub is_populated: bool,
    /// For an extension's table, the `WHERE` clause that selects the user's rows. An empty string selects all rows.
    pub condition: String,
}

impl Table {
    /// The schema-qualified name, quoted for SQL.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quoted(&self.schema), quoted(&self.name))
    }
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

type Row = (String, i64, String, String, bool, String, Vec<String>);

/// The relations of the session's database. Any role can list them.
pub async fn list(session: &mut PgConnection) -> Result<Tables, Error> {
    let rows: Vec<Row> = sqlx::query_as(RELATIONS).fetch_all(&mut *session).await?;
    let mut tables = Tables {
        has_large_objects: sqlx::query_scalar(HAS_LARGE_OBJECTS).fetch_one(session).await?,
        ..Tables::default()
    };
    for (kind, oid, schema, name, is_populated, condition, columns) in rows {
        let list = match kind.as_str() {
            "m" => &mut tables.views,
            "S" => &mut tables.sequences,
            "x" => &mut tables.extension_tables,
            "u" => &mut tables.unlogged,
            _ => &mut tables.published,
        };
        list.push(Table { oid, schema, name, columns, is_populated, condition });
    }
    Ok(tables)
}

/// The OIDs of some tables, for a query's parameter.
pub fn oids(tables: &[Table]) -> Vec<i64> {
    tables.iter().map(|table| table.oid).collect()
}
