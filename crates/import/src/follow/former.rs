//! Reads and reopens the source of an import that has ended.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use reeve_database::identifiers::{ours, quoted};
use reeve_database::online::source::Source;
use reeve_database::online::tables::{self, Table};
use sqlx::{Connection, PgConnection};

use super::closure::{self, Closure};
use super::server::connect_to_first;
use super::source::{failed, refused};
use super::url::Address;
use super::{FollowError, closing};
use crate::dump::contents::{Columns, Contents, PIECE_BYTES, Sum, TableName};
use crate::pg_dump::SOURCE_ID;

/// The first key spells "reeb" in ASCII. There is no row if the database does not exist.
const LOCK: &str =
    "SELECT pg_try_advisory_lock(1919247714, oid::integer) FROM pg_database WHERE datname = $1";
/// Whether the database accepts connections, whether its transactions are read-only by default, and its comment.
const STATE: &str = "SELECT datallowconn, EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS setting \
        WHERE setdatabase = d.oid AND setrole = 0 \
            AND lower(setting) ~ '^default_transaction_read_only=(on|t|y|1)'), \
        coalesce(shobj_description(d.oid, 'pg_database'), '') \
    FROM pg_database d WHERE datname = $1";
const END_OTHERS: &str = "SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid WHERE pid <> $2";
const LARGE_OBJECTS: &str = "SELECT oid::bigint FROM pg_largeobject_metadata";
const PIECE: &str = "SELECT lo_get($1::bigint::oid, $2, $3)";

/// The database that a tenant was imported from. Only one program at a time can hold this value for a database.
pub struct Former {
    address: Address,
    /// Another database of the server, because a closed database cannot be opened from inside.
    outside: Source,
    session: PgConnection,
}

/// A session that reads the source, even while the source refuses new sessions.
pub struct Reader {
    session: PgConnection,
    tables: BTreeMap<TableName, Table>,
}

/// How a tenant's data differs from its source's.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The tables whose rows differ, and "large objects" if those differ.
    pub rows: Vec<String>,
    /// The columns that only one side has, and that hold a value. A migration or a client may be the cause.
    pub columns: Vec<String>,
}

impl Former {
    pub fn open(url: &str) -> LocalBoxFuture<'_, Result<Former, FollowError>> {
        Box::pin(async move {
            let address = Address::parse(url)?;
            let mut others = vec!["postgres", "template1"];
            others.retain(|name| *name != address.database);
            let (outside, mut session) = connect_to_first(url, &others).await?;
            lock(&mut session, &address.database).await?;
            Ok(Former { address, outside, session })
        })
    }

    pub fn database(&self) -> &str {
        &self.address.database
    }

    /// Whether the database accepts connections and writes.
    pub fn is_live(&mut self) -> LocalBoxFuture<'_, Result<bool, FollowError>> {
        Box::pin(async move { Ok(matches!(self.state().await?, (true, false, _))) })
    }

    /// The server and the database, without the login.
    pub fn origin(&self) -> String {
        self.address.origin()
    }

    /// The value that an import records as the label `source-id`. `None` if the server hides its system identifier.
    pub fn id(&mut self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let query = sqlx::query_scalar(ours(format!("{SOURCE_ID} WHERE datname = $1")));
            let id: String = query.bind(&self.address.database).fetch_one(&mut self.session).await.ok()?;
            Some(id.replace(char::is_control, "?"))
        })
    }

    /// The import that closed the database. `None` if none did, or if the database was made writable since.
    pub fn closure(&mut self) -> LocalBoxFuture<'_, Result<Option<Closure>, FollowError>> {
        Box::pin(async move {
            let (_, is_read_only, comment) = self.state().await?;
            Ok(closure::parse(&comment).0.filter(|_| is_read_only))
        })
    }

    /// Connects to the database. A closed database is opened for that moment, read-only, so do not cancel this call.
    pub fn reader(&mut self) -> LocalBoxFuture<'_, Result<Reader, FollowError>> {
        Box::pin(async move {
            let (name, inside) = (quoted(self.database()), Source::foreign(self.address.options(), ""));
            let (is_open, ..) = self.state().await?;
            if is_open {
                return Reader::new(inside.reader().await.map_err(failed)?).await;
            }
            let open = format!(
                "ALTER DATABASE {name} SET default_transaction_read_only = on; ALTER DATABASE {name} ALLOW_CONNECTIONS true"
            );
            self.execute(open).await?;
            let connected = inside.reader().await;
            self.execute(format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false")).await?;
            let mut session = connected.map_err(failed)?;
            let own = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session);
            let own: i32 = own.await.map_err(refused)?;
            let others =
                closing::backends(&mut self.session, &self.address.database).await.map_err(failed)?;
            let pids: Vec<i32> = others.iter().filter(|one| one.can_be_ended).map(|one| one.pid).collect();
            sqlx::query(END_OTHERS).bind(pids).bind(own).execute(&mut self.session).await.map_err(refused)?;
            Reader::new(session).await
        })
    }

    /// Makes the database live. After an error, call [`Former::is_live`] to learn whether that took effect.
    pub fn reopen(&mut self) -> LocalBoxFuture<'_, Result<(), FollowError>> {
        Box::pin(async move {
            let (.., comment) = self.state().await?;
            let statements = closure::parse(&comment).1.reopening(self.database());
            self.execute(statements).await
        })
    }

    async fn state(&mut self) -> Result<(bool, bool, String), FollowError> {
        self.reconnect().await?;
        let query = sqlx::query_as(STATE).bind(&self.address.database);
        query.fetch_one(&mut self.session).await.map_err(refused)
    }

    async fn execute(&mut self, statements: String) -> Result<(), FollowError> {
        self.reconnect().await?;
        sqlx::raw_sql(ours(statements)).execute(&mut self.session).await.map(drop).map_err(refused)
    }

    /// Replaces a lost session. The lock is free only once the old session has ended, so none of that session's
    /// statements can take effect later.
    async fn reconnect(&mut self) -> Result<(), FollowError> {
        if self.session.ping().await.is_err() {
            let mut session = self.outside.admin().await.map_err(failed)?;
            lock(&mut session, &self.address.database).await?;
            self.session = session;
        }
        Ok(())
    }
}

