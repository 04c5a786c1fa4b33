//! Finds the logins that may be consuming an adopted database's replication slots. Sealing spares them: no login of a
//! tenant can take their place, and a slot without its consumer would hold WAL.

use reeve_domain::TenantId;

use super::record::Record;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::server::{Server, Statement};

/// Each tenant with such a slot, and its old logins that may replicate. A login that also has the privileges of one of
/// the tenant's roles may be the application's, so it does not count.
const LIST: &str = "SELECT a.tenant, rolname::text FROM {adopted} a, pg_roles r \
    WHERE EXISTS (SELECT FROM pg_replication_slots WHERE database = a.datname AND slot_name !~ '^reeve_(cdc|move)_') \
        AND rolcanlogin AND NOT rolsuper AND rolname <> session_user \
        AND CASE WHEN rolreplication OR r.oid IN (SELECT member FROM pg_auth_members WHERE roleid = to_regrole('rds_replication')::oid) \
            THEN pg_has_role(r.oid, former, 'MEMBER') AND (pg_has_role(r.oid, to_regrole(a.tenant)::oid, 'MEMBER') \
                OR pg_has_role(r.oid, to_regrole(a.tenant || '_read')::oid, 'MEMBER')) IS NOT TRUE END";

/// Each consumer's tenant id and name.
pub(super) async fn list(server: &Server) -> Result<Vec<(String, String)>, Error> {
    Ok(sqlx::query_as(server.fill(LIST)).fetch_all(server).await?)
}

/// The names of one tenant's consumers.
pub(super) async fn of(server: &Server, tenant: &TenantId) -> Result<Vec<String>, Error> {
    let own = list(server).await?.into_iter().filter(|(id, _)| id == tenant.as_str());
    Ok(own.map(|(_, role)| role).collect())
}

/// The statements that let these consumers connect after all other old logins are refused.
pub(super) fn admissions(server: &Server, record: &Record, consumers: &[String]) -> Vec<Statement> {
    let option = if server.connector().major >= 16 { " WITH INHERIT TRUE" } else { "" };
    let former = quoted(&record.renaming.former());
    consumers.iter().map(|role| format!("GRANT {former} TO {}{option}", quoted(role))).collect()
}
