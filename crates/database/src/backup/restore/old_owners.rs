//! Keeps a loaded object of an old login from acting with the privileges of the tenant's owner role, which has loaded it.
//!
//! In an adopted database, the object gets its owner back. Where that cannot be, as in a copy, it is changed to use its
//! caller's privileges. Both happen after the comparison with the backup.

use reeve_domain::TenantId;
use reeve_domain::consequence::some_names;
use sqlx::PgConnection;

use super::plan;
use super::session::attempt;
use crate::backup::archive::Entry;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, quoted, tenant_of};
use crate::server::{Server, adopted};

/// The kinds of entry, in the order in which they get their owners. A sequence follows its table, and a new owner needs
/// `CREATE` on a schema that the tenant can still grant.
const KINDS: [&str; 13] = [
    "TYPE",
    "DOMAIN",
    "TABLE",
    "SEQUENCE",
    "FUNCTION",
    "PROCEDURE",
    "AGGREGATE",
    "VIEW",
    "MATERIALIZED VIEW",
    "RULE",
    "SCHEMA",
    "DEFAULT ACL",
    ROWS_OF_VIEW,
];
const ROWS_OF_VIEW: &str = "MATERIALIZED VIEW DATA";
/// Each remedy has a line of its own, because an operation keeps only 64 lines of 400 bytes for a step.
const REMEDIES_MAX: usize = 20;
/// Undoes the admin session's settings that would keep a view's query from running.
const AS_IN_USE: &str = "SELECT set_config(name, '', true) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'; \
    SET LOCAL row_security = on";
/// The object was not loaded, or it is a provider's that was there already.
const NOT_LOADED: [&str; 5] = ["42P01", "42883", "42704", "3F000", "42501"];
/// For the role `$1`: whether the account can make it an owner, and whether it may create objects in the schema `$2`.
const ROLE: &str = "SELECT pg_has_role(oid, 'USAGE') AND pg_has_role(oid, \
        CASE WHEN current_setting('server_version_num')::integer >= 160000 THEN 'SET' ELSE 'MEMBER' END), \
        coalesce(has_schema_privilege(oid, (SELECT oid FROM pg_namespace WHERE nspname = $2), 'CREATE'), true) \
    FROM pg_roles WHERE rolname = $1";

/// The entries of a backup that belonged to a role that is not Reeve's.
pub fn find(server: &Server, entries: &[Entry]) -> Vec<Entry> {
    let is_old = |owner: &str| {
        !(owner.is_empty()
            || owner.starts_with("ctl_")
            || owner.starts_with("pg_")
            || tenant_of(owner).is_some())
            && owner != server.connector().account
    };
    let of_kind = |kind: &'static str| entries.iter().filter(move |entry| entry.kind == kind);
    KINDS.into_iter().flat_map(of_kind).filter(|entry| is_old(&entry.owner)).cloned().collect()
}

/// Handles the entries from [`find`] in the side database `database`. Returns a warning if an object now behaves
/// differently. In an adopted database, further warnings have the SQL that gives the objects back.
pub async fn restore(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    entries: &[Entry],
) -> Result<Vec<String>, Error> {
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let (is_adopted, is_unsealed) = (server.is_adopted(tenant), adopted::is_unsealed(server, tenant).await?);
    let (mut session, mut changed) = (server.control(database).await?, Vec::new());
    let mut remedies: Vec<String> = Vec::new();
    for entry in entries {
        let query = sqlx::query_as(ROLE).bind(&entry.owner).bind(&entry.schema);
        let owner: Option<(bool, bool)> = query.fetch_optional(&mut session).await?;
        let owner = owner.filter(|_| is_adopted);
        // Sealing has taken over the old logins' tables.
        let is_due =
            is_unsealed || !["TABLE", "SEQUENCE", "TYPE", "DOMAIN", "RULE"].contains(&entry.kind.as_str());
        let is_as_before = match owner {
            Some((true, may_create)) if is_due => give_back(&mut session, tenant, entry, may_create).await?,
            _ => restrict(&mut session, tenant, entry, owner.is_some() && is_unsealed).await?,
        };
        if !is_as_before {
            changed.push(plan::object(entry));
            remedies.extend(remedy(entry).filter(|_| owner.is_some()));
        }
    }
    if changed.is_empty() {
        return Ok(Vec::new());
    }
    let mut warnings = vec![format!(
        "these objects of old logins could not keep their owner's privileges: {}. A view or a function now uses its \
         caller's, a materialized view is empty, and a rule is left out",
        some_names(changed)
    )];
    let shown = remedies.iter().take(REMEDIES_MAX);
    warnings.extend(shown.map(|sql| format!("to correct that, a superuser runs: {sql}")));
    if remedies.len() > REMEDIES_MAX {
        warnings.push(format!("{} more objects need such statements", remedies.len() - REMEDIES_MAX));
    }
    Ok(warnings)
}

