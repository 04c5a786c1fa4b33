//! Checks a move's source for large objects and extensions that the target would refuse to load. The check is
//! read-only.

use reeve_proto::v1::PlanMove;

use super::source::Source;
use super::tables::HAS_LARGE_OBJECTS;
use crate::error::Error;

/// The source's extensions that are not listed in `$1`. It skips `plpgsql` and `pg_stat_statements`, because a load
/// does not need the target to offer them.
const OTHER_EXTENSIONS: &str = "SELECT extname::text FROM pg_catalog.pg_extension \
    WHERE extname::text <> ALL ($1) AND extname NOT IN ('plpgsql', 'pg_stat_statements') ORDER BY 1";

/// Fails if the target would refuse the dump, so that the move stops before anything is dumped.
pub async fn check(source: &Source, order: &PlanMove) -> Result<(), Error> {
    let mut session = source.admin().await?;
    let refuse = |why: &str| Err(Error::permanent("LOAD_FAILED", why));
    if order.refuses_large_objects && sqlx::query_scalar(HAS_LARGE_OBJECTS).fetch_one(&mut session).await? {
        return refuse(
            "the database has large objects, which the target does not allow for the tenant's channel; remove them with \
             lo_unlink, or leave them behind with `reeve tenant move --accept-row-differences`",
        );
    }
    if order.extensions.is_empty() {
        return Ok(());
    }
    let missing = sqlx::query_scalar(OTHER_EXTENSIONS).bind(&order.extensions);
    let missing: Vec<String> = missing.fetch_all(&mut session).await?;
    match missing.is_empty() {
        true => Ok(()),
        false => refuse(&format!(
            "the target lacks or does not allow extension {}; install it there, add it to isolation.extensions in the \
             agent's configuration, and restart the agent",
            missing.join(", ")
        )),
    }
}
