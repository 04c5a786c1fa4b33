//! Brings an adopted database up to date with what its team has done through the old logins: new objects, grants and
//! migrations.

use reeve_domain::TenantId;
use reeve_proto::v1::LoadDatabase;
use reeve_schema::roles::TENANT;
use sqlx::PgConnection;

use super::apply::{Editor, GONE};
use super::logins::enlist;
use super::record::Record;
use super::review::some;
use super::take_over::{survey, take_pending};
use crate::error::Error;
use crate::identifiers::{literal, tenants_own};
use crate::progress::Progress;
use crate::provision;
use crate::schema::ledger::Ledger;
use crate::schema::privileges::partitions;
use crate::schema::{Channel, baseline};
use crate::server::Server;

/// Lets the role `$group`, and so the dump, use the large objects that old logins have created.
const SHARE_LARGE_OBJECTS: &str = "DO $reeve$ DECLARE one oid; BEGIN
    FOR one IN SELECT oid FROM pg_largeobject_metadata
        WHERE NOT starts_with(pg_get_userbyid(lomowner), $group) AND pg_has_role(lomowner, 'USAGE')
            AND NOT EXISTS (SELECT FROM aclexplode(lomacl) WHERE grantee = to_regrole($group))
            AND NOT EXISTS (SELECT FROM pg_db_role_setting WHERE 'lo_compat_privileges=on' = ANY (setconfig)
                AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()))
    LOOP EXECUTE format('GRANT SELECT, UPDATE ON LARGE OBJECT %s TO %I', one, $group); END LOOP;
END $reeve$";

/// Takes over the objects and grants that old logins have made since the adoption, so that backups and migrations reach
/// them.
pub async fn catch_up(server: &Server, tenant: &TenantId, progress: &Progress) -> Result<(), Error> {
    if !server.is_adopted(tenant) || !provision::exists(server, tenant).await? {
        return Ok(());
    }
    enlist(server, tenant).await?;
    let Some(mut record) = Record::read(server, tenant).await?.filter(|record| !record.is_sealed) else {
        return Ok(());
    };
    let survey = survey(server, &record.database).await?;
    let mut editor = Editor::open(server, &record.database, progress).await?;
    crate::publications::accept_adopted(server, &mut editor.session, tenant, false).await?;
    if take_pending(&mut editor, &mut record, &survey).await? {
        editor.run("a partition", &[partitions::close_statement()]).await?;
        record.finish(&editor.objects().await?);
        record.save(server).await?;
    }
    // Otherwise a later migration's REVOKE from a mapped role would miss these grants.
    let is_ours = |owner: &str| record.renaming.is_tenants(owner);
    editor
        .change_each(|one| {
            (one.is_content() && is_ours(&one.access.owner)).then(|| record.renaming.remap(one))
        })
        .await?;
    editor.run("the large objects", &[SHARE_LARGE_OBJECTS.replace("$group", &literal(tenant.as_str()))]).await
}

/// Adds to the ledger the migrations that the team's own tool has applied through an old login. `session` acts as the
/// tenant's owner role.
pub async fn follow_history(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    channel: &Channel,
) -> Result<(), Error> {
    if !server.is_adopted(tenant)
        || !Record::read(server, tenant).await?.is_some_and(|one| one.trusts_history)
    {
        return Ok(());
    }
    let ledger = Ledger::read(session).await?;
    let known = ledger.versions(&channel.versions)?;
    if ledger.interrupted().is_some() || known.highest() == 0 {
        return Ok(());
    }
    let order = LoadDatabase { allow_gaps: true, ..LoadDatabase::default() };
    let baseline::Found::Files { versions, .. } = baseline::read(session, channel, &order).await? else {
        return Ok(());
    };
    // The tool has named the old roles, but their grants are now those of the tenant's roles. So its REVOKE had no
    // effect. Repeat such statements with the mapped names.
    let files = versions.difference(&known.0).filter_map(|number| channel.versions.get(*number as usize - 1));
    let statements = files.flat_map(|file| &file.up.statements).filter(|one| changes_mapped_grants(&one.sql));
    let path = channel.setup.set_search_path().unwrap_or_default();
    for statement in statements {
        let sql = tenants_own(format!("{path}; {}", statement.sql.replace(TENANT, tenant.as_str())));
        match sqlx::raw_sql(sql).execute(&mut *session).await.map_err(Error::from) {
            Err(error) if !GONE.contains(&error.code()) => {
                return Err(error.of("repeating a GRANT or REVOKE that the migration tool has run"));
            }
            _ => {}
        }
    }
    baseline::record(session, channel, &order).await
}

/// [`follow_history`] for a release. If the history does not match the channel, this fails with [`baseline::UNKNOWN`],
/// unless no role is mapped: the release would give a mapped role the grants that an unknown migration has revoked.
pub async fn follow_history_for_release(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    channel: &Channel,
) -> Result<(), Error> {
    match follow_history(server, session, tenant, channel).await {
        Err(error) if error.code() == baseline::UNKNOWN => {}
        result => return result,
    }
    let record = Record::read(server, tenant).await?;
    let mapped = some(record.iter().flat_map(|record| record.renaming.mapped()).cloned());
    if mapped.is_empty() {
        return Ok(());
    }
    let why = format!(
        "your tool's migration history does not match the channel, so a REVOKE from {mapped} could be lost; push the \
         migrations that your tool has applied, resolve any that failed, and retry the operation"
    );
    Err(Error::permanent(baseline::UNKNOWN, why))
}

fn changes_mapped_grants(sql: &str) -> bool {
    let words: Vec<String> = sql.split_whitespace().take(2).map(str::to_ascii_uppercase).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    matches!(words[..], ["GRANT" | "REVOKE", _] | ["ALTER", "DEFAULT"]) && sql.contains(TENANT)
}
