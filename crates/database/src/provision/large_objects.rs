//! Passes a login's large objects to the tenant, on a server where the account cannot keep logins from creating them.

use reeve_domain::TenantId;

use crate::error::Error;
use crate::identifiers::Ident;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// Large objects per transaction. Each takes a lock until the transaction ends, and PostgreSQL's lock table is small.
const BATCH: usize = 1_000;
const NEXT: &str = "SELECT oid::bigint FROM pg_largeobject_metadata \
    WHERE lomowner IN (to_regrole($1 || '_a')::oid, to_regrole($1 || '_b')::oid) LIMIT $2";

/// Only its owner can use a large object, and the two logins alternate. So a rotation makes their group role the owner.
pub async fn share_between_logins(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if server.capabilities().has(Capability::BuiltInPrivileges) || !super::exists(server, tenant).await? {
        return Ok(());
    }
    let (mut session, group) = (server.control(tenant.as_str()).await?, Ident::of(tenant).quoted());
    loop {
        let next = sqlx::query_scalar(NEXT).bind(tenant.as_str()).bind(BATCH as i64);
        let ids: Vec<i64> = next.fetch_all(&mut session).await?;
        if ids.is_empty() {
            return Ok(());
        }
        // The application may have removed one meanwhile.
        let share = format!(
            "DO $reeve$ DECLARE id oid; BEGIN \
             FOR id IN SELECT oid FROM pg_largeobject_metadata WHERE oid = ANY (ARRAY{ids:?}::oid[]) LOOP \
             EXECUTE format('ALTER LARGE OBJECT %s OWNER TO {group}', id); END LOOP; END $reeve$"
        );
        server.in_one_transaction(tenant.as_str(), &[share]).await?;
        if ids.len() < BATCH {
            return Ok(());
        }
    }
}
