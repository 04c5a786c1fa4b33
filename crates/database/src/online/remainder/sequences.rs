//! Copies the values of sequences in batches, with only a few round trips per batch.

use sqlx::{PgConnection, Row};

use super::{Sides, differs};
use crate::error::Error;
use crate::identifiers::ours;
use crate::online::apply::Applier;
use crate::online::tables::Table;

/// The maximum number of sequences per transaction. Each sequence stays locked until the transaction ends, and
/// PostgreSQL's lock table is small.
const BATCH: usize = 1_000;
const SET: &str = "SELECT count(setval(name::regclass, value, is_called)) \
    FROM unnest($1::text[], $2::bigint[], $3::boolean[]) AS wanted (name, value, is_called)";

pub(super) async fn copy(sides: &mut Sides, applier: &mut Applier, sequences: &[Table]) -> Result<(), Error> {
    for batch in sequences.chunks(BATCH) {
        let names: Vec<String> = batch.iter().map(Table::quoted).collect();
        let (wanted, found) =
            tokio::try_join!(read(&mut sides.source, &names), read(&mut sides.target, &names))?;
        sides.progress.keep_alive();
        let changed = names.into_iter().zip(wanted).zip(found);
        let changed =
            changed.filter_map(|((name, wanted), found)| (wanted != found).then_some((name, wanted)));
        let (names, wanted): (Vec<String>, Vec<(i64, bool)>) = changed.unzip();
        if names.is_empty() {
            continue;
        }
        let (values, are_called): (Vec<i64>, Vec<bool>) = wanted.iter().copied().unzip();
        let set = sqlx::query(SET).bind(&names).bind(values).bind(are_called);
        set.execute(applier.begin().await?).await?;
        applier.commit().await?;
        if read(&mut sides.target, &names).await? != wanted {
            return Err(differs());
        }
    }
    Ok(())
}

/// Reads each sequence directly. `pg_sequences` would show NULL for a sequence that was never used, or that was set
/// with `setval(…, false)`.
async fn read(session: &mut PgConnection, names: &[String]) -> Result<Vec<(i64, bool)>, Error> {
    let mut script = String::new();
    for name in names {
        script += &format!("SELECT last_value, is_called FROM {name};");
    }
    let rows = sqlx::raw_sql(ours(script)).fetch_all(session).await?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}
