//! The step `load_database`: loads a backup or an uploaded dump into a side database, and verifies it.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use reeve_domain::TenantId;
use reeve_proto::v1::load_database::Source;
use reeve_proto::v1::{self, LoadDatabase};
use reeve_schema::{Action, Layout, Statement};
use reeve_storage::backup::Manifest;
use sqlx::{Connection, PgConnection};
use tracing::warn;

use super::archive::{Archive, Chunks, Pass};
use super::program::without_values;
use super::side::Loader;
use super::{Services, SideDatabase, access, bad_order, transfer, verify};
use crate::failpoint::{self, Failpoint};
use crate::postgres::identifiers::tenants_own;
use crate::postgres::{Error, sqlstate_of};
use crate::schema::{baseline, extensions, privileges};
use crate::steps::migrate::channel;
use crate::steps::{Context, Outcome, Proof, StepResult};

const WATCH_EVERY: Duration = Duration::from_millis(250);
/// Hosted databases often have this extension. It holds no data, so it is left out unless it is allowed.
const STATISTICS: &str = "pg_stat_statements";
const DUPLICATE_SCHEMA: &str = "42P06";
/// A privilege on an object that the tenant does not own, or for a role or an object that this server lacks.
const NOT_GRANTABLE: [&str; 4] = ["42501", "42704", "42883", "42P01"];

/// Whether a session in the database `$1` is at work, and not asleep or waiting for a lock or its client.
const IS_WORKING: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = $1 AND state = 'active' \
    AND coalesce(wait_event_type, '') NOT IN ('Client', 'Lock', 'Timeout'))";

/// Grants or revokes the right to fill extensions' configuration tables, whose rows a dump holds.
const CONFIGURATION_TABLES: &str = "DO $reeve$ DECLARE one regclass; BEGIN \
    FOR one IN SELECT unnest(extconfig) FROM pg_extension LOOP EXECUTE format('$statement', one); END LOOP; END $reeve$";

pub(super) async fn load(services: &Services, context: &Context<'_>, order: &LoadDatabase) -> StepResult {
    let side = SideDatabase::new(context.host, &context.tenant.id, &order.database)?;
    let loaded = tokio::select! {
        loaded = load_into(services, context, order, &side) => loaded,
        error = watch(context, &side) => Err(error),
    };
    let Err(error) = loaded else {
        return loaded.map(Outcome::Done);
    };
    if let Err(error) = side.remove().await {
        warn!(%error, database = side.name(), "a side database stays until the next attempt or the undo");
    }
    Err(match (&order.source, error.code()) {
        (_, "53100") => Error::permanent("NO_SPACE", error),
        // The client sends it only once.
        (Some(Source::Upload(_)), _) => error.for_good(),
        _ => error,
    })
}

async fn load_into(
    services: &Services,
    context: &Context<'_>,
    order: &LoadDatabase,
    side: &SideDatabase<'_>,
) -> Result<Proof, Error> {
    let (chunks, manifest) = open_source(services, context, order).await?;
    let total = manifest.as_ref().map_or(0, |manifest| manifest.parts.dump_bytes);
    context.progress.begin("loading", total, "bytes");
    let archive = Archive::open(context.host, chunks).await?;
    let loader = side.create(context).await?;
    restore(context, side, &loader, archive, manifest.is_some()).await?;

    let mut session = loader.session().await?;
    let tenant = &context.tenant.id;
    if manifest.is_some() {
        // A restore does not depend on the channel's files. Without them, the tool's history table stays writable.
        let layout = channel(context)
            .await
            .map_or(Layout::Numbered, |channel| channel.layout);
        privileges::grant(&mut session, tenant, layout).await?;
    } else {
        let channel = channel(context).await?;
        baseline::record(&mut session, &channel, order.schema_version).await?;
        privileges::grant(&mut session, tenant, channel.layout).await?;
        privileges::check_policies(&mut session, tenant.as_str()).await?;
    }
    failpoint::at("load_database", false, Failpoint::Midway).await;

    context.progress.note("verifying");
    let check_and_analyze = async {
        let indexes = verify::indexes(context.host, side, &mut session).await?;
        // Without statistics, the first queries after the swap would get bad plans.
        execute(&mut session, "ANALYZE", &[]).await.map(|()| indexes)
    };
    let (loaded, indexes) = tokio::try_join!(
        verify::contents(context, side, manifest.as_ref()),
        check_and_analyze
    )?;
    let _ = session.close().await;
    side.drop_login().await?;
    verify::isolation(context, side).await?;
    side.mark_ready().await?;
    let line = format!(
        "loaded {} rows at schema version {}; amcheck passed on {indexes} indexes; no isolation finding",
        loaded.rows, loaded.schema_version
    );
    Ok(Proof {
        result: Some(v1::step_report::Result::DatabaseLoaded(loaded)),
        ..Proof::of(line)
    })
}

