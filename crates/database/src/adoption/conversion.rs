//! Brings an adoption up to date when the agent's account changes, because its external server was taken over.

use reeve_domain::TenantId;
use tracing::warn;

use super::apply::Editor;
use super::objects::Kind;
use super::record::Record;
use super::take_over::survey;
use crate::error::Error;
use crate::progress::Progress;
use crate::server::{Server, Statement};

const USED_BY_ACCOUNT: &str =
    "SELECT tenant FROM {adopted} a WHERE is_used_by_account AND (former IN {our_roles}) IS TRUE";
const SUPERUSERS: &str = "SELECT rolname::text FROM pg_roles WHERE rolsuper";

/// The statements that make the former account an ordinary old login of each database that it owned. Until now it
/// had the tenant's privileges as the agent's account. `accounts` lacks a former account that is a superuser.
pub(crate) async fn replace_accounts(server: &Server, accounts: &[String]) -> Result<Vec<Statement>, Error> {
    let tenants: Vec<String> = sqlx::query_scalar(server.fill(USED_BY_ACCOUNT)).fetch_all(server).await?;
    let superusers: Vec<String> = sqlx::query_scalar(SUPERUSERS).fetch_all(server).await?;
    let mut statements = Vec::new();
    for tenant in tenants.iter().filter_map(|id| TenantId::parse(id).ok()) {
        let mut record = match Record::read(server, &tenant).await {
            Ok(Some(record)) => record,
            Ok(None) => continue,
            Err(error) if error.is_permanent() => {
                warn!(%tenant, %error, "the former account loses its access to this tenant's database");
                continue;
            }
            Err(error) => return Err(error),
        };
        let mut joining = record.renaming.owners.clone();
        joining.retain(|owner| accounts.contains(owner) || superusers.contains(owner));
        let (ddl, former) = (record.renaming.ddl(), record.renaming.former());
        let members = &mut record.renaming.members;
        members.entry(former).or_default().extend(joining.iter().cloned());
        members
            .entry(ddl)
            .or_default()
            .extend(joining.iter().filter(|one| !superusers.contains(one)).cloned());
        members.retain(|_, members| !members.is_empty());
        record.is_used_by_account = false;
        statements.push(record.statement()?);
        if !record.is_sealed {
            statements.extend(record.memberships(server, |role| joining.iter().any(|one| one == role)));
        }
    }
    Ok(statements)
}

/// Does the part of an adoption that only a superuser can do, if it is missing: takes the built-in objects from
/// `PUBLIC`, and records them for the release.
pub(crate) async fn take_built_ins(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let Some(mut record) = Record::read(server, tenant).await? else {
        return Ok(());
    };
    let (survey, progress) = (survey(server, &record.database).await?, Progress::default());
    let mut editor = Editor::open(server, &record.database, &progress).await?;
    let mut missing = editor.objects().await?;
    missing.retain(|one| one.kind == Kind::BuiltIn && record.adopted(&one.key()).is_none());
    if missing.is_empty() {
        return Ok(());
    }
    missing.iter().for_each(|one| record.begin(one));
    record.save(server).await?;
    editor
        .change_database(|one| {
            (one.kind == Kind::BuiltIn && record.is_pending(one))
                .then(|| record.renaming.forward(one, &survey))
        })
        .await?;
    let objects = editor.objects().await?;
    objects.iter().filter(|one| one.kind == Kind::BuiltIn).for_each(|one| record.finish_one(one));
    record.save(server).await
}
