//! Tests of migrations, rollouts and drift checks, through the CLI and against real PostgreSQL.

pub(crate) mod canary;
mod data_loss;
mod drift;
mod exec;
mod extensions;
pub(crate) mod fixture;
mod layouts;
mod long;
mod one_tenant;
mod other_runners;
mod privacy;
mod rollouts;
mod trials;
mod under_load;

use anyhow::{Context, Result};
use reeve_local::Fleet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_in_use_is_migrated_and_checked() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    one_tenant::goes_forward_and_back(&fleet).await.context("forward and back")?;
    one_tenant::waits_for_a_long_transaction(&fleet).await.context("a long transaction")?;
    one_tenant::drops_an_invalid_index(&fleet).await.context("an invalid index")?;
    one_tenant::repairs_a_half_applied_file(&fleet).await.context("a half-applied file")?;
    one_tenant::runs_a_changed_repeatable_file(&fleet).await.context("a repeatable file")?;
    other_runners::a_file_runs_once(&fleet).await.context("other runners")?;
    drift::names_the_objects(&fleet).await.context("drift")?;
    fleet.shutdown().await
}

/// A rollout pauses when a migration fails. A rollout under load causes no error in the application's transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollouts_stop_at_failures_and_fail_no_transaction() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).direct().start().await?;
    rollouts::pause_resume_and_roll_back(&fleet).await.context("rollouts")?;
    data_loss::values_are_dropped_only_if_accepted(&fleet).await.context("data loss")?;
    under_load::expand_backfill_and_contract(&fleet).await.context("under load")?;
    folders_run_as_their_tools_run_them_and_versions_keep_their_names(&fleet).await?;
    canary::is_watched_in_the_servers_log(&fleet).await.context("the canary")?;
    fleet.shutdown().await
}

async fn folders_run_as_their_tools_run_them_and_versions_keep_their_names(fleet: &Fleet) -> Result<()> {
    let results = [
        layouts::each_tool_fills_its_history(fleet).await.context("history tables"),
        layouts::flyway_has_its_configuration(fleet).await.context("Flyway's configuration"),
        layouts::versions_go_by_name(fleet).await.context("version names"),
    ];
    fixture::all_of(results)
}
