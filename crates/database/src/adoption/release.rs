//! Gives an adopted database back to its former owners. The old logins can use it throughout.

use std::collections::BTreeSet;

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;

use super::REFUSED;
use super::apply::Editor;
use super::objects::{Access, DATABASE_KEY, Defaults, Grant, Kind, Object, defaults_of, set_defaults};
use super::record::Record;
use super::survey::Survey;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::progress::Progress;
use crate::provision::{READY, tenant_roles};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};
use crate::{admission, agent_schema, cdc, provision, roles};

const END_TENANTS_SESSIONS: &str = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
    WHERE datname = $1 AND usesysid IN {our_roles}";
const REPLACED_DATABASES: &str = "SELECT datname::text FROM pg_database \
    WHERE datname ~ ('^' || $1 || '_(old|new)_[0-9a-f]{16}$') AND oid IN {our_databases}";
const RENAMED_DATABASE: &str = "SELECT datname::text FROM pg_database, aclexplode(datacl) a \
    WHERE a.grantee = to_regrole($1 || '_ddl') AND NOT starts_with(datname, $1)";
/// The statements that drop the schema `_reeve`. Without `CASCADE`, they cannot drop a view that the team has built
/// on it.
const DROP_REEVE: &str = "SELECT statement FROM pg_namespace n, LATERAL (
        SELECT 0, format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
        WHERE tgname IN ('reeve_act_as_owner', 'reeve_share_grants')
        UNION ALL SELECT 1, 'DROP TABLE ' || oid::regclass FROM pg_class WHERE relnamespace = n.oid AND relkind = 'r'
        UNION ALL SELECT 2, 'DROP ROUTINE ' || oid::regprocedure FROM pg_proc WHERE pronamespace = n.oid
        UNION ALL SELECT 3, 'DROP SCHEMA _reeve'
    ) AS drops (rank, statement) WHERE nspname = '_reeve' AND starts_with(pg_get_userbyid(nspowner), $1)
        AND pg_has_role(nspowner, 'USAGE') ORDER BY rank";
const DROP_AGENT_SCHEMA: &str = "DO $reeve$ BEGIN IF to_regnamespace('_reeve_agent') IS NOT NULL THEN \
    ALTER EXTENSION plpgsql DROP SCHEMA _reeve_agent; DROP SCHEMA _reeve_agent; END IF; END $reeve$";

/// Releases the tenant's database, also after an adoption that did not finish. Only the tenant's roles are left, and
/// nothing depends on them. Does nothing if the tenant's database is not adopted. Returns warnings.
pub async fn release(server: &Server, tenant: &TenantId, progress: &Progress) -> Result<Vec<String>, Error> {
    super::copies::check_copies(server, tenant).await?;
    super::logins::enlist(server, tenant).await?;
    let Some(mut record) = Record::read(server, tenant).await? else {
        return Ok(Vec::new());
    };
    server.note_adopted(tenant, Some(&record.database));
    let mut warnings = Vec::new();
    match Survey::read(server, &record.database).await? {
        Some(survey) => {
            check_owners(server, &record, &survey)?;
            let mut editor = Editor::open(server, &record.database, progress).await?;
            admit_only_old_logins(server, &mut record, &survey).await?;
            remove_own_objects(&mut editor, tenant).await?;
            give_back(&mut editor, &record, &survey).await?;
            warnings.extend(give_back_replaced(server, &record).await?);
        }
        None => {
            check_not_renamed(server, &record).await?;
            warnings.push(format!("the server has no database {}", record.database));
        }
    }
    warnings.extend(super::copies::hand_back_copies(server, tenant, progress).await?);
    let forget = format!("COMMENT ON ROLE {} IS NULL", quoted(&record.renaming.former()));
    server.in_one_transaction("postgres", &[forget]).await?;
    server.note_adopted(tenant, None);
    Ok(warnings)
}

async fn check_not_renamed(server: &Server, record: &Record) -> Result<(), Error> {
    let query = sqlx::query_scalar(RENAMED_DATABASE).bind(record.renaming.tenant.as_str());
    let Some(name): Option<String> = query.fetch_optional(server).await? else {
        return Ok(());
    };
    let why = format!(
        "the tenant's database was renamed; run ALTER DATABASE {} RENAME TO {}, and rename it after the release",
        quoted(&name),
        quoted(&record.database)
    );
    Err(Error::permanent(REFUSED, why))
}

