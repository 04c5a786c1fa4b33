//! Ends a step's use of the tenant's migration role.

use reeve_database::Error;
use reeve_database::roles::migrator;
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::sessions::personal_logins;
use sqlx::{Connection, PgConnection};
use tracing::warn;

/// Ends the session and disables the role, then returns the result of the work done in it. Read-only logins that the
/// work has let change data are disabled too.
pub(super) async fn close<T>(
    host: &Host,
    tenant: &TenantId,
    session: PgConnection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // A session that does not close is terminated below.
    let _ = session.close().await;
    let readers = personal_logins::disable_unsafe_readers(host, tenant).await;
    if result.is_ok() {
        let closed = migrator::disable(host.server(), tenant).await;
        closed.map_err(|error| error.of("the migration role could not be disabled"))?;
        readers.map_err(|error| error.of("read-only logins could not be checked"))?;
    } else {
        migrator::disable_after_error(host.server(), tenant).await;
        if let Err(error) = readers {
            warn!(%error, "read-only logins could not be checked; the agent keeps trying");
        }
    }
    result
}
