//! Ends a step's use of the tenant's migration role.

use reeve_database::Error;
use reeve_database::roles::migrator;
use reeve_domain::TenantId;
use sqlx::{Connection, PgConnection};
use tracing::warn;

use crate::hosting::{Hosting, disable};

/// Ends the session, disables the migration role, and passes on `result`, the outcome of the session's work.
///
/// The session's SQL may have given the tenant's read-only logins a way to change data. If so, this function also
/// disables those logins.
pub(super) async fn close<T>(
    hosting: &Hosting,
    tenant: &TenantId,
    session: PgConnection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // Ignore an error here. Disabling the role below also terminates the session.
    let _ = session.close().await;
    let readers = disable::unsafe_readers(hosting, tenant).await;
    if result.is_ok() {
        let closed = migrator::disable(hosting.server(), tenant).await;
        closed.map_err(|error| error.of("the migration role could not be disabled"))?;
        readers.map_err(|error| error.of("read-only logins could not be checked"))?;
    } else {
        migrator::disable_after_error(hosting.server(), tenant).await;
        if let Err(error) = readers {
            warn!(%error, "read-only logins could not be checked; the agent keeps trying");
        }
    }
    result
}
