//! Detects a migration that runs on the source during an import, even if the migration changes only rows.
//!
//! The tenant's migration ledger is written from the dump. A migration that runs after the dump would be missing from
//! the ledger, although its changes are replicated. Reeve would then run that migration a second time.

use reeve_database::Error;
use reeve_database::identifiers::ours;
use reeve_database::online::fingerprint::SCHEMA_CHANGED;
use sqlx::PgConnection;

use crate::dump::history_names;

const TABLES: &str = "SELECT oid::regclass::text FROM pg_class \
    WHERE relkind = 'r' AND relpersistence <> 't' AND relname::text = ANY ($1) ORDER BY 1";

/// The source's history tables, each with a hash of its rows.
pub(super) struct History(Vec<(String, Vec<u8>)>);

impl History {
    /// `table` is the name of the channel's history table.
    pub(super) async fn read(session: &mut PgConnection, table: &str) -> Result<History, Error> {
        let tables = sqlx::query_scalar(TABLES).bind(history_names(table));
        let tables: Vec<String> = tables.fetch_all(&mut *session).await?;
        let mut hashes = Vec::new();
        for table in tables {
            let hash = hash(session, &table).await?;
            hashes.push((table, hash));
        }
        Ok(History(hashes))
    }

    pub(super) async fn check(&self, session: &mut PgConnection) -> Result<(), Error> {
        for (table, before) in &self.0 {
            if hash(session, table).await? != *before {
                let why = format!(
                    "the migration history in {table} has changed; import again when no migration is running"
                );
                return Err(Error::permanent(SCHEMA_CHANGED, why));
            }
        }
        Ok(())
    }
}

async fn hash(session: &mut PgConnection, table: &str) -> Result<Vec<u8>, Error> {
    let query = format!(
        "SELECT sha256(textsend(coalesce(string_agg(line, ',' ORDER BY line), ''))) \
         FROM (SELECT ROW(h.*)::text COLLATE \"C\" AS line FROM {table} h) AS lines"
    );
    Ok(sqlx::query_scalar(ours(query)).fetch_one(session).await?)
}