/// Fails, before anything changes, if the agent cannot make a former owner the owner again.
pub(super) fn check_owners(server: &Server, record: &Record, survey: &Survey) -> Result<(), Error> {
    let of_database = record.before(DATABASE_KEY);
    for owner in record.renaming.owners.iter().chain(of_database.map(|access| &access.owner)) {
        let (role, account) = (quoted(owner), quoted(&server.connector().account));
        let grant = roles::grant_advice(server.connector().major, &role, &account);
        let remedy = match survey.roles.get(owner) {
            Some(found) if found.is_usable => continue,
            Some(_) => grant,
            None => format!("CREATE ROLE {role}; {grant}"),
        };
        let why =
            format!("the agent cannot give the database back to its former owner {owner}; run {remedy}");
        return Err(Error::permanent(REFUSED, why));
    }
    Ok(())
}

async fn admit_only_old_logins(server: &Server, record: &mut Record, survey: &Survey) -> Result<(), Error> {
    let tenant = record.renaming.tenant.clone();
    let roles = tenant_roles::existing(server, &tenant).await?;
    // The adoption may have stopped before it created the reader role.
    record.renaming.members.retain(|role, _| roles.contains(role));
    record.is_sealed = false;
    let mut statements = vec![admission::lock(&tenant), record.statement()?];
    statements.extend(record.memberships(server, |role| survey.roles.contains_key(role)));
    if provision::exists(server, &tenant).await? {
        let (database, all) = (quoted(&record.database), roles.iter().map(|role| quoted(role)));
        statements
            .push(format!("REVOKE CONNECT ON DATABASE {database} FROM {}", Vec::from_iter(all).join(", ")));
        statements
            .push(format!("GRANT CONNECT ON DATABASE {database} TO {}", quoted(&record.renaming.former())));
    }
    server.execute_ending_blockers("postgres", &statements).await?;
    sqlx::query(server.fill(END_TENANTS_SESSIONS)).bind(&record.database).execute(server).await?;
    Ok(())
}

async fn remove_own_objects(editor: &mut Editor<'_>, tenant: &TenantId) -> Result<(), Error> {
    // Reeve's objects exist only while the database is Reeve's.
    if !provision::exists(editor.server, tenant).await? {
        return Ok(());
    }
    cdc::objects::uninstall(editor.server, tenant).await?;
    drop_own_objects(editor, tenant.as_str()).await
}

/// Drops Reeve's triggers, policies and schemas. The schema `_reeve` stays unless its owner's name begins with `owner`.
pub(super) async fn drop_own_objects(editor: &mut Editor<'_>, owner: &str) -> Result<(), Error> {
    if editor.server.capabilities().has(Capability::EventTriggers) {
        let drops =
            [agent_schema::TAKE_OVER.to_owned(), agent_schema::remove(""), DROP_AGENT_SCHEMA.to_owned()];
        editor.run("a table with one of Reeve's triggers", &drops).await?;
    }
    for policy in editor.objects().await? {
        if policy.kind == Kind::Policy && policy.name.starts_with("reeve_all_rows ON ") {
            editor.run(&policy.label(), &[format!("DROP POLICY IF EXISTS {}", policy.name)]).await?;
        }
    }
    let drops: Vec<Statement> =
        sqlx::query_scalar(DROP_REEVE).bind(owner).fetch_all(&mut editor.session).await?;
    editor.run("the schema _reeve", &drops).await
}

async fn give_back(editor: &mut Editor<'_>, record: &Record, survey: &Survey) -> Result<(), Error> {
    let (renaming, ddl) = (&record.renaming, record.renaming.ddl());
    let wanted = |object: &Object| former_access(object, record, survey);
    // The reverse of `take_pending`: views and routines go first, and the tenant's owner role can use them until all
    // have gone.
    editor
        .change_each(|object| {
            let is_due = matches!(object.kind, Kind::Routine | Kind::View)
                && renaming.is_tenants(&object.access.owner);
            wanted(object).filter(|_| is_due).map(|access| access.shared_with(&ddl))
        })
        .await?;
    editor
        .change_each(|object| wanted(object).filter(|_| object.is_content() || object.kind == Kind::Policy))
        .await?;

    let objects = editor.objects().await?;
    let mut statements = set_defaults(&objects, renaming.owner(), &former_defaults(&objects, record, survey));
    let listed = provision::database_settings::listed(editor.server, &renaming.tenant).await?;
    statements.extend(former_properties(record, survey, &listed));
    editor.run("the default privileges and the settings", &statements).await?;
    let publications = crate::publications::hand_over(&mut editor.session, &ddl, renaming.owner()).await?;
    editor.run("a publication", &publications).await?;
    editor.change_database(wanted).await?;
    // This removes the tenant's default privileges, and its grants on objects of extensions.
    let roles = tenant_roles::existing(editor.server, &renaming.tenant).await?;
    editor
        .run("the tenant's last grants", &roles::disown(editor.server, &roles, &quoted(renaming.owner())))
        .await
}

