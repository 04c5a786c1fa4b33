//! Uses real pgBackRest to recover a lost group on another one.

use anyhow::{Result, ensure};

use crate::backups::fixture::{GROUP, Hospitals, small_fleet};

const LAST_ID: &str = "SELECT max(id) FROM patient";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_group_is_recovered_elsewhere_up_to_its_last_archived_commit() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let app = Hospitals::new(&fleet, &["local"]).await?;
    fleet.add_backup_stores(7).await?;
    for slug in ["hue", "vinh", "older"] {
        app.onboard_movable(slug).await?;
    }
    app.open_window("hue").await?;
    app.back_up("older").await?;
    let mut expected = vec![("older", app.digest("older").await?)];
    app.admit("older", 1).await?;
    let lost_id: i64 = app.sql("older", LAST_ID).await?.parse()?;
    for slug in ["hue", "vinh"] {
        app.admit(slug, 7).await?;
        expected.push((slug, app.digest(slug).await?));
    }
    // The test does not force a WAL switch. These commits must reach the archive anyway, within about a minute.
    let segment =
        app.as_superuser("postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn() - 50)").await?;
    app.wait_archived(&segment).await?;
    fleet.lose_host(GROUP)?;

    let recover = format!("group recover {GROUP} --to eu-1 --confirm {GROUP}");
    app.expect(&recover, 4, &["not fenced"])?;
    app.expect(&format!("group fence {GROUP} --confirm {GROUP}"), 0, &[])?;
    app.expect(&format!("{recover} --tenants older --from-backups"), 0, &["older yes"])?;
    app.expect(&recover, 2, &["LOST AT MOST", "hue yes", "vinh yes", "local no", "does not allow"])?;
    for (slug, digest) in expected {
        app.expect_digest(slug, &digest).await?;
        app.admit(slug, 1).await?;
    }
    let next_id: i64 = app.sql("older", LAST_ID).await?.parse()?;
    ensure!(next_id > lost_id, "id {next_id} was issued again");
    drop(app);
    fleet.shutdown().await
}
