//! Tests `tenant reclaim` from a WAL archive, and a reclaim that fails.

use anyhow::{Result, ensure};

use crate::backups::fixture::{GROUP, Hospitals, small_fleet};
use crate::backups::reclaim::{recovers, restore, save};
use crate::backups::whole_server::PATIENTS;
use crate::fixtures::recovery::RecoveryFixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_tenant_is_reclaimed_from_the_wal_archive_after_a_logical_recovery() -> Result<()> {
    recovers(" --logical", "the WAL archive").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_database_raises_an_alert_and_survives_a_failed_reclaim() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let (app, recovery) = (Hospitals::new(&fleet, &[]).await?, RecoveryFixture::of(&fleet)?);
    let snapshot = save(&recovery)?;
    app.onboard("vn", &["late"]).await?;
    app.admit("late", 100).await?;
    let late = app.database("late")?;
    let _node = restore(&app, &fleet, &recovery, snapshot).await?;
    let command = format!("tenant reclaim {late}");
    app.eventually("alert ls", |alerts| alerts.to_string().contains(&command)).await?;

    // The restored registry does not know the tenant. An application may still be using the tenant's database, so the
    // logins must keep working.
    let is_open = format!(
        "SELECT count(*) > 0 FROM pg_hba_file_rules, pg_roles WHERE '{late}' = ANY (database) AND type = 'hostssl' \
         AND options IS NULL AND rolname = '{late}_a' AND rolcanlogin"
    );
    ensure!(app.as_superuser("postgres", &is_open).await? == "t");

    app.expect(&format!("{command} other --channel app --dry-run"), 2, &["was late", "--rename"])?;

    // This is the database's limit for a tenant with 70 connections.
    app.as_superuser("postgres", &format!("ALTER DATABASE {late} CONNECTION LIMIT 145")).await?;
    // Make the first reclaim fail. A reclaim checks the tenant's roles before it activates the tenant, and refuses a
    // role that has CREATEDB.
    let reclaim = format!("{command} late --channel app --domain late.example");
    app.as_superuser("postgres", &format!("ALTER ROLE {late}_ddl CREATEDB")).await?;
    app.expect(&format!("{reclaim} --group {GROUP}"), 8, &[])?;
    app.expect("tenant get late", 3, &[])?;
    app.as_superuser("postgres", &format!("ALTER ROLE {late}_ddl NOCREATEDB")).await?;
    app.expect(&format!("{reclaim} --group {GROUP}"), 0, &[])?;
    ensure!(app.as_superuser(&late, PATIENTS).await? == "100");
    app.expect_versions("late=1")?;
    app.eventually("tenant get late", |tenant| tenant["connections"] == 70).await?;
    app.admit("late", 1).await?;
    drop(app);
    fleet.shutdown().await
}
