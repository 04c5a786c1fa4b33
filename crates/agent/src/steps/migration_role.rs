//! Ends a step's use of the tenant's migration role.

use reeve_database::Error;
use reeve_database::roles::migrator;
use reeve_database::schema::privileges::partitions;
use reeve_domain::TenantId;
use sqlx::{Connection, PgConnection};
use tracing::warn;

use crate::hosting::{Hosting, disable};

/// Ends the session, disables the migration role, and passes on `result`, the outcome of the session's work.
///
/// The session's SQL may have given the tenant's read-only logins a way to change data. If so, this function also
/// disables those logins. It may also have created a table whose future partitions must be closed; see [`partitions`].
pub(super) async fn close<T>(
    hosting: &Hosting,
    tenant: &TenantId,
    mut session: PgConnection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // After an error the session may be unusable. The isolation loop then protects what the session has committed.
    let is_exposed = match result.is_ok() {
        true => partitions::need_protection(hosting.server(), &mut session).await,
        false => Ok(false),
    };
    // Ignore an error here. Disabling the role below also terminates the session.
    let _ = session.close().await;
    let readers = disable::unsafe_readers(hosting, tenant).await;
    if result.is_ok() {
        let closed = migrator::disable(hosting.server(), tenant).await;
        closed.map_err(|error| error.of("the migration role could not be disabled"))?;
        readers.map_err(|error| error.of("read-only logins could not be checked"))?;
        if is_exposed? {
            partitions::protect(hosting.server(), &hosting.server().database(tenant)).await?;
        }
    } else {
        migrator::disable_after_error(hosting.server(), tenant).await;
        if let Err(error) = readers {
            warn!(%error, "read-only logins could not be checked; the agent keeps trying");
        }
    }
    result
}