/// The dump, and its manifest if it is a backup.
async fn open_source(
    services: &Services,
    context: &Context<'_>,
    order: &LoadDatabase,
) -> Result<(Chunks<'static>, Option<Manifest>), Error> {
    match &order.source {
        Some(Source::Backup(backup)) => {
            let repository = access::existing(&services.api, backup).await?;
            let manifest = repository.manifest(&backup.backup_id).await?;
            let parts = repository.read(&backup.backup_id, &manifest.parts);
            Ok((parts.err_into().boxed(), Some(manifest)))
        }
        Some(Source::Upload(upload)) => Ok((transfer::receive(services, context, upload).await?, None)),
        None => Err(bad_order("it names no source")),
    }
}

async fn restore(
    context: &Context<'_>,
    side: &SideDatabase<'_>,
    loader: &Loader<'_>,
    mut archive: Archive<'_>,
    keeps_privileges: bool,
) -> Result<(), Error> {
    let (host, tenant) = (context.host, &context.tenant.id);
    let mut session = loader.session().await?;
    for Statement { sql, action, .. } in archive.statements(Pass::Extensions).await? {
        if let Action::CreateExtension(extension) = &action {
            if extension.name == STATISTICS && !context.allowed.extensions.contains(&extension.name) {
                continue;
            }
            extensions::create_if_privileged(
                host,
                side.name(),
                tenant,
                &context.allowed.extensions,
                extension,
            )
            .await?;
        }
        execute(&mut session, &sql, &[DUPLICATE_SCHEMA]).await?;
    }
    let policies = archive.statements(Pass::Policies).await?;
    let grants = match keeps_privileges {
        true => archive.statements(Pass::Privileges).await?,
        false => Vec::new(),
    };

    let on_configuration = |statement: String| [CONFIGURATION_TABLES.replace("$statement", &statement)];
    let owner = side.owner().quoted();
    host.in_one_transaction(
        side.name(),
        &on_configuration(format!("GRANT ALL ON %s TO {owner}")),
    )
    .await?;
    archive.restore(loader.pg_restore(), context.progress).await?;
    host.in_one_transaction(
        side.name(),
        &on_configuration(format!("REVOKE ALL ON %s FROM {owner} CASCADE")),
    )
    .await?;

    for policy in policies {
        let created = execute(&mut session, &with_roles_of(tenant, &policy.sql), &[]).await;
        created.map_err(|error| {
            error.of("a row-level security policy, which may name only PUBLIC or a tenant's role")
        })?;
    }
    for grant in grants {
        execute(&mut session, &with_roles_of(tenant, &grant.sql), &NOT_GRANTABLE).await?;
    }
    Ok(())
}

async fn execute(session: &mut PgConnection, sql: &str, ignored: &[&str]) -> Result<(), Error> {
    let Err(error) = sqlx::raw_sql(tenants_own(sql.to_owned())).execute(session).await else {
        return Ok(());
    };
    if sqlstate_of(&error).is_some_and(|code| ignored.contains(&code.as_str())) {
        return Ok(());
    }
    let message = error
        .as_database_error()
        .map(|error| without_values(error.message()).to_owned());
    match (Error::from(error), message) {
        (error, Some(message)) if error.is_permanent() => Err(Error::permanent("LOAD_FAILED", message)),
        (error, _) => Err(error),
    }
}

/// Replaces the names of any tenant's roles with this tenant's.
fn with_roles_of(tenant: &TenantId, sql: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        match word.split_at_checked(tenant.as_str().len()) {
            Some((id, "" | "_a" | "_b" | "_ddl" | "_mig")) if TenantId::parse(id).is_ok() => {
                format!("{tenant}{}", &piece[id.len()..])
            }
            _ => piece.to_owned(),
        }
    };
    sql.split_inclusive(is_separator).map(replace).collect()
}

/// Counts PostgreSQL's work as progress, and returns if the disk is about to fill.
async fn watch(context: &Context<'_>, side: &SideDatabase<'_>) -> Error {
    let data_dir = &context.host.settings().data_dir;
    loop {
        if let Some(error) = [data_dir, &data_dir.join("pg_wal")]
            .into_iter()
            .find_map(|path| lacks_space(path))
        {
            return error;
        }
        if let Ok(true) = sqlx::query_scalar(IS_WORKING)
            .bind(side.name())
            .fetch_one(context.host)
            .await
        {
            context.progress.keep_alive();
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

fn lacks_space(folder: &Path) -> Option<Error> {
    crate::disk::low_space(folder).map(|free| {
        let why = format!(
            "the load was stopped with {} MiB free on PostgreSQL's disk; it needs space for a second copy of the database",
            free >> 20
        );
        Error::permanent("NO_SPACE", why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_of_tenants_roles_are_replaced() {
        let sql = "GRANT ALL ON t_0123456789ab_notes, at_0123456789ab, bệnh_nhân_mới TO t_0123456789ab, t_0123456789ab_ddl";
        assert_eq!(
            with_roles_of(&TenantId::from_random(1), sql),
            "GRANT ALL ON t_0123456789ab_notes, at_0123456789ab, bệnh_nhân_mới TO t_000000000001, t_000000000001_ddl"
        );
    }
}
