//! Finds what a backup of an unsealed tenant must leave out, because it belongs to an old login and the dump role cannot
//! read it. Any old login that may create a table could otherwise stop the tenant's backups.

use reeve_domain::consequence::some_names;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::error::Error;
use crate::identifiers::quoted;
use crate::server::adopted::with_this_tenant;

const RELATIONS: &str = include_str!("left_out.sql");
const HAS_UNREADABLE_LARGE_OBJECT: &str =
    "SELECT NOT current_setting('lo_compat_privileges')::boolean AND EXISTS (
    SELECT FROM pg_largeobject_metadata WHERE NOT pg_has_role(lomowner, 'USAGE') AND NOT EXISTS (
        SELECT FROM aclexplode(lomacl) WHERE privilege_type = 'SELECT'
            AND CASE grantee WHEN 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END))";

/// The default leaves nothing out.
#[derive(Debug, Default)]
pub struct LeftOut {
    pub(super) oids: Vec<i64>,
    /// The schema and the name of each relation.
    names: Vec<(String, String)>,
    large_objects: bool,
}

impl LeftOut {
    /// `session` is a session of the dump role.
    pub(super) async fn find(session: &mut PgConnection) -> Result<LeftOut, Error> {
        let query = sqlx::query_as(AssertSqlSafe(with_this_tenant(RELATIONS)));
        let rows: Vec<(i64, String, String)> = query.fetch_all(&mut *session).await?;
        let large_objects: bool = sqlx::query_scalar(HAS_UNREADABLE_LARGE_OBJECT).fetch_one(session).await?;
        let (oids, names) = rows.into_iter().map(|(oid, schema, name)| (oid, (schema, name))).unzip();
        Ok(LeftOut { oids, names, large_objects })
    }

    /// The arguments for `pg_dump`. In double quotes, no character of a pattern is a wildcard.
    pub(super) fn arguments(&self) -> Vec<String> {
        let exclude = |(schema, name): &(String, String)| {
            format!("--exclude-table={}.{}", quoted(schema), quoted(name))
        };
        self.names.iter().map(exclude).chain(self.large_objects.then(|| "--no-blobs".to_owned())).collect()
    }

    /// The objects, as the differences of a restore name them.
    pub(super) fn labels(&self) -> Vec<String> {
        let relations = self.names.iter().map(|(schema, name)| format!("relation {schema}.{name}"));
        relations.chain(self.large_objects.then(|| "every large object".to_owned())).collect()
    }

    pub fn warning(&self) -> Option<String> {
        let names = self.names.iter().map(|(schema, name)| format!("{schema}.{name}"));
        let names =
            some_names(self.large_objects.then(|| "the large objects".to_owned()).into_iter().chain(names));
        (!names.is_empty()).then(|| {
            format!(
                "the backup lacks {names}, because the agent cannot read what an old login has created; make the \
                 agent's account a member of that login, or give its tables to the former owner"
            )
        })
    }
}
