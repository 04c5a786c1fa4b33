//! Copies the rows of unlogged tables, extensions' configuration tables and materialized views.

use futures::TryStreamExt;
use sqlx::PgConnection;

use super::{Sides, differs};
use crate::backup::contents::hash::Sum;
use crate::backup::contents::output::{Output, PIECE_BYTES};
use crate::backup::contents::relations::{Relation, column_list};
use crate::error::Error;
use crate::identifiers::quoted;
use crate::online::apply::{self, Applier};
use crate::online::compare::execute;
use crate::online::tables::{self, Table};

/// Identifies the current version of each view's row in `pg_class`. Every refresh, including a concurrent one, updates
/// that row.
const VIEW_VERSIONS: &str = "SELECT concat(c.xmin, ' ', c.relfilenode) \
    FROM unnest($1::bigint[]) WITH ORDINALITY AS view (id, place) LEFT JOIN pg_class c ON c.oid = id::oid ORDER BY place";
const IS_POPULATED: &str = "SELECT relispopulated FROM pg_class WHERE oid = $1::text::regclass";

/// Copies an unlogged or configuration table if it differs. PostgreSQL offers no reliable way to detect that such a
/// table has changed, so the table is hashed on both sides each time.
pub(super) async fn copy_table(sides: &mut Sides, applier: &mut Applier, table: &Table) -> Result<(), Error> {
    let (name, condition) = (table.quoted(), &table.condition);
    let read = match condition.is_empty() {
        true => format!("COPY {name} {} TO STDOUT", column_list(&table.columns)),
        false => select(table, &format!("{name} {condition}")),
    };
    if is_same(sides, &read).await? {
        return Ok(());
    }
    let session = applier.begin().await?;
    let resume = apply::suspend_triggers(session, std::slice::from_ref(&name)).await?;
    execute(session, format!("DELETE FROM ONLY {name} {condition}")).await?;
    let sent = transfer(sides, &read, session, &name, table).await?;
    resume.run(session).await?;
    applier.commit().await?;
    verify(sides, &read, sent).await
}

/// A version for each view, which changes when the view is refreshed or emptied.
pub(super) async fn view_versions(sides: &mut Sides, views: &[Table]) -> Result<Vec<String>, Error> {
    if views.is_empty() {
        return Ok(Vec::new());
    }
    let query = sqlx::query_scalar(VIEW_VERSIONS).bind(tables::oids(views));
    Ok(query.fetch_all(&mut sides.source).await?)
}

/// Copies a materialized view's rows to a staging table, unless the target's view already has the same rows.
///
/// The source's view is not read if reading it could run the tenant's code as the dump role. The target's view is then
/// refreshed instead.
///
/// Returns false if the target's view was filled by such a refresh, because its rows were not compared with the source.
pub(super) async fn copy_view(sides: &mut Sides, applier: &mut Applier, view: &Table) -> Result<bool, Error> {
    let (name, read) = (view.quoted(), select(view, &view.quoted()));
    let relation =
        Relation { leaf_oids: vec![view.oid], leaf_names: vec![name.clone()], ..Relation::default() };
    execute(&mut sides.source, "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY").await?;
    // This locks the view, so it cannot be emptied until the transaction ends.
    let is_readable = relation.can_be_queried_now(&mut sides.source).await?;
    let has_rows = is_populated(&mut sides.source, &name).await?;
    let is_current =
        is_readable && is_populated(&mut sides.target, &name).await? && is_same(sides, &read).await?;

    let session = applier.begin().await?;
    // This also discards the rows that were staged earlier.
    let staged = apply::stage_view(session, &name).await?;
    let mut sent = None;
    if is_readable && !is_current {
        sent = Some(transfer(sides, &read, session, &staged, view).await?);
    } else {
        execute(session, format!("DROP TABLE {staged}")).await?;
    }
    if !is_readable {
        let resume = apply::suspend_triggers(session, &[]).await?;
        let rows = if has_rows { "DATA" } else { "NO DATA" };
        execute(
            session,
            format!("SET LOCAL row_security = on; REFRESH MATERIALIZED VIEW {name} WITH {rows}"),
        )
        .await?;
        resume.run(session).await?;
    }
    execute(&mut sides.source, "COMMIT").await?;
    applier.commit().await?;
    if let Some(sent) = sent {
        verify(sides, &select(view, &staged), sent).await?;
    }
    Ok(is_readable || !has_rows)
}

fn select(table: &Table, from: &str) -> String {
    let columns: Vec<String> = table.columns.iter().map(|column| quoted(column)).collect();
    format!("COPY (SELECT {} FROM ONLY {from}) TO STDOUT", columns.join(", "))
}

async fn is_populated(session: &mut PgConnection, view: &str) -> Result<bool, Error> {
    Ok(sqlx::query_scalar(IS_POPULATED).bind(view).fetch_one(session).await?)
}

async fn is_same(sides: &mut Sides, read: &str) -> Result<bool, Error> {
    let output = Output::none(&sides.progress);
    let (wanted, found) =
        tokio::try_join!(output.copy(&mut sides.source, read), output.copy(&mut sides.target, read))?;
    Ok(wanted == found)
}

/// Sends the rows that `read` returns on the source to the table `into`, and returns their hash.
async fn transfer(
    sides: &mut Sides,
    read: &str,
    session: &mut PgConnection,
    into: &str,
    table: &Table,
) -> Result<Sum, Error> {
    let mut rows = sides.source.copy_out_raw(read).await?;
    let write = format!("COPY {into} {} FROM STDIN", column_list(&table.columns));
    let mut sink = session.copy_in_raw(&write).await?;
    let (mut sum, mut piece) = (Sum::default(), Vec::new());
    while let Some(row) = rows.try_next().await? {
        sum.add_row(&row);
        piece.extend_from_slice(&row);
        if piece.len() >= PIECE_BYTES {
            sink.send(std::mem::take(&mut piece)).await?;
            sides.progress.keep_alive();
        }
    }
    sink.send(piece).await?;
    sink.finish().await?;
    Ok(sum)
}

async fn verify(sides: &mut Sides, read: &str, sent: Sum) -> Result<(), Error> {
    match Output::none(&sides.progress).copy(&mut sides.target, read).await? == sent {
        true => Ok(()),
        false => Err(differs()),
    }
}