/// The owner and the grants that an object has in the released database. `None`: it stays as it is.
pub(super) fn former_access(object: &Object, record: &Record, survey: &Survey) -> Option<Access> {
    let (renaming, key, now) = (&record.renaming, object.key(), &object.access);
    let (owner, grants) = match (record.before(&key), record.adopted(&key)) {
        _ if object.kind == Kind::Defaults => return None,
        // Migrations cannot change the privileges on the database or on built-in objects.
        (Some(before), Some(adopted)) if !matches!(object.kind, Kind::Database | Kind::BuiltIn) => {
            (&*before.owner, renaming.merge(object.kind, &before.grants, &adopted.grants, &now.grants))
        }
        (Some(before), _) => (&*before.owner, before.grants.clone()),
        (None, _) if renaming.is_tenants(&now.owner) => {
            (renaming.owner(), renaming.backward(object.kind, &now.grants))
        }
        (None, _)
            if object.kind == Kind::Policy
                || object.is_content() && survey.is(&now.owner, |one| one.is_usable) =>
        {
            (&*now.owner, renaming.backward(object.kind, &now.grants))
        }
        (None, _) => return None,
    };
    let exists = |role: &str| survey.roles.contains_key(role);
    let owner = if owner.is_empty() || exists(owner) { owner } else { renaming.owner() };
    let mut access = Access::new(owner, grants.into_iter().filter(|grant| grant.role().is_none_or(exists)));
    if object.kind == Kind::Policy && access.grants.is_empty() {
        access.grants.push(Grant::of_role(renaming.owner(), ""));
    }
    Some(access)
}

pub(super) fn former_defaults(objects: &[Object], record: &Record, survey: &Survey) -> Defaults {
    let before = Defaults::from_iter(record.defaults.clone());
    let now = defaults_of(objects, &record.renaming.ddl());
    let adopted = record.adopted_defaults.clone().map_or_else(|| now.clone(), Defaults::from_iter);
    let keys: BTreeSet<_> = before.keys().chain(now.keys()).collect();
    let merged = keys.into_iter().map(|key| {
        let [before, adopted, now] =
            [&before, &adopted, &now].map(|all| all.get(key).cloned().unwrap_or_default());
        let mut grants = record.renaming.merge(Kind::Defaults, &before, &adopted, &now);
        grants.retain(|grant| grant.role().is_none_or(|role| survey.roles.contains_key(role)));
        (key.clone(), grants)
    });
    merged.collect()
}

/// Removes the settings that Reeve has added. What the team has set since the adoption stays.
fn former_properties(record: &Record, survey: &Survey, listed: &DatabaseSettings) -> Vec<Statement> {
    let (database, before, now) = (quoted(&record.database), &record.properties, &survey.properties);
    let added = now.own_settings().filter(|one| {
        before.own(&one.name).is_none() && listed.get(&one.name.to_ascii_lowercase()) == Some(&one.value)
    });
    let mut statements: Vec<Statement> =
        added.map(|one| format!("ALTER DATABASE {database} RESET {}", quoted(&one.name))).collect();
    if now.comment.as_deref() == Some(READY) {
        let comment = before.comment.as_deref().map_or("NULL".to_owned(), literal);
        statements.push(format!("COMMENT ON DATABASE {database} IS {comment}"));
    }
    statements
}

/// Hands the databases that restores have left to the former owner. They stay closed.
async fn give_back_replaced(server: &Server, record: &Record) -> Result<Vec<String>, Error> {
    let (tenant, owner) = (&record.renaming.tenant, quoted(record.renaming.owner()));
    let query = sqlx::query_scalar(server.fill(REPLACED_DATABASES)).bind(tenant.as_str());
    let (names, mut warnings): (Vec<String>, _) = (query.fetch_all(server).await?, Vec::new());
    for name in names {
        if name.contains("_new_") {
            provision::drop_by_name(server, &name).await?;
            continue;
        }
        let alter = format!("ALTER DATABASE {}", quoted(&name));
        // A publication's new owner needs `CREATE` on the database.
        let grant = format!("GRANT CREATE ON DATABASE {} TO {owner}", quoted(&name));
        server.in_one_transaction("postgres", &[format!("{alter} ALLOW_CONNECTIONS true"), grant]).await?;
        let roles = tenant_roles::existing(server, tenant).await?;
        server.in_one_transaction(&name, &roles::disown(server, &roles, &owner)).await?;
        let closed = [format!("{alter} ALLOW_CONNECTIONS false"), format!("{alter} OWNER TO {owner}")];
        server.in_one_transaction("postgres", &closed).await?;
        warnings.push(format!(
            "database {name} is what a restore replaced in {}; it is closed, and {} can drop it",
            record.database,
            record.renaming.owner()
        ));
    }
    Ok(warnings)
}
