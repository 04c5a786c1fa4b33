//! The steps that back up, restore, import and export a tenant's database.
//!
//! ```text
//! take:  snapshot ─► pg_dump ─► row hashes ─► parts in the store ─► read back ─► manifest
//! load:  parts or an upload ─► restore into a side database ─► compare and verify
//! swap:  two renames in one transaction
//! ```
//! Neither a dump nor a load runs as a superuser; see [`roles`].

pub(crate) mod access;
mod archive;
mod compare;
mod contents;
mod differences;
pub(crate) mod dump;
pub(crate) mod erase;
mod load;
mod lost_writes;
mod masked;
mod program;
mod restore;
pub(crate) mod roles;
pub(crate) mod shortened;
mod side;
pub(crate) mod stores;
mod swap;
mod take;
pub(crate) mod template;
pub(crate) mod transfer;
pub(crate) mod unlogged;
mod verify;

use reeve_client::grpc::Api;
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{BackupRef, DeleteBackups, StoreAccess};
use sqlx::PgConnection;

pub(crate) use self::side::SideDatabase;
use crate::postgres::{Error, Instance, connect};
use crate::steps::{Context, Outcome, Proof, StepResult};

/// What these steps need in addition to a step's context.
pub struct Services {
    pub api: Api,
    /// 0: any free port.
    pub transfer_port: u16,
    pub pitr: crate::pitr::Pitr,
}

pub(crate) async fn forward(context: &Context<'_>) -> StepResult {
    let Some(services) = context.backups else {
        return Err(bad_order("this agent was started without backups"));
    };
    match context.input {
        Some(Input::TakeBackup(order)) => take::take(services, context, order).await,
        Some(Input::VerifyBackup(backup)) => read_back(services, context, backup).await,
        Some(Input::CompareBackup(backup)) => lost_writes::list(services, context, backup).await,
        Some(Input::DeleteBackups(order)) => delete(services, context, order).await,
        Some(Input::LoadDatabase(order)) => load::load(services, context, order).await,
        Some(Input::SwapDatabase(order)) => swap::swap(context, order).await,
        Some(Input::DropSideDatabase(order)) => drop_side(context, &order.databases).await,
        Some(Input::ExportDatabase(order)) => transfer::export(services, context, order).await,
        Some(Input::ExportMasked(order)) => masked::export::dump(services, context, order).await,
        Some(Input::DraftMaskRules(order)) => masked::export::draft(services, context, order).await,
        Some(Input::RestoreServer(order)) => services.pitr.restore_server(order, context.progress).await,
        Some(Input::ReplaceServer(order)) => services.pitr.replace_server(order, context.progress).await,
        _ => Err(bad_order("it lacks the step's input")),
    }
}

/// The executor has stopped the forward attempt by now.
pub(crate) async fn undo(context: &Context<'_>) -> StepResult {
    match context.input {
        Some(Input::LoadDatabase(order)) => drop_side(context, std::slice::from_ref(&order.database)).await,
        Some(Input::RestoreServer(_)) => match context.backups {
            Some(services) => services.pitr.discard_restored_server().await,
            None => Err(bad_order("this agent was started without backups")),
        },
        _ => Ok(Outcome::AlreadyTrue(Proof::of("the work has stopped"))),
    }
}

/// A session of the dump role in a tenant's database.
pub(crate) async fn dump_session(host: &Instance, database: &str) -> Result<PgConnection, Error> {
    roles::admit_dump(&mut host.control("postgres").await?, database).await?;
    Ok(connect(&dump::Server::live(host).options(roles::DUMP_ROLE, database)).await?)
}

/// The schema version of a tenant's database, and its checksum.
pub(crate) async fn schema_of(host: &Instance, database: &str) -> Result<(u32, String), Error> {
    roles::admit_dump(&mut host.control("postgres").await?, database).await?;
    dump::Snapshot::open(&dump::Server::live(host), database)
        .await?
        .schema()
        .await
}

async fn read_back(services: &Services, context: &Context<'_>, backup: &BackupRef) -> StepResult {
    let (repository, id) = (access::existing(&services.api, backup).await?, &backup.backup_id);
    let parts = repository.manifest(id).await?.parts;
    context
        .progress
        .begin("reading the backup", parts.dump_bytes, "bytes");
    repository
        .verify(id, &parts, |bytes| context.progress.advance(bytes))
        .await?;
    Ok(Outcome::Done(Proof::of(format!(
        "the manifest and {} parts are intact{}",
        parts.count,
        access::fallback_note(&repository)
    ))))
}

async fn delete(services: &Services, context: &Context<'_>, order: &DeleteBackups) -> StepResult {
    let count = order.backups.len();
    context.progress.begin("deleting", count as u64, "backups");
    let mut copies = Vec::new();
    for backup in &order.backups {
        let (store, copy) = access::stores_of(&services.api, backup).await?;
        delete_from(&store, backup).await?;
        copies.extend(copy.map(|copy| (copy, backup)));
        context.progress.advance(1);
    }
    // Last, so that a copy that is down does not keep the first store from being freed.
    for (copy, backup) in copies {
        let deleted = delete_from(&copy, backup).await;
        deleted.map_err(|error| error.of(format!("in store {}", copy.name)))?;
        context.progress.keep_alive();
    }
    Ok(Outcome::Done(Proof::of(format!("{count} backups deleted"))))
}

async fn delete_from(store: &StoreAccess, backup: &BackupRef) -> Result<(), Error> {
    let store = access::store(store)?;
    Ok(reeve_storage::backup::delete(&store, &backup.tenant_id, &backup.backup_id).await?)
}

async fn drop_side(context: &Context<'_>, names: &[String]) -> StepResult {
    for name in names {
        SideDatabase::new(context.host, &context.tenant.id, name)?
            .remove()
            .await?;
        context.progress.keep_alive();
    }
    Ok(Outcome::Done(Proof::of(format!("dropped {}", names.join(", ")))))
}

fn bad_order(why: impl ToString) -> Error {
    Error::permanent("BAD_ORDER", why)
}
