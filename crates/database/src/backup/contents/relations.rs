//! Lists the relations that hold a tenant's rows, and reads them as the dump role.
//!
//! A plain `COPY` runs none of the tenant's code, but it cannot read materialized views or generated columns. A query
//! can read both. However, the planner simplifies the expressions of indexes and statistics, and may call a tenant's
//! function while doing so. A query is therefore used only if [`Relation::can_be_queried`] returns true.

use sqlx::{AssertSqlSafe, PgConnection};

use crate::error::{Error, sqlstate_of};
use crate::identifiers::quoted;

const RELATIONS: &str = include_str!("relations.sql");

/// Returns true if two conditions hold. First, the names `$2` still refer to the relations with the OIDs `$1`. Second,
/// planning a query on those relations cannot call a tenant's function.
///
/// The query considers only functions that the dump role may execute. That role may execute functions that are granted
/// to PUBLIC. On a shared server, it may also execute all of the tenant's functions.
const IS_SAFE_TO_PLAN: &str = "
    SELECT NOT EXISTS (SELECT FROM unnest($1::bigint[], $2::text[]) AS r (id, name) WHERE to_regclass(name) IS DISTINCT FROM id::oid)
    AND NOT EXISTS (
        SELECT FROM (
            SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE indrelid::bigint = ANY ($1)
            UNION ALL SELECT tableoid, oid FROM pg_statistic_ext WHERE stxrelid::bigint = ANY ($1)) AS e (class, id)
        JOIN pg_depend d ON (d.classid, d.objid) = (e.class, e.id)
        LEFT JOIN pg_operator o ON (o.tableoid, o.oid) = (d.refclassid, d.refobjid)
        JOIN pg_proc f ON f.oid = CASE WHEN d.refclassid = 'pg_proc'::regclass THEN d.refobjid ELSE o.oprcode::oid END
        WHERE f.prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('internal', 'c'))
            AND has_function_privilege(f.oid, 'EXECUTE'))";

/// A tenant could replace a table with a view of the same name. `restrict_nonsystem_relation_kind` stops PostgreSQL
/// from running such a view's query. Minor versions from before August 2024 lack this setting, so the statement sets
/// it only if `pg_settings` lists it.
pub(super) const BEFORE_QUERY: &str = "SELECT set_config(name, 'view, foreign-table', true) FROM pg_settings \
    WHERE name = 'restrict_nonsystem_relation_kind'; SET LOCAL constraint_exclusion = off; \
    SET LOCAL max_parallel_workers_per_gather = 0; SAVEPOINT trial";
/// The SQLSTATEs for a relation that cannot be queried: the planner needed a function that the dump role may not call,
/// or a materialized view was emptied after the snapshot.
const NOT_QUERYABLE: [&str; 2] = ["42501", "55000"];

/// A table, a partitioned table with all its partitions, or a populated materialized view.
#[derive(Debug, Default)]
pub struct Relation {
    /// The schema-qualified name, quoted for SQL.
    pub name: String,
    pub(crate) is_view: bool,
    /// Whether the relation has computed values that might differ if they were computed again. `pg_dump` leaves such
    /// values out.
    pub(crate) is_computed: bool,
    /// The OIDs of the leaves, which are the relations that store the rows: either this relation or its partitions.
    pub(crate) leaf_oids: Vec<i64>,
    pub(crate) leaf_names: Vec<String>,
    /// The columns, excluding generated ones.
    pub columns: Vec<String>,
    /// The columns, including stored generated ones.
    pub(crate) stored_columns: Vec<String>,
}

type Row = (String, bool, bool, Vec<i64>, Vec<String>, Vec<String>, Vec<String>);

/// The relations of the session's database that hold a tenant's rows.
pub async fn list(session: &mut PgConnection) -> Result<Vec<Relation>, Error> {
    let rows: Vec<Row> = sqlx::query_as(RELATIONS).fetch_all(session).await?;
    let relation = |(name, is_view, is_computed, leaf_oids, leaf_names, columns, stored_columns)| Relation {
        name,
        is_view,
        is_computed,
        leaf_oids,
        leaf_names,
        columns,
        stored_columns,
    };
    Ok(rows.into_iter().map(relation).collect())
}

