//! Reads and writes the state that a move stores in its copy of the database. The state consists of:
//! - the position in the source's WAL that the copy has reached;
//! - the token of the applier that is allowed to write;
//! - a flag for whether the copy is complete.
//!
//! The state is updated in the same transaction as the copy's rows.
//!
//! Never read this state as the admin account. The move's temporary login owns the table, and tenant code runs as that
//! login. Such code could replace the table with a view, whose functions would then run with the admin's privileges.

use reeve_proto::v1::ReplicaIdentity;
use sqlx::PgConnection;

use super::login::run;
use crate::error::Error;
use crate::identifiers::literal;

/// The schema of everything that a move keeps in the copy.
pub const SCHEMA: &str = "_reeve_move";
/// The error code for a copy that cannot become the tenant's database.
pub const INCOMPLETE: &str = "COPY_INCOMPLETE";

/// Without a key, a publication `FOR ALL TABLES` would make PostgreSQL refuse the updates.
const CREATE: &str = "CREATE SCHEMA IF NOT EXISTS _reeve_move; \
    CREATE TABLE IF NOT EXISTS _reeve_move.position (lsn bigint NOT NULL, token text NOT NULL DEFAULT '', \
        is_complete boolean NOT NULL DEFAULT false, identities text[] NOT NULL DEFAULT '{}', \
        id integer PRIMARY KEY DEFAULT 1)";

/// A copy's committed state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The copy has every transaction whose commit record ends at or before this position in the source's WAL.
    pub lsn: u64,
    /// The source is closed, and the copy has all of its data.
    pub is_complete: bool,
}

/// Creates the position table with `start_lsn`, unless a position is already stored.
pub async fn install(session: &mut PgConnection, start_lsn: u64) -> Result<(), Error> {
    let script = format!(
        "{CREATE}; INSERT INTO {SCHEMA}.position (lsn) SELECT {} WHERE NOT EXISTS (TABLE {SCHEMA}.position)",
        start_lsn.cast_signed()
    );
    run(session, script).await
}

/// Reads the committed state, without waiting for the applier's open transaction.
pub async fn read(session: &mut PgConnection) -> Result<State, Error> {
    let query = "SELECT lsn, is_complete FROM _reeve_move.position";
    let row: Option<(i64, bool)> = sqlx::query_as(query).fetch_optional(session).await?;
    let (lsn, is_complete) = row.ok_or_else(missing)?;
    Ok(State { lsn: lsn.cast_unsigned(), is_complete })
}

/// A fencing token. Only the applier that holds the current token may write to the copy.
#[derive(Debug)]
pub(super) struct Token(String);

impl Token {
    /// Stores a new token, which invalidates any earlier applier's token, and marks the copy as incomplete. Returns
    /// the new token and the stored position.
    pub(super) async fn take(session: &mut PgConnection) -> Result<(Token, u64), Error> {
        let token = format!("{:032x}", rand::random::<u128>());
        let update = "UPDATE _reeve_move.position SET token = $1, is_complete = false RETURNING lsn";
        let update = sqlx::query_scalar(update).bind(&token);
        let lsn: Option<i64> = update.fetch_optional(session).await?;
        Ok((Token(token), lsn.ok_or_else(missing)?.cast_unsigned()))
    }

    /// Begins a transaction. No other applier can replace the token until the transaction ends.
    pub(super) async fn begin(&self, session: &mut PgConnection) -> Result<(), Error> {
        let script = format!("BEGIN; {}", self.update("is_complete = false"));
        Token::require(session, script).await
    }

    /// Stores a new position. Call this when no transaction is open.
    pub(super) async fn advance(&self, session: &mut PgConnection, lsn: u64) -> Result<(), Error> {
        Token::require(session, self.set_lsn(lsn)).await
    }

    /// The statement that stores a position.
    pub(super) fn set_lsn(&self, lsn: u64) -> String {
        self.update(&format!("lsn = {}", lsn.cast_signed()))
    }

    /// Marks the copy as complete, and commits.
    pub(super) async fn complete(
        &self,
        session: &mut PgConnection,
        identities: &[ReplicaIdentity],
    ) -> Result<(), Error> {
        let fields =
            identities.iter().flat_map(|one| [&one.schema, &one.table, &one.former, &one.former_index]);
        let fields: Vec<String> = fields.map(|field| literal(field)).collect();
        let set = format!("is_complete = true, identities = ARRAY[{}]::pg_catalog.text[]", fields.join(", "));
        Token::require(session, format!("{}; COMMIT", self.update(&set))).await
    }

    fn update(&self, set: &str) -> String {
        format!("UPDATE {SCHEMA}.position SET {set} WHERE token OPERATOR(pg_catalog.=) '{}'", self.0)
    }

    async fn require(session: &mut PgConnection, script: String) -> Result<(), Error> {
        let result = sqlx::raw_sql(sqlx::AssertSqlSafe(script)).execute(session).await?;
        match result.rows_affected() {
            1 => Ok(()),
            _ => Err(Error::retry("CONNECTION", "another attempt has taken the copy over")),
        }
    }
}

/// If the copy is complete, invalidates every token and returns the replica identities to restore. Otherwise returns
/// `None`.
pub(super) async fn close(session: &mut PgConnection) -> Result<Option<Vec<ReplicaIdentity>>, Error> {
    let update = "UPDATE _reeve_move.position SET token = '' WHERE is_complete RETURNING identities";
    let fields: Option<Vec<String>> = sqlx::query_scalar(update).fetch_optional(session).await?;
    let identity = |[schema, table, former, former_index]: &[String; 4]| ReplicaIdentity {
        schema: schema.clone(),
        table: table.clone(),
        former: former.clone(),
        former_index: former_index.clone(),
    };
    Ok(fields.map(|fields| fields.as_chunks::<4>().0.iter().map(identity).collect()))
}

fn missing() -> Error {
    Error::permanent(INCOMPLETE, "the copy on the target has lost its replication position")
}
