//! Reassigns large objects from a tenant's logins to the tenant's group role. Reassigning is needed on servers where
//! the admin account cannot stop logins from creating large objects.

use reeve_domain::TenantId;

use crate::error::Error;
use crate::identifiers::Ident;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// How many large objects one transaction reassigns. Each object stays locked until the transaction ends, and
/// PostgreSQL's lock table is small.
const BATCH: usize = 1_000;
const NEXT: &str = "SELECT oid::bigint FROM pg_largeobject_metadata \
    WHERE lomowner IN (to_regrole($1 || '_a')::oid, to_regrole($1 || '_b')::oid) LIMIT $2";

/// Reassigns the large objects of the tenant's two logins to the group role, of which both logins are members.
///
/// Call this function at a password rotation, when the application switches from one login to the other. Otherwise the
/// new login could not use the old login's large objects.
pub async fn share_between_logins(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if server.capabilities().has(Capability::BuiltInPrivileges) || !super::exists(server, tenant).await? {
        return Ok(());
    }
    let database = server.database(tenant);
    let (mut session, group) = (server.control(&database).await?, Ident::of(tenant).quoted());
    loop {
        let next = sqlx::query_scalar(NEXT).bind(tenant.as_str()).bind(BATCH as i64);
        let ids: Vec<i64> = next.fetch_all(&mut session).await?;
        if ids.is_empty() {
            return Ok(());
        }
        // Look the objects up again, because the application may have removed some since the query above.
        let share = format!(
            "DO $reeve$ DECLARE id oid; BEGIN \
             FOR id IN SELECT oid FROM pg_largeobject_metadata WHERE oid = ANY (ARRAY{ids:?}::oid[]) LOOP \
             EXECUTE format('ALTER LARGE OBJECT %s OWNER TO {group}', id); END LOOP; END $reeve$"
        );
        server.in_one_transaction(&database, &[share]).await?;
        if ids.len() < BATCH {
            return Ok(());
        }
    }
}
