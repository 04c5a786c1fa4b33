//! Brings an adopted database up to date with what its team has done through the old logins: new objects, grants and
//! migrations.

use reeve_domain::TenantId;
use reeve_proto::v1::LoadDatabase;
use sqlx::PgConnection;

use super::apply::Editor;
use super::gains::Gains;
use super::logins::enlist;
use super::objects::{Access, Kind};
use super::poolers::Poolers;
use super::record::Record;
use super::review::some;
use super::take_over::{survey, take_pending};
use super::{old_tool, other_owners};
use crate::error::Error;
use crate::identifiers::literal;
use crate::progress::Progress;
use crate::provision;
use crate::schema::privileges::{self, partitions};
use crate::schema::records::Records;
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
    privileges::create_login_group(server, tenant).await?;
    for statement in privileges::close_all_rows(&mut editor.session).await? {
        editor.run("a table with the policy reeve_all_rows", &[statement]).await?;
    }
    Poolers::find(&mut editor.session).await?.record(server, &mut record).await?;
    if take_pending(&mut editor, &mut record, &survey, false).await? {
        editor.run("a partition", &[partitions::close_statement()]).await?;
        record.finish(&editor.objects().await?);
        record.save(server).await?;
    }
    if survey.is(record.renaming.owner(), |owner| owner.is_usable) {
        old_tool::catch_up(&mut editor, &mut record, &survey).await?;
    }
    other_owners::share_with_dump(&mut editor, &record.renaming, &survey).await?;
    // Otherwise a later migration's REVOKE from a mapped role would miss these grants.
    let is_ours = |owner: &str| record.renaming.is_tenants(owner);
    let gains = Gains::new(&record.renaming, &survey);
    editor
        .change_each(|one| {
            (one.is_content() && is_ours(&one.access.owner))
                .then(|| gains.avoid(one, record.renaming.remap(one)))
        })
        .await?;
    editor.run("the large objects", &[SHARE_LARGE_OBJECTS.replace("$group", &literal(tenant.as_str()))]).await
}

/// Whether the tenant was adopted at the version that its tool's history showed, so that the history was complete.
pub async fn trusts_history(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    Ok(server.is_adopted(tenant)
        && Record::read(server, tenant).await?.is_some_and(|record| record.trusts_history))
}

/// Before a release, adds to the ledger the migrations that the team's own tool has applied. `session` acts as the
/// tenant's owner role.
///
/// If the history does not match the channel, this fails with [`baseline::UNKNOWN`], unless no role is mapped: the
/// release would give a mapped role the grants that an unknown migration has revoked.
pub async fn follow_history_for_release(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    channel: &Channel,
) -> Result<(), Error> {
    let record = Record::read(server, tenant).await?;
    let trusts_history = record.as_ref().is_some_and(|record| record.trusts_history);
    match follow_history(server, session, tenant, channel, record.as_ref()).await {
        Err(error) if error.code() == baseline::UNKNOWN && trusts_history => {}
        Err(error) if error.code() == baseline::UNKNOWN => return Ok(()),
        result => return result,
    }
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

/// Records what the tool has applied. Then fails if the history does not match the channel.
async fn follow_history(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    channel: &Channel,
    record: Option<&Record>,
) -> Result<(), Error> {
    let mut records = Records::read(session, channel).await?;
    let is_shared = |one: &&Record| one.renaming.applications.len() > 1 || one.renaming.readers.len() > 1;
    if let Some(record) = record.filter(is_shared).filter(|_| !records.found().is_empty()) {
        // A file may name only one of the roles that share a tenant's role. The others must neither gain nor lose.
        grant_directly(server, record).await?;
        records.keeps_role_names = true;
    }
    records.record_found(session, tenant).await?;
    records.check(tenant.as_str())?;
    if records.applied.highest() > 0 {
        let order = LoadDatabase { allow_gaps: true, ..LoadDatabase::default() };
        baseline::read(session, channel, &order).await?;
    }
    Ok(())
}

/// Gives each mapped role a grant of its own for what it has through a tenant's role.
async fn grant_directly(server: &Server, record: &Record) -> Result<(), Error> {
    let (renaming, progress) = (&record.renaming, Progress::default());
    let survey = survey(server, &record.database).await?;
    let is_mapped = |role: &str| survey.roles.contains_key(role) && renaming.mapped().any(|one| one == role);
    let mut editor = Editor::open(server, &record.database, &progress).await?;
    editor
        .change_each(|one| {
            let Access { owner, grants } = &one.access;
            let mut direct = renaming.backward(one.kind, grants);
            direct.retain(|grant| grant.role().is_some_and(is_mapped));
            ((one.is_content() || one.kind == Kind::Schema) && renaming.is_tenants(owner))
                .then(|| Access::new(owner, grants.iter().cloned().chain(direct)))
        })
        .await
}
