//! Tests of online moves and of `reeve tenant import --follow`, against real PostgreSQL.

mod commands;
mod following;
mod import;
mod long;
mod rebalance;

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::{Builder, Fleet, tenants, until};

pub(crate) use crate::backups::fixture::{Failpoints, Hospitals, TIMEOUT};
use crate::migrations::fixture::Channel;

/// The group in the region `vn`. The tests create their tenants here.
pub const SOURCE: &str = "vn-1";
/// The group in the region `eu`.
pub const TARGET: &str = "eu-1";
pub const TENANT: &str = "hue";

/// One registry node, and the groups [`SOURCE`] and [`TARGET`].
pub fn two_groups() -> Builder {
    crate::backups::fixture::small_fleet().regions(["vn", "eu"])
}

/// Adds the backup stores, and creates [`TENANT`] on [`SOURCE`] with 100 rows of sample patients. The tenant uses the
/// channel `app`, and is allowed to move to `eu`.
pub async fn with_tenant(fleet: &Fleet) -> Result<Hospitals<'_>> {
    let app = Hospitals::new(fleet, &[]).await?;
    fleet.add_backup_stores(0).await?;
    app.onboard_movable(TENANT).await?;
    Ok(app)
}

/// Starts `reeve tenant move` with these arguments, such as `hue --to eu --switch manual`.
pub async fn start_move(app: &Channel<'_>, arguments: &str) -> Result<v1::Operation> {
    let started = app.admin.json(&format!("tenant move {arguments} --no-wait"), 0)?;
    operation(app, started["id"].as_str().context("no operation")?).await
}

pub async fn operation(app: &Channel<'_>, id: &str) -> Result<v1::Operation> {
    let request = v1::GetOperationRequest { operation: id.to_owned(), ..Default::default() };
    let response = app.fleet.api().operations().get_operation(request).await?;
    response.into_inner().operation.context("no operation")
}

/// Waits until the new database has caught up with the source and is ready for the switch. Fails at once if the
/// operation ends instead.
pub async fn wait_ready(app: &Channel<'_>, id: &str) -> Result<v1::Operation> {
    let found = until("a copy that is ready", TIMEOUT, async || {
        let found = operation(app, id).await?;
        let progress = found.move_status.as_ref().and_then(|status| status.progress.as_ref());
        let is_ready = progress.is_some_and(|progress| progress.phase() == v1::MovePhase::Ready);
        Ok((is_ready || tenants::has_ended(&found)).then_some(found))
    })
    .await?;
    ensure!(!tenants::has_ended(&found), "the operation ended early: {found:?}");
    Ok(found)
}

pub fn expect_group(app: &Channel<'_>, slug: &str, group: &str) -> Result<()> {
    let found = &app.admin.json(&format!("tenant get {slug}"), 0)?["group"];
    ensure!(found == group, "{slug} is on {found}, expected {group}");
    Ok(())
}

/// Checks that a move cleaned up after itself. Neither group may still have the move's slot, temporary database or
/// temporary roles. The tenant's database must not have the move's publication or helper schema.
pub async fn expect_no_leftovers(app: &Channel<'_>, slug: &str) -> Result<()> {
    let on_server = "SELECT slot_name FROM pg_replication_slots WHERE slot_name ~ '^reeve_move_' \
        UNION ALL SELECT datname FROM pg_database WHERE datname ~ '_new_' \
        UNION ALL SELECT rolname FROM pg_roles WHERE rolname ~ '_new_'";
    for group in [SOURCE, TARGET] {
        let primary = app.fleet.primary(group).await?;
        let left = primary.postgres().ask("postgres", on_server).await?;
        ensure!(left.is_empty(), "left on {group}: {left}");
    }
    let in_database = "SELECT pubname FROM pg_publication WHERE pubname ~ '^reeve_move_' \
        UNION ALL SELECT nspname FROM pg_namespace WHERE nspname = '_reeve_move'";
    app.expect_sql(slug, in_database, "").await
}
