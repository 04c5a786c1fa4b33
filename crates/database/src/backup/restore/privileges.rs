//! Restores the owners and privileges of a backup. The backup may come from another tenant, so its role names are
//! replaced with the target tenant's role names.

use reeve_domain::TenantId;
use sqlx::PgConnection;

use super::plan::{self, Phase, with_roles_of};
use super::search_path::SET_CATALOG_ONLY;
use super::session::attempt;
use crate::backup::archive::Entry;
use crate::backup::differences::Differences;
use crate::error::Error;
use crate::identifiers::{Ident, quoted, tenant_of};

/// A grant that fails with one of these SQLSTATEs is ignored. They mean that the tenant does not own the object, or
/// that this server lacks the role or the object.
const NOT_GRANTABLE: [&str; 5] = ["42501", "42704", "42883", "42P01", "3F000"];

/// The kinds of object that the tenant's group role can own. The application's logins are members of that role.
pub(super) const OWNABLE: [&str; 6] = ["TABLE", "SEQUENCE", "VIEW", "FUNCTION", "PROCEDURE", "AGGREGATE"];
/// Finds privileges that a tenant is able to grant, but that the isolation check forbids. Each row has the privilege
/// and a statement that revokes it.
const TOO_WIDE: &str = "
    SELECT format('privilege CREATE on schema %I', nspname), format('REVOKE CREATE ON SCHEMA %I FROM PUBLIC', nspname)
    FROM pg_namespace, aclexplode(nspacl) a WHERE a.grantee = 0 AND a.privilege_type = 'CREATE'
    UNION SELECT format('default privilege on %s', lower(kind)), format('ALTER DEFAULT PRIVILEGES FOR ROLE %s %s REVOKE ALL ON %s FROM PUBLIC',
        defaclrole::regrole, 'IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace::text, kind)
    FROM pg_default_acl JOIN (VALUES ('r', 'TABLES'), ('S', 'SEQUENCES'), ('n', 'SCHEMAS')) AS k (code, kind) ON code = defaclobjtype::text,
        aclexplode(defaclacl) a WHERE a.grantee = 0";

pub(super) async fn restore(
    session: &mut PgConnection,
    tenant: &TenantId,
    entries: &[Entry],
    differences: &mut Differences,
) -> Result<(), Error> {
    let keeps_reader = names_reader(entries);
    attempt(session, SET_CATALOG_ONLY.to_owned()).await?;
    for entry in entries {
        // If this fails, the comparison of definitions reports the wrong owner.
        if let Some(sql) = give_to_group(tenant, entry) {
            attempt(session, sql).await?;
        }
    }
    for entry in entries {
        // An adopted database also has its former owner's default privileges, which only that role can set.
        let is_foreign = entry.kind == "DEFAULT ACL" && tenant_of(&entry.owner).is_none();
        if plan::phase(entry) != Phase::Privileges || is_foreign {
            continue;
        }
        for sql in grants(&with_roles_of(tenant, &entry.create), keeps_reader) {
            grant(session, sql, &plan::object(entry), differences).await?;
        }
    }
    let too_wide: Vec<(String, String)> = sqlx::query_as(TOO_WIDE).fetch_all(&mut *session).await?;
    for (privilege, revoke) in too_wide {
        attempt(session, revoke).await?;
        differences.add(&privilege, "was not granted to PUBLIC, because that would break an isolation rule");
    }
    Ok(())
}

pub(super) async fn grant(
    session: &mut PgConnection,
    sql: String,
    object: &str,
    differences: &mut Differences,
) -> Result<(), Error> {
    if let Some(rejection) = attempt(session, sql).await?
        && !NOT_GRANTABLE.contains(&rejection.code.as_str())
    {
        differences.add(object, format!("could not be granted: {rejection}"));
    }
    Ok(())
}

/// Returns the backup's comment on the schema `_reeve`, if any. In that comment, [`crate::schema::privileges`] records
/// which privileges it grants automatically. If the comment exists, the restore grants exactly the privileges in the
/// backup, and adds no automatic privileges.
pub fn options(entries: &[Entry]) -> Option<&str> {
    let is_it = |entry: &&Entry| {
        entry.kind == "COMMENT"
            && entry.name.replace('"', "") == "SCHEMA _reeve"
            && entry.create.contains("'{")
    };
    entries.iter().find(is_it).map(|entry| entry.create.as_str())
}

/// Whether the backup's channel maps some role name to the tenant's reader role. If so, the channel's migrations
/// decide what the reader role may read.
pub(super) fn names_reader(entries: &[Entry]) -> bool {
    options(entries).is_some_and(|comment| comment.contains("\"reader\": true"))
}

/// If the tenant's group role owned this object, returns SQL that gives the object back to that role. The owner matters
/// because views and `SECURITY DEFINER` functions are subject to the row-level security policies of their owner.
///
/// For a materialized view, the group role only gets `SELECT`, which it had implicitly as the owner.
/// [`crate::schema::privileges::grant`] later chooses the view's owner for this version of PostgreSQL.
fn give_to_group(tenant: &TenantId, entry: &Entry) -> Option<String> {
    TenantId::parse(&entry.owner).ok()?;
    let object = entry.drop.strip_prefix("DROP ")?.trim_end().strip_suffix(';')?;
    let (schema, group) = (quoted(&entry.schema), Ident::of(tenant).quoted());
    if entry.kind == "MATERIALIZED VIEW" {
        return Some(format!("GRANT SELECT ON {schema}.{} TO {group}", quoted(&entry.name)));
    }
    OWNABLE.contains(&entry.kind.as_str()).then(|| {
        format!(
            "GRANT CREATE ON SCHEMA {schema} TO {group}; ALTER {object} OWNER TO {group}; \
                 REVOKE CREATE ON SCHEMA {schema} FROM {group}"
        )
    })
}

/// Splits the SQL of a dump's privilege entry into statements. Statements that switch to the grantor's role are left
/// out. Grants to personal logins are left out too, because in a clone those grants would name the roles of the
/// original tenant.
pub(super) fn grants(sql: &str, keeps_reader: bool) -> Vec<String> {
    let Ok(statements) = reeve_schema::split("the dump", sql) else {
        return vec![sql.to_owned()];
    };
    // Only an adopted tenant has the role `…_former`. For any other tenant, a grant to that role fails and is ignored.
    let is_kept = |role: &str| role.ends_with("_former") || keeps_reader && role.ends_with("_read");
    let statements = statements.into_iter().map(|statement| statement.sql);
    statements
        .filter(|sql| !sql.starts_with("SET ") && !sql.starts_with("RESET "))
        .filter(|sql| {
            !sql.split(|c: char| !c.is_alphanumeric() && c != '_')
                .any(|word| Ident::is_for_logins(word) && !is_kept(word))
        })
        .collect()
}
