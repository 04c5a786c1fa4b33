//! Decides which tables need `REPLICA IDENTITY FULL` during a move, and which cannot be published at all.

use serde::{Deserialize, Serialize};
use sqlx::PgConnection;

use super::tables::{self, Table};
use crate::error::Error;

/// Describes the replica identities of the tables `$1`. `$2` is the name of the move's publication.
///
/// A table needs `FULL` if it has no usable key. PostgreSQL does not accept a deferrable key as an identity. A key
/// with a generated column is unusable too, because versions before 18 do not send that column.
const IDENTITIES: &str = "
    SELECT c.oid::bigint, c.relreplident <> 'f' AND coalesce(k.is_generated, true),
        CASE WHEN c.relreplident = 'd' OR k.name IS NOT NULL THEN 'default' ELSE 'nothing' END,
        CASE WHEN c.relreplident = 'i' THEN coalesce(k.name, '') ELSE '' END,
        EXISTS (SELECT FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid
            WHERE m.prrelid = c.oid AND p.pubname = $2),
        CASE WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'owner'
            WHEN (c.relreplident = 'f' OR coalesce(k.is_generated, true)) AND EXISTS (
                SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated = 'v' AND NOT attisdropped) THEN 'virtual'
            -- Another publication has the table. That matters only with a key: without one, its updates fail already.
            WHEN k.is_generated AND EXISTS (
                SELECT FROM pg_publication p, pg_get_publication_tables(p.pubname::text) AS listed
                WHERE (p.pubupdate OR p.pubdelete) AND NOT starts_with(p.pubname, 'reeve_')
                    AND (listed.relid = c.oid OR listed.relid IN (SELECT pg_partition_ancestors(c.oid)::oid))) THEN 'published'
        END
    FROM unnest($1::bigint[]) WITH ORDINALITY AS wanted (id, place) JOIN pg_class c ON c.oid = wanted.id::oid
    LEFT JOIN LATERAL (
        SELECT (SELECT relname::text FROM pg_class WHERE oid = i.indexrelid) AS name, EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> ''
                AND attnum = ANY (i.indkey[0:i.indnkeyatts - 1])) AS is_generated
        FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
            AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'd' THEN i.indisprimary END
        LIMIT 1) k ON true
    ORDER BY wanted.place";

/// One table that the publication must list.
pub(super) struct Candidate {
    pub table: Table,
    /// The table's current identity, if it must be replaced by `FULL`.
    pub former: Option<Former>,
    pub is_published: bool,
    /// Why the table cannot be published. The text continues a sentence that begins with the table's name.
    pub obstacle: Option<&'static str>,
}

/// A table's original replica identity, to be restored after the move. It is stored in the publication's comment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Former {
    /// The OID identifies the table, because the table may be renamed during the move.
    pub oid: i64,
    pub schema: String,
    pub table: String,
    /// "default" or "nothing". A `USING INDEX` identity whose index was dropped is recorded as "nothing", because it
    /// behaves like `REPLICA IDENTITY NOTHING`.
    pub kind: String,
    /// The index's name if the identity was `USING INDEX`, and empty otherwise.
    pub index: String,
}

type Row = (i64, bool, String, String, bool, Option<String>);

/// Describes these tables, except those that have been dropped.
pub(super) async fn inspect(
    session: &mut PgConnection,
    tables: &[Table],
    publication: &str,
) -> Result<Vec<Candidate>, Error> {
    let query = sqlx::query_as(IDENTITIES).bind(tables::oids(tables));
    let rows: Vec<Row> = query.bind(publication).fetch_all(session).await?;
    let mut tables = tables.iter();
    let candidate = |(oid, needs_full, kind, index, is_published, obstacle): Row| {
        let table = tables.find(|table| table.oid == oid)?.clone();
        let former = needs_full.then(|| Former {
            oid,
            schema: table.schema.clone(),
            table: table.name.clone(),
            kind,
            index,
        });
        Some(Candidate { table, former, is_published, obstacle: obstacle.as_deref().map(explain) })
    };
    Ok(rows.into_iter().filter_map(candidate).collect())
}

fn explain(obstacle: &str) -> &'static str {
    match obstacle {
        "owner" => {
            "belongs to a role whose privileges this login lacks, and only an owner can publish a table"
        }
        "virtual" => {
            "has a virtual generated column and needs REPLICA IDENTITY FULL, but PostgreSQL would then refuse its \
             updates; give it a primary key of ordinary columns as its identity"
        }
        _ => {
            "has a generated column in its key and needs REPLICA IDENTITY FULL, which could break another publication \
             that includes the table; remove the table from that publication"
        }
    }
}
