//! Lets a load write the backup's rows into materialized views and generated columns, which plain SQL cannot do.
//!
//! A superuser edits the catalogs for the duration of the load, but reads and writes no rows. During the load, a
//! generated column becomes an ordinary column, and a materialized view selects from a staging table instead of
//! running its own query. The rows are copied into the staging table, and the view is refreshed.

use reeve_storage::backup::RowSet;
use sqlx::PgConnection;

use super::session::attempt;
use crate::backup::contents::relations::label;
use crate::backup::differences::Differences;
use crate::backup::side::SideDatabase;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::server::{Server, Statement};

/// Finds the tenant's relation `$1`. It must be a materialized view if `$2` is true, and a table otherwise.
const FIND: &str = "SELECT oid::bigint, oid::regclass::text FROM pg_class \
    WHERE oid = to_regclass($1) AND relkind IN ('r', 'p', 'm') AND (relkind = 'm') = $2 AND pg_get_userbyid(relowner) = $3";

/// The SQL that changes the catalogs. Only a caller whose account is a superuser can supply it.
pub struct CatalogEdits {
    /// Turns the stored generated columns of the tables `$1` into ordinary columns. Returns one row per column, holding
    /// the id of the transaction that changed it.
    pub make_ordinary: &'static str,
    /// Undoes `make_ordinary`. `$1` is the id of the transaction that made the columns ordinary.
    pub make_generated: &'static str,
    /// Builds the statements that replace a materialized view's stored query, `pg_rewrite.ev_action`. The arguments
    /// are the view's OID and a query that returns the new `ev_action`.
    pub set_query: fn(i64, &str) -> String,
}

impl CatalogEdits {
    /// Returns the name of a staging table in `schema`, and a list of statements. The statements create the table, let
    /// `role` fill it, and make the materialized view select from it. All names must be quoted already.
    ///
    /// The table's column types must match those of the view. The superuser owns the table, so that `role` cannot
    /// change the types.
    pub(crate) fn stage_view(
        &self,
        schema: &str,
        role: &str,
        oid: i64,
        name: &str,
    ) -> (String, Vec<Statement>) {
        let table = format!("{schema}.rows_{oid}");
        let statements = vec![
            // Autovacuum is off, because analyzing a column of a range type can call a tenant's function. That
            // function would run as the table's owner, who is a superuser.
            format!("CREATE UNLOGGED TABLE {table} (LIKE {name}) WITH (autovacuum_enabled = false)"),
            format!("GRANT USAGE ON SCHEMA {schema} TO {role}"),
            format!("GRANT SELECT, INSERT ON {table} TO {role}"),
            format!("CREATE VIEW {schema}.view_{oid} AS TABLE {table}"),
            format!(
                "CREATE TABLE {schema}.query_{oid} AS SELECT ev_action FROM pg_rewrite WHERE ev_class = {oid}"
            ),
            (self.set_query)(
                oid,
                &format!("SELECT ev_action FROM pg_rewrite WHERE ev_class = '{schema}.view_{oid}'::regclass"),
            ),
        ];
        (table, statements)
    }

    /// The statements that restore a materialized view's original query and drop its staging table.
    pub(crate) fn unstage_view(&self, schema: &str, oid: i64) -> [Statement; 2] {
        [
            (self.set_query)(oid, &format!("TABLE {schema}.query_{oid}")),
            format!("DROP TABLE {schema}.rows_{oid}, {schema}.query_{oid} CASCADE"),
        ]
    }
}

pub(super) struct Computed<'a> {
    edits: &'a CatalogEdits,
    server: &'a Server,
    side: &'a SideDatabase<'a>,
    /// The OID and the name of each materialized view.
    views: Vec<(i64, String)>,
    /// One element for each generated column that was made ordinary: the id of the transaction that changed it.
    columns: Vec<String>,
}

impl<'a> Computed<'a> {
    /// Edits the catalogs. Also returns the row sets to load, each with the table to copy its rows into. A row set is
    /// left out if its relation does not exist.
    pub(super) async fn prepare<'s>(
        server: &'a Server,
        side: &'a SideDatabase<'a>,
        edits: &'a CatalogEdits,
        sets: &'s [RowSet],
    ) -> Result<(Computed<'a>, Vec<(&'s RowSet, String)>), Error> {
        let mut computed = Computed { edits, server, side, views: Vec::new(), columns: Vec::new() };
        let (mut targets, mut tables) = (Vec::new(), Vec::new());
        if sets.iter().all(|set| set.block.is_none()) {
            return Ok((computed, targets));
        }
        let (mut superuser, owner) = (server.control(side.name()).await?, side.owner());
        for set in sets {
            if set.block.is_none() {
                continue;
            }
            let find = sqlx::query_as(FIND).bind(&set.name).bind(set.is_view).bind(owner.as_str());
            let found: Option<(i64, String)> = find.fetch_optional(&mut superuser).await?;
            match found {
                Some((oid, name)) if set.is_view => targets.push((set, computed.stage(oid, name).await?)),
                Some((oid, name)) => {
                    tables.push(oid);
                    targets.push((set, name));
                }
                None => {}
            }
        }
        computed.columns =
            sqlx::query_scalar(edits.make_ordinary).bind(&tables).fetch_all(&mut superuser).await?;
        Ok((computed, targets))
    }

    /// Makes a materialized view select from a new staging table, and returns the table's name.
    async fn stage(&mut self, oid: i64, name: String) -> Result<String, Error> {
        let (schema, owner) = (quoted(self.side.name()), self.side.owner().quoted());
        let (table, mut statements) = self.edits.stage_view(&schema, &owner, oid, &name);
        statements.insert(0, format!("CREATE SCHEMA IF NOT EXISTS {schema}"));
        self.server.in_one_transaction(self.side.name(), &statements).await?;
        self.views.push((oid, name));
        Ok(table)
    }

    /// Fills the views, and puts the catalogs back as they were.
    pub(super) async fn finish(
        self,
        loader: &mut PgConnection,
        differences: &mut Differences,
    ) -> Result<(), Error> {
        let (database, schema) = (self.side.name(), quoted(self.side.name()));
        for (oid, name) in &self.views {
            if let Some(rejection) = attempt(loader, format!("REFRESH MATERIALIZED VIEW {name}")).await? {
                differences.add_rows(&label(name, true), format!("could not be filled: {rejection}"));
            }
            let statements = self.edits.unstage_view(&schema, *oid);
            self.server.in_one_transaction(database, &statements).await?;
        }
        if !self.views.is_empty() {
            self.server.in_one_transaction(database, &[format!("DROP SCHEMA {schema}")]).await?;
        }
        let Some(transaction) = self.columns.first() else {
            return Ok(());
        };
        let mut superuser = self.server.control(database).await?;
        let restored =
            sqlx::query(self.edits.make_generated).bind(transaction).execute(&mut superuser).await?;
        if restored.rows_affected() != self.columns.len() as u64 {
            let why = "a function in the dump altered a generated column while the rows were being loaded";
            return Err(Error::permanent("LOAD_FAILED", why));
        }
        Ok(())
    }
}
