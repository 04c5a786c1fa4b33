//! Gives an imported database its owners and privileges.
//!
//! A channel can map a role of the source server to the tenant's application role. If the dump grants table privileges
//! to such a role, the imported database gets the dump's grants. Otherwise it gets the grants in the channel's
//! migration files. For example, if those files make a table append-only, the table is also append-only in the
//! imported tenant.
//!
//! With the dump's grants, later tables follow the rule of an adoption (`adoption::take_over::states_grants`): they get
//! no automatic grants if the team chooses the application's privileges itself.

use std::collections::BTreeSet;

use reeve_domain::TenantId;
use reeve_schema::roles::{Role, RoleMap, TENANT};
use reeve_schema::{Mapped, Setup, map_roles};
use sqlx::PgConnection;

use super::plan::{self, Phase};
use super::privileges as restored;
use super::privileges::OWNABLE;
use super::search_path::SET_CATALOG_ONLY;
use super::session::attempt;
use crate::backup::archive::Entry;
use crate::backup::differences::Differences;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::schema::{Channel, privileges};
use crate::server::Server;

/// Revokes Reeve's automatic grants on relations and schemas. This is needed before a dump's grants are applied,
/// because `pg_dump` assumes that objects start with only PostgreSQL's default privileges.
const REVOKE_AUTOMATIC: &str = "DO $reeve$ DECLARE one text; BEGIN FOR one IN \
    SELECT 'TABLE ' || oid::regclass FROM pg_class WHERE relowner = current_user::regrole AND relkind IN ('r', 'p', 'v', 'm', 'S') \
    UNION ALL SELECT 'SCHEMA ' || oid::regnamespace FROM pg_namespace \
    WHERE nspowner = current_user::regrole AND nspname NOT IN ('public', '_reeve') LOOP \
    EXECUTE format('REVOKE ALL ON %s FROM %I', one, left(current_database(), 14)); END LOOP; END $reeve$";

/// Ends the automatic grants on later relations and schemas. Those on routines and types stay, because they take the
/// place of PostgreSQL's own grants to `PUBLIC`.
const END_AUTOMATIC: &str = "DO $reeve$ DECLARE kind text; BEGIN FOREACH kind IN ARRAY '{TABLES,SEQUENCES,SCHEMAS}'::text[] LOOP \
    EXECUTE format('ALTER DEFAULT PRIVILEGES REVOKE ALL ON %s FROM %I', kind, left(current_database(), 14)); \
    END LOOP; END $reeve$";
const RESUME_AUTOMATIC: &str = include_str!("resume_automatic.sql");

/// The privileges to grant in an imported database.
pub struct Grants {
    /// Whether the dump's grants determine the application's privileges. If false, the caller must pass the grants
    /// from the channel's migration files to [`Grants::apply`].
    pub dump_decides: bool,
    ownership: Vec<String>,
    of_dump: Vec<Mapped>,
    /// Runs after the dump's grants.
    resume_automatic: Option<String>,
}

/// Sets up Reeve's automatic privileges, and reads the dump's grants.
pub async fn prepare(
    server: &Server,
    tenant: &TenantId,
    channel: &Channel,
    session: &mut PgConnection,
    entries: &[Entry],
) -> Result<Grants, Error> {
    let setup = &channel.setup;
    // Reeve uses the comment on the schema `_reeve` to record which automatic grants it has made. An exported dump
    // has that comment but not the grants, so remove the comment.
    attempt(session, format!("{SET_CATALOG_ONLY}; COMMENT ON SCHEMA _reeve IS NULL")).await?;
    privileges::prepare(server, session, tenant, setup).await?;

    let roles = for_grants(&setup.roles, entries);
    let of_dump = entries.iter().filter(|entry| !roles.is_empty() && plan::phase(entry) == Phase::Privileges);
    let of_dump = of_dump
        .flat_map(|entry| restored::grants(&entry.create, false))
        .filter_map(|sql| without_create(&sql));
    let of_dump: Vec<Mapped> =
        of_dump.map(|sql| map_roles(&sql, &roles)).filter(|one| one.unknown.is_empty()).collect();
    let dump_decides =
        of_dump.iter().any(|one| one.grantees.contains(&Role::Application) && one.sql.contains(" ON TABLE "));

    let mut statements: Vec<String> =
        entries.iter().filter_map(|entry| give_to_application(entry, setup, roles.clone())).collect();
    if dump_decides {
        statements.extend([REVOKE_AUTOMATIC, END_AUTOMATIC].map(str::to_owned));
        // Schemas and materialized views that the application owned now belong to the owner role. Grant the application
        // access to them.
        let owned = entries.iter().filter(|entry| roles.get(&entry.owner) == Some(Role::Application));
        statements.extend(owned.filter_map(|entry| match entry.kind.as_str() {
            "SCHEMA" => Some(format!("GRANT USAGE ON SCHEMA {} TO {TENANT}", quoted(&entry.name))),
            "MATERIALIZED VIEW" => {
                Some(format!("GRANT SELECT ON {}.{} TO {TENANT}", quoted(&entry.schema), quoted(&entry.name)))
            }
            _ => None,
        }));
    }
    let is_stated = setup.grants == Some(reeve_schema::Grants::Stated) || channel.grants_to_mapped_role();
    let resume_automatic = (dump_decides && !is_stated)
        .then(|| RESUME_AUTOMATIC.replace("$history", &privileges::history_tables(setup)));
    Ok(Grants { dump_decides, ownership: statements, of_dump, resume_automatic })
}

