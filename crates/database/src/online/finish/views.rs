//! Fills a copy's materialized views with the source's rows, which were copied to staging tables earlier.

use sqlx::PgConnection;

use crate::backup::restore::computed::CatalogEdits;
use crate::backup::restore::search_path::{SET_CATALOG_ONLY, SearchPath};
use crate::backup::restore::session::attempt;
use crate::backup::side::SideDatabase;
use crate::error::Error;
use crate::identifiers::{Ident, ours, quoted};
use crate::online::login::run;
use crate::online::position::{INCOMPLETE, SCHEMA};
use crate::progress::Progress;

/// Lists the tenant's materialized views that have staged rows, in dependency order. A view is listed after every view
/// that it reads, directly or through plain views.
const STAGED: &str = "WITH RECURSIVE staged AS (
        SELECT oid FROM pg_class WHERE relkind = 'm' AND pg_has_role(relowner, 'USAGE')
            AND to_regclass('_reeve_move.view_' || oid) IS NOT NULL
    ), reads (view, relation) AS (
        SELECT oid, oid FROM staged
        UNION SELECT view, d.refobjid FROM reads JOIN pg_rewrite r ON r.ev_class = relation AND r.ev_type = '1'
            JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (r.tableoid, r.oid, 'pg_class'::regclass))
    SELECT view::bigint, view::regclass::text FROM reads GROUP BY view ORDER BY count(*), 1";

/// Finds the views that an interrupted attempt has left unfinished. To fill a view, [`fill`] temporarily changes the
/// view's query to read a staging table, and saves the original query in a table named `query_OID`. Only a table that
/// a superuser owns is accepted, so that a tenant cannot forge such a table.
const INTERRUPTED: &str = "SELECT substr(relname, 7)::bigint FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
    JOIN pg_roles r ON r.oid = relowner AND r.oid = nspowner \
    WHERE nspname = current_database() AND relname ~ '^query_[0-9]+$' AND relkind = 'r' AND rolsuper";

/// Fills the views, in a `session` of the move's temporary login. If `edits` is given, the views get the staged rows.
/// Otherwise they are refreshed, and a warning is returned for each view whose rows differ from the source's.
pub(super) async fn fill(
    side: &SideDatabase<'_>,
    edits: Option<&CatalogEdits>,
    session: &mut PgConnection,
    progress: &Progress,
) -> Result<Vec<String>, Error> {
    let views: Vec<(i64, String)> = sqlx::query_as(STAGED).fetch_all(&mut *session).await?;
    progress.begin("finishing the copy", views.len() as u64 + 1, "parts");
    if views.is_empty() {
        return Ok(Vec::new());
    }
    // PostgreSQL refreshes a view as its owner. Row security policies may apply to the owner, and would raise an
    // error if `row_security` were off.
    run(session, "SET row_security = on".to_owned()).await?;
    let path = SearchPath::of_database(session).await?;
    let Some(edits) = edits else {
        let mut warnings = Vec::new();
        for (oid, name) in &views {
            refresh(session, &path, name, "").await?;
            warnings.extend(compare(session, *oid, name).await?);
            progress.advance(1);
        }
        return Ok(warnings);
    };

    let (server, schema) = (side.server, quoted(side.name()));
    let unstage = |oids: &[i64]| {
        let mut statements = Vec::from_iter(oids.iter().flat_map(|oid| edits.unstage_view(&schema, *oid)));
        statements.extend((!oids.is_empty()).then(|| format!("DROP SCHEMA {schema}")));
        statements
    };
    let interrupted: Vec<i64> = sqlx::query_scalar(INTERRUPTED).fetch_all(&mut *session).await?;
    let mut statements = unstage(&interrupted);
    statements.push(format!("CREATE SCHEMA {schema}"));
    // Give the tenant's group role access to the staging tables. A view is owned either by the group role or by the
    // tenant's owner role. The owner role is a member of the group role, so one grant covers both cases.
    let group = Ident::of(side.tenant).quoted();
    let mut copies = Vec::new();
    for (oid, name) in &views {
        let (table, stage) = edits.stage_view(&schema, &group, *oid, name);
        statements.extend(stage);
        copies.push(format!("INSERT INTO {table} TABLE {SCHEMA}.view_{oid};"));
    }
    server.execute_ending_blockers(side.name(), &statements).await?;
    for ((_, name), copy) in views.iter().zip(&copies) {
        refresh(session, &path, name, copy).await?;
        progress.advance(1);
    }
    let oids: Vec<i64> = views.iter().map(|(oid, _)| *oid).collect();
    server.execute_ending_blockers(side.name(), &unstage(&oids)).await?;
    Ok(Vec::new())
}

/// Runs the statements `first`, and refreshes a view in the same transaction.
async fn refresh(
    session: &mut PgConnection,
    path: &SearchPath,
    name: &str,
    first: &str,
) -> Result<(), Error> {
    let script =
        format!("{}; {first} REFRESH MATERIALIZED VIEW {name}; {SET_CATALOG_ONLY}", path.set_for(""));
    if attempt(session, script.clone()).await?.is_none() {
        return Ok(());
    }
    // The refresh may have failed because PostgreSQL 17 and later ignore the session's `search_path` during a
    // refresh. Retry with `search_path` set on every function. Altering every function is slow, so the first attempt
    // skips it.
    run(session, "BEGIN".to_owned()).await?;
    let undo = path.lend_to_functions(session).await?;
    match attempt(session, format!("{script}; {}; COMMIT", undo.join("; "))).await? {
        None => Ok(()),
        Some(rejection) => {
            let why = format!("materialized view {name} could not be filled on the target: {rejection}");
            Err(Error::permanent(INCOMPLETE, why))
        }
    }
}

async fn compare(session: &mut PgConnection, oid: i64, name: &str) -> Result<Option<String>, Error> {
    let digest = |relation: &str| {
        format!("(SELECT count(*), sum(hashtextextended(ROW(r.*)::text COLLATE \"C\", 0)) FROM {relation} r)")
    };
    let query = format!(
        "SELECT found.count, staged.count, found.sum IS NOT DISTINCT FROM staged.sum FROM {} found, {} staged",
        digest(name),
        digest(&format!("{SCHEMA}.view_{oid}"))
    );
    let (found, staged, is_same): (i64, i64, bool) = sqlx::query_as(ours(query)).fetch_one(session).await?;
    Ok((!is_same).then(|| {
        format!("materialized view {name} was refreshed, and its {found} rows differ from the {staged} that it had")
    }))
}
