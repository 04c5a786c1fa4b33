//! Detects DDL on a move's source by hashing the source's catalogs, because logical decoding does not report DDL. The
//! check takes no locks on the tenant's tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sqlx::PgConnection;

use crate::error::Error;

/// The error code for a source whose definitions have changed.
pub const SCHEMA_CHANGED: &str = "SCHEMA_CHANGED_DURING_MOVE";

const FINGERPRINT: &str = include_str!("fingerprint.sql");

/// Maps each kind of object, such as "a column", to a hash of all objects of that kind. Only fingerprints from the
/// same server can be compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(BTreeMap<String, String>);

impl Fingerprint {
    /// Reads the fingerprint of the session's database. It also covers the list of tables in `publication`.
    pub async fn read(session: &mut PgConnection, publication: &str) -> Result<Fingerprint, Error> {
        let query = sqlx::query_as(FINGERPRINT).bind(publication);
        let rows: Vec<(String, String)> = query.fetch_all(session).await?;
        Ok(Fingerprint(rows.into_iter().collect()))
    }

    /// Fails with [`SCHEMA_CHANGED`] if `later` differs from this fingerprint. The error names the kinds of object
    /// that changed.
    pub fn check(&self, later: &Fingerprint) -> Result<(), Error> {
        let mut kinds: Vec<&str> = self.0.keys().chain(later.0.keys()).map(String::as_str).collect();
        kinds.retain(|kind| self.0.get(*kind) != later.0.get(*kind));
        kinds.sort_unstable();
        kinds.dedup();
        if kinds.is_empty() {
            return Ok(());
        }
        let why = format!(
            "the source's schema changed while it was copied ({}); start again when nothing runs DDL there, or copy it \
             offline",
            kinds.join("; ")
        );
        Err(Error::permanent(SCHEMA_CHANGED, why))
    }
}
