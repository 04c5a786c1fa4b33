//! Reads and creates a tenant's publications: those of its owner role, and those that came with an adoption or an import.
//!
//! The comment on the tenant's group role lists the latter, one on each line after the first. A tenant cannot change
//! that comment. The isolation check reports any other publication, and a copy of the tenant does not get it.

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::extras::{Publication, Publishable, PublishedTable};
use serde::de::DeserializeOwned;
use sqlx::PgConnection;

use crate::error::{Error, UNEXPECTED_RESULT};
use crate::identifiers::{literal, ours, quoted};
use crate::server::Server;
use crate::server::capabilities::Capability;

/// The names of the publications of Reeve's change streams and moves begin with one of these.
const RESERVED: [&str; 2] = ["reeve_cdc_", "reeve_move_"];
const LIST: &str = include_str!("list.sql");
/// Whether a row of `pg_publication` is the tenant's. On a shared server, so is a publication of an old login before the
/// tenant is sealed, and one that the account cannot drop.
const IS_TENANTS: &str = "(pubname !~ '^reeve_(cdc|move)_' AND (
    'publication ' || to_json(pubname::text)::text
        = ANY (string_to_array(shobj_description(to_regrole({tenant})::oid, 'pg_authid'), chr(10)))
    OR pg_get_userbyid(pubowner)::text = {tenant} || '_ddl'
    OR pubowner NOT IN {our_roles} AND (NOT pg_has_role(pubowner, 'USAGE') OR EXISTS (
        SELECT FROM {adopted} a WHERE tenant = {tenant} AND NOT is_sealed AND pg_has_role(pubowner, former, 'MEMBER')))
)) IS TRUE";
/// The statement that adds the publications `$2` to the list of the tenant `$1`. No row if the list has them all.
const EXTEND_LIST: &str = "SELECT format('COMMENT ON ROLE %I IS %L', $1, concat_ws(chr(10), known, string_agg(line, chr(10)))) \
    FROM shobj_description(to_regrole($1)::oid, 'pg_authid') AS known, unnest($2::text[]) AS name, \
        concat('publication ', to_json(name)) AS line \
    WHERE line <> ALL (string_to_array(coalesce(known, ''), chr(10))) GROUP BY known";
/// The statements that give the publications of the role `$1` to the role `$2`, as far as PostgreSQL lets an ordinary
/// role own them.
const HAND_OVER: &str = "SELECT format('ALTER PUBLICATION %I OWNER TO %I', pubname, $2::text) FROM pg_publication p \
    WHERE pg_get_userbyid(pubowner)::text = $1 AND pg_has_role(pubowner, 'USAGE') AND pubname !~ '^reeve_(cdc|move)_' \
        AND NOT puballtables AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)";
const PUBLISHABLE: &str = "SELECT json_build_object( \
    'schemas', ARRAY(SELECT oid::regnamespace::text FROM pg_namespace WHERE NOT starts_with(nspname, 'pg_')), \
    'tables', (SELECT coalesce(json_object_agg(c.oid::regclass::text, ARRAY( \
            SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)), '{}') \
        FROM pg_class c WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND c.oid >= 16384))::text";
const MAY_CREATE: &str =
    "SELECT has_database_privilege($1::name, current_database(), 'CREATE'), current_database()::text";
/// The statement that makes the publication `$1` include generated columns, if a replica identity has one.
const COVER_IDENTITIES: &str = "SELECT format('ALTER PUBLICATION %I SET (publish_generated_columns = stored)', pubname) \
    FROM pg_publication WHERE pubname = $1 AND (pubupdate OR pubdelete) \
        AND current_setting('server_version_num')::integer >= 180000 AND EXISTS ( \
        SELECT FROM pg_get_publication_tables(pubname::text) t, \
            LATERAL (SELECT t.relid UNION SELECT relid::oid FROM pg_partition_tree(t.relid)) AS part (id) \
            JOIN pg_class c ON c.oid = part.id JOIN pg_attribute ON attrelid = c.oid \
        WHERE attgenerated = 's' AND NOT attisdropped AND (relreplident = 'f' OR EXISTS ( \
            SELECT FROM pg_index WHERE indrelid = c.oid AND attnum = ANY (indkey) \
                AND CASE relreplident WHEN 'i' THEN indisreplident WHEN 'd' THEN indisprimary END)))";

/// Whether the name is like that of one of Reeve's own publications.
pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED.iter().any(|prefix| name.starts_with(prefix))
}

/// An SQL condition on `pg_publication`, for [`Server::fill`].
pub(crate) fn is_tenants(tenant: &TenantId) -> String {
    IS_TENANTS.replace("{tenant}", &literal(tenant.as_str()))
}

/// Makes an admin session print names as the other functions here need them. Every name is quoted, because a later
/// major version may reserve more words.
pub(crate) async fn quote_names(session: &mut PgConnection) -> Result<(), Error> {
    execute(session, "SET quote_all_identifiers = on".to_owned()).await
}

/// The tenant's publications in the session's database.
pub(crate) async fn list(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
) -> Result<Vec<Publication>, Error> {
    let query = server.fill(&LIST.replace("{condition}", &is_tenants(tenant)));
    let rows: Vec<String> = sqlx::query_scalar(query).fetch_all(session).await?;
    rows.iter().map(|row| from_json(row)).collect()
}

pub(crate) async fn publishable(session: &mut PgConnection) -> Result<Publishable, Error> {
    let json: String = sqlx::query_scalar(PUBLISHABLE).fetch_one(session).await?;
    from_json(&json)
}

pub(crate) fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| Error::retry(UNEXPECTED_RESULT, error))
}

