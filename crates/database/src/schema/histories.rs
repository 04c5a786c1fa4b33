//! Compares the migration histories of two databases of one tenant.

use std::collections::BTreeSet;

use reeve_schema::Setup;
use sqlx::Connection;

use super::ledger::Ledger;
use super::records::history_rows;
use crate::error::Error;
use crate::roles;
use crate::server::{Server, connect};

/// Whether the same versions have run in both databases, whoever has run them, and whether or not they were pushed.
pub async fn is_same(server: &Server, setup: &Setup, one: &str, other: &str) -> Result<bool, Error> {
    Ok(read(server, setup, one).await? == read(server, setup, other).await?)
}

/// One line for each version. It logs in as the dump role, because reading a tenant's table can run the tenant's code.
async fn read(server: &Server, setup: &Setup, database: &str) -> Result<BTreeSet<String>, Error> {
    roles::admit_dump(server, database).await?;
    let options = server.bulk_options(roles::DUMP_ROLE, database);
    let mut session = connect(&options).await.map_err(Error::of_login)?;
    let mut lines = BTreeSet::new();
    let histories: Vec<(Option<&String>, Setup)> = setup.each_history().collect();
    for (schema, own) in histories {
        let rows = history_rows(&mut session, &own).await?.unwrap_or_default();
        for row in rows.iter().filter(|row| row.state != "repeatable") {
            lines.insert(format!("{schema:?} {} {}", row.key, row.state));
        }
    }
    // Where Reeve writes the tool's table too, the ledger adds nothing, and may lag behind.
    if lines.is_empty() || setup.history_table().is_none() {
        lines.extend(Ledger::read_existing(&mut session).await?.version_names());
    }
    let _ = session.close().await;
    Ok(lines)
}
