//! Reads how far a database's sequences have advanced.

use reeve_domain::monitoring::sequences::{Behind, Check, Key, Sequence};
use sqlx::{PgConnection, Row};

use crate::error::Error;

pub(crate) const SEQUENCES: &str = include_str!("sequences.sql");
const KEYS: &str = include_str!("sequence_keys.sql");
/// Reads sequences by OID. Selecting from a sequence by its name is not safe: the tenant could replace the sequence
/// with a view, and the view's functions would run as the admin account.
const VALUES: &str = "SELECT pg_sequence_last_value(id::oid::regclass) \
    FROM unnest($1::bigint[]) WITH ORDINALITY AS wanted (id, position) ORDER BY position";
/// After a large migration the catalogs' statistics are outdated, and nested loops would take seconds.
const SETTINGS: &str = "SET lock_timeout = '50ms'; SET enable_nestloop = off";
/// Each sequence stays locked until its statement ends, and PostgreSQL's lock table is small.
const BATCH: usize = 200;

/// Checks the sequences of the session's database. Fails rather than wait for a sequence that a migration has locked.
///
/// `violated` names unique keys. The result includes those of them that a sequence fills.
pub async fn check(session: &mut PgConnection, violated: Vec<String>) -> Result<(Check, Vec<Key>), Error> {
    sqlx::raw_sql(SETTINGS).execute(&mut *session).await?;
    let (mut ids, mut sequences, mut unreadable) = (Vec::<i64>::new(), Vec::new(), 0);
    for row in sqlx::query(SEQUENCES).fetch_all(&mut *session).await? {
        if !row.try_get::<bool, _>(9)? {
            unreadable += 1;
            continue;
        }
        ids.push(row.try_get(0)?);
        sequences.push(Sequence {
            name: row.try_get(1)?,
            value: row.try_get(2)?,
            increment: row.try_get(3)?,
            min: row.try_get(4)?,
            max: row.try_get(5)?,
            cycles: row.try_get(6)?,
            column: row.try_get::<Option<String>, _>(7)?.zip(row.try_get::<Option<i16>, _>(8)?),
        });
    }
    let mut values: Vec<Option<i64>> = Vec::new();
    for start in (0..ids.len()).step_by(BATCH) {
        let batch = ids[start..ids.len().min(start + BATCH)].to_vec();
        let read: Vec<Option<i64>> = sqlx::query_scalar(VALUES).bind(batch).fetch_all(&mut *session).await?;
        values.extend(read);
    }
    for (sequence, value) in sequences.iter_mut().zip(values) {
        sequence.value = value.unwrap_or(sequence.value);
    }
    let mut keys = Vec::new();
    if !violated.is_empty() {
        for row in sqlx::query(KEYS).bind(violated).fetch_all(&mut *session).await? {
            let report = Behind { sequence: row.try_get(2)?, column: row.try_get(3)?, sql: row.try_get(4)? };
            keys.push(Key { name: row.try_get(0)?, value: row.try_get(1)?, report });
        }
    }
    Ok((Check::of(&sequences, unreadable), keys))
}
