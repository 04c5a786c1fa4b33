//! Uses real pgBackRest to restore a tenant to a point in time and to recover a lost group.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{self, Operation, restore_source};
use reeve_local::{tenants, until};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_is_restored_to_the_microsecond() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["vinh"]).await?;
    let early = app.now().await?;
    app.expect(&restore("vinh", &early), 2, &["no backup store"])?;
    fleet.add_backup_stores(7).await?;
    app.open_window("vinh").await?;
    app.expect("backup ls vinh", 0, &["to now"])?;
    app.expect(&restore("vinh", &early), 2, &["outside the window", "any time from"])?;
    app.expect(&restore("vinh", "2999-01-01T00:00:00+07:00"), 2, &["in the future"])?;
    app.expect(&restore("vinh", "2026-01-01T00:00:00"), 2, &["no offset or time zone"])?;

    // `hue` is created after the base backup.
    app.onboard("vn", &["hue"]).await?;
    app.admit("hue", 100).await?;
    let before = app.digest("hue").await?;
    let (just_before, commit) = delete_patients(&app, "hue").await?;
    let after = app.digest("hue").await?;
    let mut neighbour = app.pool("vinh").await?.acquire().await?;
    app.admit("vinh", 1).await?;
    let (idle, neighbours) = (app.now().await?, app.digest("vinh").await?);

    app.expect(&restore("hue", &just_before), 0, &["dumped by a scratch server"])?;
    app.expect_digest("hue", &before).await?;
    let restored = app.admin.json(&restore("hue", &commit), 0)?;
    ensure!(restored.get("warnings").is_none(), "{restored}");
    app.expect_digest("hue", &after).await?;
    app.admit("hue", 1).await?;
    sqlx::query("SELECT FROM patient").execute(&mut *neighbour).await?;
    drop(neighbour);
    app.expect_digest("vinh", &neighbours).await?;

    // Unlike `hue`, `vinh` is in the base backup. Nothing has written to `vinh` since the time `idle`.
    app.expect(&format!("restore vinh --time {idle} --as vinh-copy"), 0, &[])?;
    app.expect_digest("vinh-copy", &neighbours).await?;

    // Recovery normally stops at the first commit after the target time. No tenant commits anything after the time
    // `quiet`, but a restore to that time must still work.
    let database = app.database("hue")?;
    let unlogged = format!("SET ROLE {database}_ddl; CREATE UNLOGGED TABLE ward.draft (id serial)");
    app.as_superuser(&database, &unlogged).await?;
    let (quiet, digest) = (app.now().await?, app.digest("hue").await?);
    let restored = app.admin.json(&restore("hue", &quiet), 0)?;
    app.expect_digest("hue", &digest).await?;
    let empty = serde_json::json!(["unlogged tables come back empty: ward.draft"]);
    ensure!(restored["warnings"] == empty, "{restored}");
    let reached: jiff::Timestamp = restored["data_time"].as_str().context("no time")?.parse()?;
    let asked: jiff::Timestamp = quiet.parse()?;
    ensure!(
        idle.parse::<jiff::Timestamp>()? < reached && reached.as_millisecond() < asked.as_millisecond(),
        "{restored}"
    );
    let is_open = "SELECT has_database_privilege('public', current_database(), 'CONNECT')";
    app.expect_sql("hue", is_open, "f").await?;
    ensure!(app.list("hue").await?.summary.unwrap().latest.is_none());
    app.no_scratch_server(GROUP).await?;
    drop(app);
    fleet.shutdown().await
}

pub fn restore(slug: &str, time: &str) -> String {
    format!("restore {slug} --time {time} --confirm {slug}")
}

/// Deletes patients. Returns the time one microsecond before the commit, and the commit time.
async fn delete_patients(app: &Hospitals<'_>, slug: &str) -> Result<(String, String)> {
    let start = app.as_superuser("postgres", "SELECT pg_current_wal_flush_lsn()").await?;
    let delete = "WITH gone AS (DELETE FROM patient) SELECT pg_current_xact_id()";
    let xid = app.sql(slug, delete).await?;
    app.as_superuser("postgres", "CREATE EXTENSION pg_walinspect").await?;
    let commit = format!(
        "SELECT to_json(split_part(description, ';', 1)::timestamptz) #>> '{{}}' \
         FROM pg_get_wal_records_info('{start}', pg_current_wal_flush_lsn()) WHERE record_type = 'COMMIT' AND xid = '{xid}'"
    );
    let commit: jiff::Timestamp = app.as_superuser("postgres", &commit).await?.parse()?;
    app.as_superuser("postgres", "DROP EXTENSION pg_walinspect").await?;
    let before = commit - jiff::SignedDuration::from_micros(1);
    Ok((before.to_string(), commit.to_string()))
}

impl Hospitals<'_> {
    /// The name of a tenant's database.
    pub fn database(&self, slug: &str) -> Result<String> {
        let tenant = self.admin.json(&format!("tenant get {slug}"), 0)?;
        Ok(tenant["id"].as_str().context("no id")?.to_owned())
    }

    /// The current time on the group's primary.
    pub async fn now(&self) -> Result<String> {
        self.as_superuser("postgres", "SELECT to_json(clock_timestamp()) #>> '{}'").await
    }

    pub async fn window(&self, slug: &str) -> Result<v1::RestoreWindow> {
        self.list(slug).await?.summary.and_then(|summary| summary.window).context("no window")
    }

    /// Waits until the restore window (the times to which the tenant can be restored) includes the current time.
    pub async fn open_window(&self, slug: &str) -> Result<v1::RestoreWindow> {
        until("a window up to the present", TIMEOUT, async || {
            let window = self.window(slug).await?;
            ensure!(window.closed_reason.is_empty() && !window.ranges.is_empty(), "{window:?}");
            Ok(Some(window))
        })
        .await
    }

    pub async fn wait_archived(&self, segment: &str) -> Result<()> {
        let archived = format!("SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver");
        until("an archived segment", TIMEOUT, async || {
            Ok((self.as_superuser("postgres", &archived).await? == "t").then_some(()))
        })
        .await
    }

    pub async fn start_restore_to(&self, slug: &str, time: &str) -> Result<Operation> {
        let time: prost_types::Timestamp = time.parse()?;
        let request = v1::RestoreTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: slug.to_owned(),
            source: Some(v1::RestoreSource { source: Some(restore_source::Source::Time(time)) }),
            confirm: slug.to_owned(),
            ..Default::default()
        };
        let response = self.fleet.api().backups().restore_tenant(request).await?;
        response.into_inner().operation.context("no operation")
    }

    /// Creates a tenant in `vn` that has 100 patients and also allows the region `eu`.
    pub async fn onboard_movable(&self, slug: &str) -> Result<()> {
        let mut order = tenants::order(slug, &format!("{slug}.example"), "vn", "app");
        order.region_policy.get_or_insert_default().allowed.push("eu".to_owned());
        self.done(tenants::create(self.fleet.api(), order).await?).await?;
        self.admit(slug, 100).await
    }

    pub async fn no_scratch_server(&self, member: &str) -> Result<()> {
        let folder = self.fleet.postgres(member)?.data_dir().with_added_extension("reeve");
        until("the scratch server's removal", TIMEOUT, async || {
            Ok((folder.exists() && !folder.join("scratch").exists()).then_some(()))
        })
        .await
    }
}