/// The statements that undo [`restrict`]. The owner changes first, so that the object never acts as the tenant's owner
/// role. For that reason a rule has none: its table may stay the tenant's.
fn remedy(entry: &Entry) -> Option<String> {
    if entry.kind == ROWS_OF_VIEW {
        return Some(format!("REFRESH MATERIALIZED VIEW {}.{}", quoted(&entry.schema), quoted(&entry.name)));
    }
    let object = object(entry)?;
    let then = match entry.kind.as_str() {
        "VIEW" if !entry.create.contains("security_invoker") => {
            format!("; ALTER {object} RESET (security_invoker)")
        }
        "VIEW" => String::new(),
        "MATERIALIZED VIEW" => format!("; REFRESH {object}"),
        "FUNCTION" | "PROCEDURE" => format!("; ALTER {object} SECURITY DEFINER"),
        _ => return None,
    };
    Some(format!("ALTER {object} OWNER TO {}{then}", quoted(&entry.owner)))
}

/// The object's kind and name, as SQL.
fn object(entry: &Entry) -> Option<&str> {
    entry.drop.strip_prefix("DROP ")?.trim_end().strip_suffix(';')
}

/// Gives the object to its owner. Returns false if it does not behave as before.
async fn give_back(
    session: &mut PgConnection,
    tenant: &TenantId,
    entry: &Entry,
    may_create: bool,
) -> Result<bool, Error> {
    let (owner, schema, dump) = (quoted(&entry.owner), quoted(&entry.schema), Ident::dump(tenant).quoted());
    let name = format!("{schema}.{}", quoted(&entry.name));
    let sql = match (entry.kind.as_str(), object(entry)) {
        ("DEFAULT ACL", _) => plan::with_roles_of(tenant, &entry.create),
        (ROWS_OF_VIEW, _) => {
            // PostgreSQL lets the view's query change no role. If the query fails or is slow, the view stays empty.
            let refresh = format!("{AS_IN_USE}; SET LOCAL ROLE {owner}; REFRESH MATERIALIZED VIEW {name}");
            return Ok(matches!(attempt(session, refresh).await, Ok(None)));
        }
        ("RULE", _) | (_, None) => return Ok(true),
        (kind, Some(object)) => {
            let mut sql = format!("ALTER {object} OWNER TO {owner}");
            if !may_create {
                sql = format!(
                    "GRANT CREATE ON SCHEMA {schema} TO {owner}; {sql}; REVOKE CREATE ON SCHEMA {schema} FROM {owner}"
                );
            }
            // A sealed tenant's backups are not preceded by the grants that let them read.
            match kind {
                "SCHEMA" => format!("{sql}; GRANT USAGE ON {object} TO {dump}"),
                "MATERIALIZED VIEW" => {
                    format!("REFRESH {object} WITH NO DATA; {sql}; GRANT SELECT ON {name} TO {dump}")
                }
                _ => sql,
            }
        }
    };
    match attempt(session, sql).await? {
        Some(_) => restrict(session, tenant, entry, false).await,
        None => Ok(true),
    }
}

/// Keeps the object from using its new owner's privileges. Returns false if that changes it. With `lets_owner_use`,
/// the former owner can still use it.
async fn restrict(
    session: &mut PgConnection,
    tenant: &TenantId,
    entry: &Entry,
    lets_owner_use: bool,
) -> Result<bool, Error> {
    let Some(object) = object(entry) else {
        return Ok(true);
    };
    let kind = entry.kind.as_str();
    let change = match kind {
        "VIEW" => Some(format!("ALTER {object} SET (security_invoker = true)")),
        "MATERIALIZED VIEW" => Some(format!("REFRESH {object} WITH NO DATA")),
        "FUNCTION" | "PROCEDURE" if entry.create.contains(" SECURITY DEFINER") => {
            Some(format!("ALTER {object} SECURITY INVOKER"))
        }
        "RULE" => Some(format!("DROP {object}")),
        _ => None,
    };
    let target = match kind {
        "VIEW" => object.strip_prefix("VIEW "),
        "FUNCTION" | "PROCEDURE" | "SCHEMA" | "TABLE" | "SEQUENCE" => Some(object),
        _ => None,
    };
    let grant = target
        .filter(|_| lets_owner_use)
        .map(|target| format!("GRANT ALL ON {target} TO {}", quoted(&entry.owner)));
    let statements: Vec<String> = change.iter().cloned().chain(grant).collect();
    if statements.is_empty() {
        return Ok(true);
    }
    let as_tenant = format!("SET LOCAL ROLE {}", Ident::role(tenant, RoleSuffix::Ddl).quoted());
    match attempt(session, format!("{as_tenant}; {}", statements.join("; "))).await? {
        None => Ok(change.is_none()),
        Some(rejection) if NOT_LOADED.contains(&rejection.code.as_str()) => Ok(true),
        Some(rejection) => {
            let why = format!(
                "{} could not be restricted to its caller's privileges: {rejection}",
                plan::object(entry)
            );
            Err(Error::permanent("LOAD_FAILED", why))
        }
    }
}
