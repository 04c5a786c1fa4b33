//! The tenant's roles: a group, an owner of objects, two alternating logins, a one-job migration role.

use reeve_database::identifiers::{Ident, RoleSuffix, literal, quoted};
use reeve_database::provision::{self, grants};
use reeve_database::scram::verifier;
use reeve_database::{Error, Statement};
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use sqlx::Row;

use super::Context;

const PLAIN: &str = "NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION NOBYPASSRLS";
/// Something depends on a role, uses it, or was changed while it was taken back ("tuple concurrently updated").
const IN_USE: [&str; 3] = ["2BP01", "55006", "XX000"];
const DROPS_MAX: usize = 5;

/// Makes the roles in one transaction, with verifiers instead of passwords.
pub(super) async fn create(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    let mark = mark(tenant.credential_version);
    if is_marked(host, &tenant.id, &mark).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("roles: all five exist")));
    }
    let login = context.login()?;
    let group = Ident::of(&tenant.id).quoted();
    let role = |ending| Ident::role(&tenant.id, ending).quoted();
    let (ddl, a, b, mig) = (
        role(RoleSuffix::Ddl),
        role(RoleSuffix::A),
        role(RoleSuffix::B),
        role(RoleSuffix::Mig),
    );
    let limit = tenant.connection_limit;

    let mut statements = vec![
        format!("CREATE ROLE {group} NOLOGIN {PLAIN}"),
        // A member of the group, so that it keeps control of the materialized views that the group owns.
        format!("CREATE ROLE {ddl} NOLOGIN INHERIT {PLAIN} IN ROLE {group}"),
        format!("CREATE ROLE {a} NOLOGIN INHERIT {PLAIN} CONNECTION LIMIT {limit} IN ROLE {group}"),
        format!("CREATE ROLE {b} NOLOGIN INHERIT {PLAIN} CONNECTION LIMIT {limit} IN ROLE {group}"),
        format!("CREATE ROLE {mig} NOLOGIN INHERIT {PLAIN} CONNECTION LIMIT 2 IN ROLE {group}, {ddl}"),
        acts_as_owner(&tenant.id),
    ];
    let ending = login.slot.ending();
    let active = role(ending);
    let verifier = verifier(&login.password);
    statements.push(format!(
        "ALTER ROLE {active} LOGIN PASSWORD {}",
        literal(&verifier)
    ));
    statements.push(format!("COMMENT ON ROLE {group} IS {}", literal(&mark)));
    if !existing(host, &tenant.id).await?.is_empty() {
        // Left by an earlier credential or an earlier life; nothing depends on them before there is a database.
        drop(context).await?;
    }
    host.desired_logins().allow(&tenant.id, ending, &verifier)?;
    host.server().in_one_transaction("postgres", &statements).await?;
    match is_marked(host, &tenant.id, &mark).await? {
        true => Ok(Outcome::Done(Proof::of(
            "roles: group, owner, two logins, migration role; none has special attributes",
        ))),
        false => Err(Error::retry(
            "ROLES",
            "the roles do not exist after they were created",
        )),
    }
}

/// What the migration role makes belongs to the owner of objects.
pub(crate) fn acts_as_owner(tenant: &TenantId) -> Statement {
    format!(
        "ALTER ROLE {} SET role = {}",
        Ident::role(tenant, RoleSuffix::Mig).quoted(),
        literal(Ident::role(tenant, RoleSuffix::Ddl).as_str())
    )
}

/// Drops the roles; only what is in no database can be dropped, so this proves that too.
pub(super) async fn drop(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    host.desired_logins().revoke_all(&tenant.id)?;
    let roles = existing(host, &tenant.id).await?;
    if roles.is_empty() {
        return Ok(Outcome::AlreadyTrue(Proof::of("roles: none exist")));
    }
    // Somebody may have kept its data under another name: what would be dropped with its owner waits for a person.
    own_nothing_elsewhere(host, &tenant.id).await?;
    let ordered = own(&tenant.id).into_iter().map(|role| role.as_str().to_owned());
    let personal = roles.iter().filter(|role| Ident::is_for_logins(role)).cloned();
    let ordered: Vec<String> = personal
        .chain(ordered.filter(|role| roles.contains(role)))
        .collect();
    // What is in its own database is no neighbour's.
    let is_alone = !provision::exists(host.server(), &tenant.id).await?;
    let mut naming = Vec::new();
    for tried in 0..DROPS_MAX {
        if is_alone {
            // Who named them at the last try and does not now may do so again at any moment.
            let now = grants::databases(host.server(), &ordered).await?;
            naming = if now.is_empty() { naming } else { now };
            // Of one that does not stop and one that did it once, each is the last in turn.
            let index = tried % naming.len().max(1);
            naming.rotate_left(index);
        }
        match drop_with_grants(host, &ordered, &naming, tried > 0).await {
            // A neighbour has named them anew, or a session is there still.
            Err(error) if IN_USE.contains(&error.code()) => {}
            dropped => {
                let proof = Proof::of(format!("roles: {} dropped", roles.len()));
                return dropped.map(|()| Outcome::Done(proof));
            }
        }
    }
    let named = naming
        .iter()
        .map(|database| format!("; database {database} refers to it"));
    let why = format!("a role is still in use{}", named.collect::<String>());
    Err(Error::retry(IN_USE[0], why))
}

