//! Hands an administrator's copies of an adopted database to the former owners.
//!
//! A copy that `createdb -T` or `pg_dump` has made is no tenant, but names the tenant's roles. Its old logins would
//! lose their privileges there when the tenant is sealed, and the roles could not be dropped.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;

use super::REFUSED;
use super::apply::Editor;
use super::objects::{Access, DATABASE_KEY, Grant, Kind, Object, defaults_of, set_defaults};
use super::old_tool::DROP_TRIGGERS;
use super::record::Record;
use super::release::{check_owners, drop_own_objects, former_access, former_defaults};
use super::renaming::{DATABASE_OWNER, Renaming};
use super::survey::Survey;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::progress::Progress;
use crate::provision::tenant_roles;
use crate::roles;
use crate::server::{Server, Statement};

/// A copy is a database that is not Reeve's, and in which something names an adopted tenant's owner role.
macro_rules! copies {
    ($condition:literal) => {
        concat!(
            "SELECT d.datname::text, a.datname::text FROM {adopted} a, pg_database d \
             WHERE (a.former IN {our_roles}) IS TRUE AND d.oid NOT IN {our_databases} AND d.datname <> a.datname \
                AND EXISTS (SELECT FROM pg_shdepend s WHERE s.refclassid = 'pg_authid'::regclass \
                    AND s.refobjid = to_regrole(a.tenant || '_ddl')::oid AND s.dbid = d.oid) AND ",
            $condition,
            " ORDER BY 1, 2"
        )
    };
}

const OF_TENANT: &str = copies!("a.tenant = $1");
const NAMED: &str = copies!("d.datname = $1");
const DROP_PUBLICATIONS: &str = "SELECT format('DROP PUBLICATION %I', pubname) FROM pg_publication \
    WHERE pubname ~ '^reeve_(cdc|move)_' AND pg_has_role(pubowner, 'USAGE')";
/// The SQLSTATE of a `DROP` on whose object others depend.
const HAS_DEPENDENTS: &str = "2BP01";

/// Each copy, by its name.
type Copies = Vec<(String, Survey)>;

/// Fails, with the remedy, if [`hand_back_copies`] would be refused. Changes nothing.
pub async fn check_copies(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    checked(server, tenant).await.map(drop)
}

/// Gives each copy of the tenant's database the owners and grants that a release would give the database itself.
/// Checks all copies before it changes one, and can be repeated. Returns a warning for each.
pub async fn hand_back_copies(
    server: &Server,
    tenant: &TenantId,
    progress: &Progress,
) -> Result<Vec<String>, Error> {
    let Some((record, copies)) = checked(server, tenant).await? else {
        return Ok(Vec::new());
    };
    let mut warnings = Vec::new();
    for (name, survey) in &copies {
        let mut editor = Editor::open(server, name, progress).await?;
        hand_back(&mut editor, &record, survey).await.map_err(|error| error.of(label(name, &record)))?;
        warnings.push(format!(
            "database {name} holds a copy of {}; it keeps its rows, and has the former owners and grants again",
            record.database
        ));
    }
    Ok(warnings)
}

/// The adopted database of which this one is a copy.
pub(super) async fn original_of(server: &Server, database: &str) -> Result<Option<String>, Error> {
    let query = sqlx::query_as(server.fill(NAMED)).bind(database);
    let found: Option<(String, String)> = query.fetch_optional(server).await?;
    Ok(found.map(|(_, original)| original))
}

/// `None` if the tenant is not adopted, or has no copy.
async fn checked(server: &Server, tenant: &TenantId) -> Result<Option<(Record, Copies)>, Error> {
    if !server.is_shared() {
        return Ok(None);
    }
    let names: Vec<(String, String)> =
        sqlx::query_as(server.fill(OF_TENANT)).bind(tenant.as_str()).fetch_all(server).await?;
    if names.is_empty() {
        return Ok(None);
    }
    let Some(record) = Record::read(server, tenant).await? else {
        return Ok(None);
    };
    let mut copies = Vec::new();
    for (name, _) in names {
        let Some(survey) = Survey::read(server, &name).await? else { continue };
        check(server, &record, &name, &survey).await.map_err(|error| error.of(label(&name, &record)))?;
        copies.push((name, survey));
    }
    Ok(Some((record, copies)))
}

fn label(name: &str, record: &Record) -> String {
    format!("database {name}, which holds a copy of {}", record.database)
}

async fn check(server: &Server, record: &Record, name: &str, survey: &Survey) -> Result<(), Error> {
    check_owners(server, record, survey)?;
    let (renaming, database) = (&record.renaming, quoted(name));
    let (owner, account) = (quoted(renaming.owner()), quoted(&server.connector().account));
    let is_usable = |role: &str| survey.is(role, |one| one.is_usable);
    let remedy = if !survey.allows_connections {
        format!("ALTER DATABASE {database} ALLOW_CONNECTIONS true")
    } else if !is_usable(&survey.owner) {
        format!("ALTER DATABASE {database} OWNER TO {owner}")
    } else if !survey.is_open_to_account {
        format!("GRANT CONNECT ON DATABASE {database} TO {account}")
    } else {
        let progress = Progress::default();
        let mut editor = Editor::open(server, name, &progress).await?;
        let objects = editor.objects().await?;
        let mut owners =
            objects.iter().filter(|one| names_tenant(renaming, one)).map(|one| &one.access.owner);
        let Some(other) = owners.find(|role| survey.roles.contains_key(*role) && !is_usable(role)) else {
            return Ok(());
        };
        roles::grant_advice(server.connector().major, &quoted(other), &account)
    };
    let why = format!("the agent cannot hand it to its former owner; drop it, or run {remedy}");
    Err(Error::permanent(REFUSED, why))
}