impl Relation {
    /// The relation's kind and name, such as `table public.visit`.
    pub fn label(&self) -> String {
        label(&self.name, self.is_view)
    }

    /// The relation with only one of its leaves.
    pub(in crate::backup) fn leaf(&self, leaf: usize) -> Relation {
        Relation {
            name: self.name.clone(),
            leaf_oids: vec![self.leaf_oids[leaf]],
            leaf_names: vec![self.leaf_names[leaf].clone()],
            columns: self.columns.clone(),
            stored_columns: self.stored_columns.clone(),
            ..*self
        }
    }

    /// Whether the relation can be queried without running a tenant's function. `current` is a second session of the
    /// dump role, outside the snapshot. The indexes are checked in `current`, because the planner uses the indexes
    /// that exist now, even if the snapshot does not show them.
    pub(in crate::backup) async fn can_be_queried(
        &self,
        session: &mut PgConnection,
        current: &mut PgConnection,
    ) -> Result<bool, Error> {
        sqlx::raw_sql(BEFORE_QUERY).execute(&mut *session).await?;
        if !self.is_safe_to_plan(current).await? {
            return Ok(false);
        }
        self.try_query(session).await
    }

    /// Like [`Relation::can_be_queried`], for a `READ COMMITTED` transaction. Such a transaction sees the current
    /// indexes, so it needs no second session.
    pub(crate) async fn can_be_queried_now(&self, session: &mut PgConnection) -> Result<bool, Error> {
        sqlx::raw_sql(BEFORE_QUERY).execute(&mut *session).await?;
        Ok(self.is_safe_to_plan(session).await? && self.try_query(session).await?)
    }

    async fn try_query(&self, session: &mut PgConnection) -> Result<bool, Error> {
        let trials = self.leaf_names.iter().map(|leaf| format!("SELECT FROM ONLY {leaf} LIMIT 0;"));
        let trials = format!("{} RELEASE trial", trials.collect::<String>());
        match sqlx::raw_sql(AssertSqlSafe(trials)).execute(&mut *session).await {
            Ok(_) => Ok(true),
            Err(error) if sqlstate_of(&error).is_some_and(|code| NOT_QUERYABLE.contains(&code.as_str())) => {
                sqlx::raw_sql("ROLLBACK TO trial").execute(session).await?;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn is_safe_to_plan(&self, current: &mut PgConnection) -> Result<bool, Error> {
        let query = sqlx::query_scalar(IS_SAFE_TO_PLAN).bind(&self.leaf_oids).bind(&self.leaf_names);
        Ok(query.fetch_one(current).await?)
    }

    /// Fails if a query is no longer safe to plan. A migration can change that at any time, so call this method just
    /// before each query.
    pub(super) async fn check_unaltered(&self, current: &mut PgConnection) -> Result<(), Error> {
        match self.is_safe_to_plan(current).await? {
            true => Ok(()),
            false => {
                Err(Error::retry("DUMP_FAILED", format!("{} was altered during the backup", self.label())))
            }
        }
    }

    /// The `COPY` statements that read these columns of all rows, one statement per leaf.
    pub fn copies(&self, columns: &[String], uses_query: bool) -> Vec<String> {
        let copy = |leaf: &String| match uses_query {
            true => format!("COPY (SELECT {} FROM ONLY {leaf}) TO STDOUT", joined(columns)),
            false => format!("COPY {leaf} {} TO STDOUT", column_list(columns)),
        };
        self.leaf_names.iter().map(copy).collect()
    }
}

pub(in crate::backup) fn label(name: &str, is_view: bool) -> String {
    format!("{} {name}", if is_view { "materialized view" } else { "table" })
}

/// The column list for `COPY`. A table may have no columns.
pub(crate) fn column_list(columns: &[String]) -> String {
    match columns {
        [] => String::new(),
        _ => format!("({})", joined(columns)),
    }
}

pub(super) fn joined(columns: &[String]) -> String {
    columns.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", ")
}