/// The roles go in the transaction that takes back the last of what they were given: nothing comes in between.
async fn drop_with_grants(
    host: &Host,
    roles: &[String],
    naming: &[String],
    is_again: bool,
) -> Result<(), Error> {
    let drops = roles
        .iter()
        .map(|role| format!("DROP ROLE IF EXISTS {}", quoted(role)));
    let Some((last, others)) = naming.split_last() else {
        return host
            .server()
            .execute_ending_blockers("postgres", &drops.collect::<Vec<_>>())
            .await;
    };
    let mut statements = Vec::new();
    if is_again {
        statements.extend(grants::LOCK_PRIVILEGES.map(str::to_owned));
    }
    statements.extend(grants::revocations(roles));
    for database in others {
        host.server()
            .execute_ending_blockers(database, &statements)
            .await?;
    }
    statements.extend(drops);
    host.server().execute_ending_blockers(last, &statements).await
}

/// Refuses as long as the tenant's roles own anything outside its own database: a database of another name, or objects in
/// one. Somebody may have brought them back on purpose. Rights by default are no object: they go with their role.
pub(crate) async fn own_nothing_elsewhere(host: &Host, tenant: &TenantId) -> Result<(), Error> {
    let owned: Vec<String> = sqlx::query_scalar(
        "SELECT DISTINCT CASE s.dbid WHEN 0 THEN pg_describe_object(s.classid, s.objid, 0) \
            ELSE 'objects in database ' || d.datname END \
         FROM pg_shdepend s LEFT JOIN pg_database d ON d.oid = s.dbid \
         WHERE s.refclassid = 'pg_authid'::regclass AND s.deptype = 'o' \
         AND s.classid <> 'pg_default_acl'::regclass AND s.refobjid IN (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1)) \
         AND d.datname IS DISTINCT FROM $2 AND coalesce(d.datname, '') !~ ('^' || $2 || '_(new|old)_[0-9a-f]{16}$') \
         AND NOT (s.classid = 'pg_database'::regclass \
            AND s.objid IN (SELECT oid FROM pg_database WHERE datname = $2)) ORDER BY 1",
    )
    .bind(existing(host, tenant).await?)
    .bind(tenant.as_str())
    .fetch_all(host.server())
    .await?;
    match owned.is_empty() {
        true => Ok(()),
        false => Err(Error::permanent(
            "OWNS",
            format!("its roles own objects outside its database: {}", owned.join(", ")),
        )),
    }
}

/// Roles of the tenant, most dependent first.
fn own(tenant: &TenantId) -> Vec<Ident> {
    let mut roles: Vec<Ident> = [RoleSuffix::Mig, RoleSuffix::A, RoleSuffix::B, RoleSuffix::Ddl]
        .into_iter()
        .map(|e| Ident::role(tenant, e))
        .collect();
    roles.push(Ident::of(tenant));
    roles
}

/// The tenant's roles that are there.
pub(super) async fn existing(host: &Host, tenant: &TenantId) -> Result<Vec<String>, Error> {
    let rows =
        sqlx::query("SELECT rolname::text FROM pg_roles WHERE rolname = $1 OR rolname LIKE $2 ORDER BY 1")
            .bind(tenant.to_string())
            .bind(format!("{}\\_%", tenant.as_str().replace('_', "\\_")))
            .fetch_all(host.server())
            .await?;
    rows.iter()
        .map(|row| row.try_get(0).map_err(Error::from))
        .collect()
}

fn mark(credential_version: u64) -> String {
    format!("reeve roles, credential {credential_version}")
}

async fn is_marked(host: &Host, tenant: &TenantId, mark: &str) -> Result<bool, Error> {
    let marked: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_roles r WHERE r.rolname = $1 AND shobj_description(r.oid, 'pg_authid') = $2",
    )
    .bind(tenant.to_string())
    .bind(mark)
    .fetch_one(host.server())
    .await?;
    let mut roles = existing(host, tenant).await?;
    roles.retain(|role| !Ident::is_for_logins(role));
    Ok(marked == 1 && roles.len() == RoleSuffix::ALL.len() + 1)
}