/// Adds publications to the tenant's list. No name is ever removed, because a replaced database may still have it.
pub(crate) async fn accept(server: &Server, tenant: &TenantId, names: &[String]) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    let query = sqlx::query_scalar(EXTEND_LIST).bind(tenant.as_str()).bind(names);
    let statement: Option<String> = query.fetch_optional(server).await?;
    match statement {
        Some(statement) => server.execute_ending_blockers("postgres", &[statement]).await,
        None => Ok(()),
    }
}

/// Lists the publications of a database that is being adopted, or those that its old logins have created since.
pub(crate) async fn accept_adopted(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    is_first: bool,
) -> Result<(), Error> {
    let query =
        format!("SELECT pubname::text FROM pg_publication WHERE {is_first} OR {}", is_tenants(tenant));
    let mut names: Vec<String> = sqlx::query_scalar(server.fill(&query)).fetch_all(session).await?;
    names.retain(|name| !is_reserved(name));
    accept(server, tenant, &names).await
}

/// The statements that give one role's publications to another, which needs `CREATE` on the database.
pub(crate) async fn hand_over(
    session: &mut PgConnection,
    from: &str,
    to: &str,
) -> Result<Vec<String>, Error> {
    Ok(sqlx::query_scalar(HAND_OVER).bind(from).bind(to).fetch_all(session).await?)
}

/// Whether the account can create the publication.
pub(crate) fn can_create(server: &Server, publication: &Publication) -> bool {
    !publication.needs_superuser() || server.capabilities().has(Capability::ActAsAnyRole)
}

/// Creates the publication in one transaction, in place of any that has its name. The database must not be in use.
///
/// Returns the tables whose entries PostgreSQL has refused.
///
/// A row filter runs no tenant's code: PostgreSQL allows only its own immutable functions and types there.
pub(crate) async fn create(
    session: &mut PgConnection,
    publication: &Publication,
) -> Result<Vec<String>, Error> {
    let Publication {
        name,
        owner,
        comment,
        actions,
        is_via_root,
        has_generated_columns,
        has_all_tables,
        schemas,
        tables,
    } = publication;
    let name = quoted(name);
    let mut statements = vec![
        format!("BEGIN; DROP PUBLICATION IF EXISTS {name}"),
        format!(
            "CREATE PUBLICATION {name}{} WITH (publish = {}, publish_via_partition_root = {is_via_root}{})",
            if *has_all_tables { " FOR ALL TABLES" } else { "" },
            literal(actions),
            if *has_generated_columns == Some(true) { ", publish_generated_columns = stored" } else { "" },
        ),
    ];
    statements
        .extend(comment.iter().map(|text| format!("COMMENT ON PUBLICATION {name} IS {}", literal(text))));
    statements
        .extend(schemas.iter().map(|one| format!("ALTER PUBLICATION {name} ADD TABLES IN SCHEMA {one}")));
    execute(session, statements.join("; ")).await?;
    let mut refused = Vec::new();
    for (table, entry) in tables {
        if !add_table(session, &name, table, entry).await? {
            refused.push(table.clone());
        }
    }
    if has_generated_columns.is_none() {
        cover_identities(session, &publication.name).await?;
    }

    // Unless a superuser hands a publication over, its new owner needs `CREATE` on the database.
    let (may_create, database): (bool, String) =
        sqlx::query_as(MAY_CREATE).bind(owner).fetch_one(&mut *session).await?;
    let (database, owner) = (quoted(&database), quoted(owner));
    let hand_over = format!("ALTER PUBLICATION {name} OWNER TO {owner}");
    let script = match may_create {
        true => format!("{hand_over}; COMMIT"),
        false => format!(
            "GRANT CREATE ON DATABASE {database} TO {owner}; {hand_over}; \
             REVOKE CREATE ON DATABASE {database} FROM {owner}; COMMIT"
        ),
    };
    execute(session, script).await?;
    Ok(refused)
}

/// Since version 18, PostgreSQL refuses a table's updates if its replica identity has a generated column that is not
/// published. A publication from an earlier version must therefore publish those columns.
pub(crate) async fn cover_identities(session: &mut PgConnection, name: &str) -> Result<(), Error> {
    let query = sqlx::query_scalar(COVER_IDENTITIES).bind(name);
    let statement: Option<String> = query.fetch_optional(&mut *session).await?;
    match statement {
        Some(statement) => execute(session, statement).await,
        None => Ok(()),
    }
}

/// Returns false if PostgreSQL refuses the table's entry, as it does if a filter's column had another type at the
/// restored time. That must not prevent the restore.
async fn add_table(
    session: &mut PgConnection,
    publication: &str,
    table: &str,
    entry: &PublishedTable,
) -> Result<bool, Error> {
    let columns = entry.columns.as_ref().map(|all| format!(" ({})", Vec::from_iter(all.clone()).join(", ")));
    let filter = entry.filter.as_ref().map(|filter| format!(" WHERE ({filter})"));
    let add = format!(
        "SAVEPOINT entry; ALTER PUBLICATION {publication} ADD TABLE ONLY {table}{}{}; RELEASE entry",
        columns.unwrap_or_default(),
        filter.unwrap_or_default()
    );
    match execute(session, add).await {
        Err(error) if error.is_permanent() => {
            execute(session, "ROLLBACK TO entry; RELEASE entry".to_owned()).await.map(|()| false)
        }
        added => added.map(|()| true),
    }
}

pub(crate) async fn execute(session: &mut PgConnection, script: String) -> Result<(), Error> {
    sqlx::raw_sql(ours(script)).execute(session).await?;
    Ok(())
}
