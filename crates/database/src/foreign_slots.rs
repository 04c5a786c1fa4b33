//! Lists the logical replication slots that other programs have in Reeve's databases.

use crate::error::Error;
use crate::server::Server;

/// A temporary slot ends with its session. A lost slot is of no use to its consumer, and holds no WAL.
const LIST: &str = "SELECT database::text, slot_name::text FROM pg_replication_slots \
    WHERE datoid IN {our_databases} AND slot_name !~ '^reeve_(cdc|move)_' AND NOT temporary \
        AND wal_status IS DISTINCT FROM 'lost' ORDER BY 1, 2";

/// Each slot's database and name.
pub async fn all(server: &Server) -> Result<Vec<(String, String)>, Error> {
    Ok(sqlx::query_as(server.fill(LIST)).fetch_all(server).await?)
}

/// The names of the slots in one database.
pub async fn of(server: &Server, database: &str) -> Result<Vec<String>, Error> {
    let all = all(server).await?.into_iter();
    Ok(all.filter(|(own, _)| own == database).map(|(_, name)| name).collect())
}
