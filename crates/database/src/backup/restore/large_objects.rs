//! Loads a dump's large objects with their original OIDs, because rows refer to them by OID.

use sqlx::PgConnection;

use super::session::Rejection;
use crate::backup::archive::Archive;
use crate::backup::differences::Differences;
use crate::backup::side::Loader;
use crate::error::Error;

const PIECE_BYTES: usize = 1 << 20;

/// Whether the session may create large objects. This is true if the tenant's channel allows large objects. It is also
/// true if the agent's PostgreSQL account is not allowed to revoke the privilege to create them.
pub(super) async fn are_allowed(session: &mut PgConnection) -> Result<bool, Error> {
    let query = "SELECT pg_catalog.has_function_privilege('pg_catalog.lo_from_bytea(oid, bytea)', 'EXECUTE')";
    Ok(sqlx::query_scalar(query).fetch_one(session).await?)
}

/// Reads a block of large objects to its end, and loads them. If `loader` is `None`, the objects are skipped.
pub(super) async fn load(
    archive: &mut Archive<'_>,
    loader: Option<&Loader<'_>>,
    differences: &mut Differences,
) -> Result<(), Error> {
    let Some(loader) = loader else {
        while archive.next_large_object().await?.is_some() {
            archive.skip().await?;
        }
        return Ok(());
    };
    let mut session = loader.session_for_large_objects().await?;
    while let Some(oid) = archive.next_large_object().await? {
        let (mut data, mut offset, mut has_more) = (Vec::new(), 0, true);
        while has_more {
            has_more = archive.read(&mut data, PIECE_BYTES).await?;
            let write = match offset {
                0 => "SELECT lo_from_bytea($1::bigint::oid, $3), $2::bigint",
                _ => "SELECT lo_put($1::bigint::oid, $2, $3)",
            };
            let write = sqlx::query(write).bind(i64::from(oid)).bind(offset).bind(&data);
            if let Err(error) = write.execute(&mut session).await {
                let what = format!("could not be loaded: {}", Rejection::of(error, "")?);
                differences.add_rows(&format!("large object {oid}"), what);
            }
            offset += data.len() as i64;
            data.clear();
        }
    }
    Ok(())
}