fn names_tenant(renaming: &Renaming, object: &Object) -> bool {
    let mut roles = object.access.grants.iter().filter_map(Grant::role).chain([object.access.owner.as_str()]);
    object.kind != Kind::Database && roles.any(|role| renaming.is_tenants(role))
}

async fn hand_back(editor: &mut Editor<'_>, record: &Record, survey: &Survey) -> Result<(), Error> {
    let (renaming, ddl) = (&record.renaming, record.renaming.ddl());
    let drops: Vec<Statement> = sqlx::query_scalar(DROP_PUBLICATIONS).fetch_all(&mut editor.session).await?;
    editor.run("a publication", &drops).await?;
    // After `pg_dump --no-owner`, any role may own the schema `_reeve`.
    match drop_own_objects(editor, "").await {
        // The team has built something on the schema `_reeve`, so it stays, and goes to the former owner.
        Err(error) if error.code() == HAS_DEPENDENTS => {
            editor.run("the history table", &[DROP_TRIGGERS.to_owned()]).await?
        }
        result => result?,
    }
    let objects = editor.objects().await?;
    let planned: BTreeMap<String, Access> =
        objects.iter().filter_map(|one| Some((one.key(), access_in_copy(one, record, survey)?))).collect();
    let wanted = |object: &Object| planned.get(&object.key()).cloned();
    // A new owner needs `CREATE` on the object's schema. Views and routines go first, as in a release.
    editor
        .change_each(|object| match object.kind {
            _ if !renaming.is_tenants(&object.access.owner) => None,
            Kind::Schema => {
                Some(renaming.owners.iter().fold(object.access.clone(), |all, owner| all.shared_with(owner)))
            }
            Kind::Routine | Kind::View => wanted(object).map(|access| access.shared_with(&ddl)),
            _ => None,
        })
        .await?;
    editor
        .change_each(|object| wanted(object).filter(|_| object.is_content() || object.kind == Kind::Policy))
        .await?;

    // The rest is one transaction, because the database no longer counts as a copy afterwards.
    let objects = editor.objects().await?;
    let mut statements = default_privileges(&objects, record, survey);
    for object in objects.iter().filter(|one| matches!(one.kind, Kind::Schema | Kind::BuiltIn)) {
        statements.extend(wanted(object).iter().flat_map(|access| object.statements(access)));
    }
    // `DROP OWNED` would also revoke the roles' privileges on the tenant's own database.
    let own = tenant_roles::existing(editor.server, &renaming.tenant).await?;
    statements.extend(roles::reassign(editor.server, &own, &quoted(renaming.owner())));
    editor.run("the schemas and the default privileges", &statements).await
}

/// `None`: the object stays as it is. The copy may be partial, and the database may hold other things too.
fn access_in_copy(object: &Object, record: &Record, survey: &Survey) -> Option<Access> {
    let (renaming, now) = (&record.renaming, &object.access);
    if object.kind == Kind::Defaults || !names_tenant(renaming, object) {
        return None;
    }
    if !renaming.is_tenants(&now.owner) && !matches!(object.kind, Kind::Policy | Kind::BuiltIn) {
        let of_ddl = now.privileges_of(&renaming.ddl());
        let kept = of_ddl.into_iter().map(|privilege| Grant::of_role(renaming.owner(), privilege));
        let mut grants = renaming.backward(object.kind, &now.grants);
        grants.retain(|grant| grant.role().is_none_or(|role| survey.roles.contains_key(role)));
        return Some(Access::new(&now.owner, grants.into_iter().chain(kept)));
    }
    let access = former_access(object, record, survey)?;
    // The copy may belong to the administrator, and the former owner must keep the schema `public`.
    Some(match record.before(DATABASE_KEY) {
        Some(original) if access.owner == DATABASE_OWNER && original.owner != survey.owner => {
            Access::new(&original.owner, access.grants)
        }
        _ => access,
    })
}

/// The statements that take the tenant's roles out of the default privileges.
fn default_privileges(objects: &[Object], record: &Record, survey: &Survey) -> Vec<Statement> {
    let renaming = &record.renaming;
    let naming = objects.iter().filter(|one| one.kind == Kind::Defaults && names_tenant(renaming, one));
    let mut holders: BTreeSet<&str> = naming.map(|one| one.access.owner.as_str()).collect();
    let mut statements = Vec::new();
    if holders.contains(renaming.ddl().as_str()) {
        holders.remove(renaming.owner());
        statements = set_defaults(objects, renaming.owner(), &former_defaults(objects, record, survey));
    }
    for role in holders {
        let mut wanted = defaults_of(if renaming.is_tenants(role) { &[] } else { objects }, role);
        for grants in wanted.values_mut() {
            grants.retain(|grant| !grant.role().is_some_and(|to| renaming.is_tenants(to)));
        }
        statements.extend(set_defaults(objects, role, &wanted));
    }
    statements
}