impl Grants {
    /// Runs the statements, and records those that fail as differences.
    pub async fn apply(
        self,
        of_files: Vec<String>,
        tenant: &TenantId,
        setup: &Setup,
        session: &mut PgConnection,
        differences: &mut Differences,
    ) -> Result<(), Error> {
        let Grants { dump_decides, ownership: mut statements, of_dump, resume_automatic } = self;
        statements.extend(of_files);
        statements.extend(of_dump.into_iter().map(|one| {
            // On the source, revoking a routine's privileges from PUBLIC also stopped the application from calling
            // the routine. Here the application has an automatic grant of its own, so revoke that grant too. The same
            // holds for default privileges.
            let is_routine =
                one.sql.contains("REVOKE ALL ON FUNCTION") || one.sql.starts_with("REVOKE ALL ON PROCEDURE");
            match dump_decides && is_routine && one.sql.ends_with(" FROM PUBLIC") {
                true => format!("{}, {TENANT}", one.sql),
                false => one.sql,
            }
        }));
        statements.extend(resume_automatic);
        for sql in statements {
            restored::grant(session, sql.replace(TENANT, tenant.as_str()), "a privilege", differences)
                .await?;
        }
        privileges::grant(session, setup).await
    }
}

/// Maps the owners of the dump's tables to the tenant's owner role, unless the channel already maps them. If `roles`
/// is empty, nothing is added.
pub(super) fn with_owners(roles: &RoleMap, entries: &[Entry]) -> RoleMap {
    let mut all = roles.clone();
    for entry in entries.iter().filter(|entry| entry.kind == "TABLE" && !roles.is_empty()) {
        all.add(&entry.owner, Role::Owner);
    }
    all
}

/// Rewrites a policy to use the tenant's roles. Fails if the policy names an unmapped role, because that name could
/// belong to an unrelated role on this server. The error is the first unmapped name.
pub(super) fn policy(sql: &str, roles: &RoleMap, tenant: &TenantId) -> Result<String, String> {
    let mapped = map_roles(sql, roles);
    match mapped.unknown.into_iter().find(|name| !name.starts_with(tenant.as_str())) {
        Some(name) => Err(name),
        None => Ok(mapped.sql.replace(TENANT, tenant.as_str())),
    }
}

/// Reduces a grant on a schema to USAGE. Returns `None` for any other statement about a schema, for a statement about
/// the database, and for a default grant to PUBLIC. Such statements could break an isolation rule or lock out the
/// schema's owner.
fn without_create(sql: &str) -> Option<String> {
    if sql.contains(" ON SCHEMA ") {
        return Some(sql.replacen("GRANT ALL ", "GRANT USAGE ", 1))
            .filter(|sql| sql.starts_with("GRANT USAGE ON"));
    }
    let is_too_wide =
        sql.contains(" ON DATABASE ") || (sql.starts_with("ALTER") && sql.contains(" TO PUBLIC"));
    (!is_too_wide).then(|| sql.to_owned())
}

/// Builds the role map for owners and grants. If one role owns every table in the dump, this function assumes that the
/// role ran the migrations. The role is then mapped to the tenant's owner role, even if the application also used it.
fn for_grants(mapped: &RoleMap, entries: &[Entry]) -> RoleMap {
    let owners: BTreeSet<&String> =
        entries.iter().filter(|entry| entry.kind == "TABLE").map(|entry| &entry.owner).collect();
    let mut roles = RoleMap::default();
    if let Some(only) = owners.first().filter(|_| owners.len() == 1 && !mapped.is_empty()) {
        roles.add(only, Role::Owner);
    }
    for role in [Role::Application, Role::Reader, Role::Owner, Role::None] {
        mapped.names_of(role).into_iter().for_each(|name| roles.add(name, role));
    }
    with_owners(&roles, entries)
}

fn give_to_application(entry: &Entry, setup: &Setup, mut roles: RoleMap) -> Option<String> {
    // In an export, the application's role is named after its tenant's id.
    if TenantId::parse(&entry.owner).is_ok() {
        roles.add(&entry.owner, Role::Application);
    }
    let is_history =
        entry.schema == "_reeve" || setup.history_names().is_some_and(|(_, table)| table == entry.name);
    if is_history
        || !OWNABLE.contains(&entry.kind.as_str())
        || roles.get(&entry.owner) != Some(Role::Application)
    {
        return None;
    }
    let (name, arguments) = entry.name.split_at(entry.name.find('(').unwrap_or(entry.name.len()));
    let sql = format!(
        "ALTER {} {}.{}{arguments} OWNER TO {}",
        entry.kind,
        quoted(&entry.schema),
        quoted(name),
        quoted(&entry.owner)
    );
    Some(map_roles(&sql, &roles).sql)
}