async fn lock(session: &mut PgConnection, database: &str) -> Result<(), FollowError> {
    let query = sqlx::query_scalar::<_, bool>(LOCK).bind(database);
    match query.fetch_optional(session).await.map_err(refused)? {
        Some(true) => Ok(()),
        Some(false) => Err(FollowError::GoingBack),
        None => Err(FollowError::NoDatabase),
    }
}

impl Reader {
    async fn new(mut session: PgConnection) -> Result<Reader, FollowError> {
        let all = tables::list(&mut session).await.map_err(failed)?;
        let tables = [all.published, all.unlogged, all.extension_tables].into_iter().flatten();
        let tables = tables.map(|table| ((table.schema.clone(), table.name.clone()), table)).collect();
        Ok(Reader { session, tables })
    }

    pub fn columns(&self) -> Columns {
        self.tables.iter().map(|(name, table)| (name.clone(), table.columns.clone())).collect()
    }

    /// Compares the source with the tenant's contents. Data that only the source has is a difference too: a migration
    /// may have renamed its table or column, and a client may have deleted the data since.
    pub fn compare<'a>(
        &'a mut self,
        tenant: &'a Contents,
    ) -> LocalBoxFuture<'a, Result<Differences, FollowError>> {
        Box::pin(async move {
            let mut found = Differences::default();
            for (name, rows) in &tenant.tables {
                let expected = match self.tables.get(name) {
                    Some(table) => {
                        hash_rows(&mut self.session, table, &rows.shared).await.map_err(refused)?
                    }
                    None => Sum::default(),
                };
                let label = format!("{}.{}", name.0, name.1);
                if expected != rows.sum {
                    found.rows.push(label);
                    continue;
                }
                found.columns.extend(rows.filled.iter().map(|column| format!("{label}.{column}")));
                let Some(table) = self.tables.get(name) else { continue };
                for column in table.columns.iter().filter(|column| !rows.shared.contains(column)) {
                    if has_any(&mut self.session, table, &quoted(column)).await.map_err(refused)? {
                        found.columns.push(format!("{label}.{column} (only in the source)"));
                    }
                }
            }
            for table in tenant.missing.iter().filter_map(|name| self.tables.get(name)) {
                if has_any(&mut self.session, table, "*").await.map_err(refused)? {
                    found.rows.push(format!("{table} (only in the source)"));
                }
            }
            if hash_large_objects(&mut self.session).await.map_err(refused)? != tenant.large_objects {
                found.rows.push("large objects".to_owned());
            }
            Ok(found)
        })
    }
}

/// Whether the table has a value in the quoted column `counted`, or a row if `counted` is `*`.
async fn has_any(session: &mut PgConnection, table: &Table, counted: &str) -> sqlx::Result<bool> {
    let query = format!("SELECT count({counted}) > 0 FROM ONLY {} {}", table.quoted(), table.condition);
    sqlx::query_scalar(ours(query)).fetch_one(session).await
}

async fn hash_rows(session: &mut PgConnection, table: &Table, columns: &[String]) -> sqlx::Result<Sum> {
    let columns: Vec<String> = columns.iter().map(|column| quoted(column)).collect();
    let copy = format!(
        "COPY (SELECT {} FROM ONLY {} {}) TO STDOUT",
        columns.join(", "),
        table.quoted(),
        table.condition
    );
    let (mut rows, mut sum) = (session.copy_out_raw(&copy).await?, Sum::default());
    // PostgreSQL sends one message for each row.
    while let Some(row) = rows.try_next().await? {
        sum.add_row(row.strip_suffix(b"\n").unwrap_or(&row[..]));
    }
    Ok(sum)
}

async fn hash_large_objects(session: &mut PgConnection) -> sqlx::Result<Sum> {
    let ids: Vec<i64> = sqlx::query_scalar(LARGE_OBJECTS).fetch_all(&mut *session).await?;
    let mut sum = Sum::default();
    for id in ids {
        for offset in (0_i64..).step_by(PIECE_BYTES) {
            let query = sqlx::query_scalar(PIECE).bind(id).bind(offset).bind(PIECE_BYTES as i32);
            let piece: Vec<u8> = query.fetch_one(&mut *session).await?;
            sum.add_piece(id as u32, offset, &piece);
            if piece.len() < PIECE_BYTES {
                break;
            }
        }
    }
    Ok(sum)
}
