//! Tests point-in-time recovery under faults: a failover, a store outage, a missing WAL segment, a full disk and an
//! outdated pgBackRest.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use reeve_support::s3::{Options, Server};

use crate::backups::fixture::{
    Failpoints, GROUP, Hospitals, TIMEOUT, files_below, moment, s3_flags, small_fleet, switch_wal,
};
use crate::backups::long::disk_full::SmallDisk;
use crate::backups::mounts::Unmounted;
use crate::backups::point_in_time::restore;
use crate::backups::whole_server::{PATIENTS, ask, open_folder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_can_be_restored_to_times_before_and_after_a_failover() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(3).start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let start = app.open_window("hue").await?.ranges[0].start_time;
    let primary = fleet.wait_replicated(GROUP).await?;

    // Make the store unreachable, so that the primary still has unarchived WAL segments when its host is lost.
    let store = Outage::begin(&fleet)?;
    let mut moments = vec![moment(&app).await?];
    switch_wal(&app).await?;
    switch_wal(&app).await?;
    fleet.lose_host(primary.name())?;
    store.end()?;
    moments.push(moment(&app).await?);
    fleet.restore_host(primary.name())?;
    until("a switchover", TIMEOUT, async || {
        fleet.wait_replicated(GROUP).await?;
        app.expect(&format!("group switchover {GROUP}"), 0, &[]).map(Some)
    })
    .await?;
    moments.push(moment(&app).await?);

    for (time, digest) in moments {
        app.open_window("hue").await?;
        app.expect(&restore("hue", &time), 0, &[])?;
        app.expect_digest("hue", &digest).await?;
    }
    let window = app.open_window("hue").await?;
    ensure!(window.ranges.len() == 1 && window.ranges[0].start_time == start, "{window:?}");
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotions_while_the_store_is_down_leave_no_gap() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(3).start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let start = app.open_window("hue").await?.ranges[0].start_time;
    let outgrow_wal_keep_size = async || {
        for _ in 0..70 {
            switch_wal(&app).await?;
        }
        for agent in fleet.agents() {
            app.as_superuser("postgres", "CHECKPOINT").await?;
            fleet.wait_replicated(GROUP).await?;
            agent.postgres().ask("postgres", "CHECKPOINT").await?;
        }
        anyhow::Ok(())
    };

    fleet.wait_replicated(GROUP).await?;
    let store = Unmounted::begin(&fleet, "vn")?;
    outgrow_wal_keep_size().await?;
    app.expect(&format!("group switchover {GROUP}"), 0, &[])?;
    outgrow_wal_keep_size().await?;
    let (time, digest) = moment(&app).await?;
    let lost = fleet.wait_replicated(GROUP).await?.name();
    fleet.lose_host(lost)?;
    until("a failover", TIMEOUT, async || Ok((fleet.primary(GROUP).await?.name() != lost).then_some(())))
        .await?;
    app.admit("hue", 1).await?;
    app.as_superuser("postgres", "CHECKPOINT").await?;
    fleet.restore_host(lost)?;
    store.end()?;

    let window = app.open_window("hue").await?;
    ensure!(window.ranges.len() == 1 && window.ranges[0].start_time == start, "{window:?}");

    // Remove a timeline's history file, to imitate an archive from release 0.2. That release did not archive a
    // history file if the store was unreachable from the start of the timeline to its end.
    let files = files_below(&repository(&fleet)?)?;
    let history = files.iter().find(|file| file.ends_with("00000002.history"));
    fs::remove_file(history.context("the second timeline has no history file")?)?;
    let out = open_folder()?;
    let restore_server = format!(
        "backup restore-server {} {GROUP} --root-key {} --out {}",
        fleet.backup_dir("vn").display(),
        fleet.dir().join("root.key").display(),
        out.path().join("server").display()
    );
    let restored = app.admin.json(&restore_server, 0)?;
    ensure!(restored["wal_missing"] == false, "{restored}");
    ensure!(ask(&restored, &app.database("hue")?, PATIENTS)? == app.sql("hue", PATIENTS).await?);

    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    for agent in fleet.agents() {
        until("the WAL to be released", TIMEOUT, async || {
            let kept = agent.postgres().ask("postgres", "SHOW wal_keep_size").await?;
            Ok((kept == "1GB").then_some(()))
        })
        .await?;
    }
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_outage_loses_no_wal_and_a_missing_segment_raises_an_alert() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(small_fleet()).start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;

    let store = Outage::begin(&fleet)?;
    let (time, digest) = moment(&app).await?;
    alert(&app, "WalArchiveStalled").await?;
    app.expect("backup ls hue", 0, &["cannot archive WAL"])?;
    store.end()?;
    switch_wal(&app).await?;
    app.open_window("hue").await?;

    // Kill the agent during a restore, while its scratch server is running.
    failpoints.set("take_backup forward midway")?;
    let operation = app.start_restore_to("hue", &time).await?;
    failpoints.reached().await?;
    restart_agent(&fleet)?;
    failpoints.release()?;
    app.done(operation).await?;
    app.expect_digest("hue", &digest).await?;
    app.no_scratch_server(GROUP).await?;

    let (before_gap, digest) = moment(&app).await?;
    switch_wal(&app).await?;
    let (in_gap, live) = moment(&app).await?;
    let segment = switch_wal(&app).await?;
    app.wait_archived(&segment).await?;
    let own_copy = fleet.postgres(GROUP)?.data_dir().join("pg_wal").join(&segment);
    until("the segment to be recycled", TIMEOUT, async || {
        switch_wal(&app).await?;
        app.as_superuser("postgres", "CHECKPOINT").await?;
        Ok((!own_copy.exists()).then_some(()))
    })
    .await?;
    let files = files_below(&repository(&fleet)?)?;
    let stored = files.iter().find(|file| file.to_string_lossy().contains(&format!("{segment}-")));
    fs::remove_file(stored.context("the segment is not in the store")?)?;
    app.undone(app.start_restore_to("hue", &in_gap).await?, "WAL_MISSING", &segment).await?;
    app.expect_digest("hue", &live).await?;

    alert(&app, "WalSegmentMissing").await?;
    until("a new base backup", TIMEOUT, async || {
        Ok((app.open_window("hue").await?.ranges.len() == 2).then_some(()))
    })
    .await?;
    app.expect(&restore("hue", &in_gap), 2, &["outside the window", ", and from"])?;
    let (after_gap, later) = moment(&app).await?;
    for (time, digest) in [(before_gap, digest), (after_gap, later)] {
        app.expect(&restore("hue", &time), 0, &[])?;
        app.expect_digest("hue", &digest).await?;
    }
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unmounting_the_store_during_writes_or_a_wal_key_rotation_leaves_no_gap() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.add_scans("hue", 40).await?;
    fleet.add_backup_stores(7).await?;
    let archives = fleet.backup_dir("vn").join("instances");
    let has_file = |text: &str| {
        let files = files_below(&archives).unwrap_or_default();
        files.iter().any(|file| file.to_string_lossy().contains(text))
    };
    let unmount_at = async |text: &str| {
        let found = async {
            while !has_file(text) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.context(text.to_owned())?;
        Unmounted::begin(&fleet, "vn")
    };
    let store = unmount_at("/bundle/").await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    store.end()?;
    switch_wal(&app).await?;
    app.open_window("hue").await?;

    // Each round unmounts the store at a different moment during pgBackRest's `archive-push`.
    for round in 0..12 {
        app.wait_archived(&switch_wal(&app).await?).await?;
        switch_wal(&app).await?;
        tokio::time::sleep(Duration::from_millis(round * round)).await;
        let store = Unmounted::begin(&fleet, "vn")?;
        tokio::time::sleep(Duration::from_millis(400)).await;
        store.end()?;
    }

    let store = Unmounted::begin(&fleet, "vn")?;
    let (time, digest) = moment(&app).await?;
    switch_wal(&app).await?;
    alert(&app, "WalArchiveStalled").await?;
    app.admit("hue", 1).await?;
    app.expect("key rotate --wal --dry-run", 0, &["needs --allow-no-pitr"])?;
    app.expect("key rotate --wal --no-wait --allow-no-pitr", 0, &[])?;
    store.end()?;
    let has_switched = async || Ok((fs::read_dir(&archives)?.count() == 2).then_some(()));
    until("a new archive", TIMEOUT, has_switched).await?;
    app.open_window("hue").await?;
    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unarchived_wal_is_dropped_before_it_fills_the_disk() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let disk = SmallDisk::mount(dir.path().join(GROUP), 1_000)?;
    let fleet = small_fleet().dir(dir.path()).start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    let _store = Outage::begin(&fleet)?;
    let first = switch_wal(&app).await?;
    let mut segment = String::new();
    for _ in 0..19 {
        segment = switch_wal(&app).await?;
    }
    disk.fill(48)?;
    app.wait_archived(&segment).await?;
    let first = fleet.postgres(GROUP)?.data_dir().join("pg_wal").join(first);
    let is_reused = async || Ok((!first.exists()).then_some(()));
    reeve_local::until("the space to be reused", Duration::from_secs(60), is_reused).await?;
    // Write more WAL than fits on the disk.
    for _ in 0..8 {
        switch_wal(&app).await?;
    }
    app.admit("hue", 1).await?;
    alert(&app, "WalArchiveStalled").await?;
    disk.clear()?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_small_disk_a_failing_archive_is_reported_before_wal_is_dropped() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let disk = SmallDisk::mount(dir.path().join(GROUP), 500)?;
    let fleet = small_fleet().dir(dir.path()).start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    let _store = Outage::begin(&fleet)?;
    let first = switch_wal(&app).await?;
    for _ in 0..3 {
        switch_wal(&app).await?;
    }
    let began = std::time::Instant::now();
    alert(&app, "WalArchiveStalled").await?;
    // The alert has two causes: unarchived WAL piles up, or a marker commit (`wal::Mark`) is not archived in time.
    // The second cause takes 50 s to trigger the alert, so an alert within 30 s must come from the unarchived WAL.
    ensure!(began.elapsed().as_secs() < 30, "{:?}", began.elapsed());
    let status = fleet.postgres(GROUP)?.data_dir().join("pg_wal/archive_status");
    ensure!(status.join(format!("{first}.ready")).exists());

    disk.fill(100)?;
    app.wait_archived(&first).await?;
    app.admit("hue", 1).await?;
    disk.clear()?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_pgbackrest_is_reported_and_a_newer_version_archives_wal_to_a_bucket() -> Result<()> {
    let bin = tempfile::tempdir()?;
    let old = bin.path().join("pgbackrest");
    fs::write(&old, "#!/bin/sh\necho pgBackRest 2.33\n")?;
    for path in [bin.path(), &old] {
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    let path = format!("{}:{}", bin.path().display(), std::env::var("PATH")?);
    let fleet = small_fleet().agent_env("PATH", &path).start().await?;
    let server = Server::start(Options::default()).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    // Before 2.53, pgBackRest cannot verify a certificate for an IP address.
    let flags = s3_flags(&app, &server.endpoint().replace("127.0.0.1", "localhost"))?;
    let ca = server.ca_file();
    let add = format!("backup store add s3://backups/vn --region vn {flags} --ca-file {}", ca.display());
    app.expect(&add, 1, &["pgBackRest 2.33 is too old", "--pitr-days 0"])?;
    app.expect(&format!("{add} --no-check"), 0, &["not checked"])?;
    alert(&app, "WalArchiveStalled").await?;
    app.expect("backup ls hue", 0, &["pgBackRest 2.33 is too old for PostgreSQL"])?;
    app.back_up("hue").await?;

    fs::remove_file(old)?;
    app.open_window("hue").await?;
    let (time, digest) = moment(&app).await?;
    app.admit("hue", 1).await?;
    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

/// Makes the group's pgBackRest repository unreachable, as a lost mount would.
pub struct Outage(PathBuf);

impl Outage {
    pub fn begin(fleet: &Fleet) -> Result<Outage> {
        let folder = repository(fleet)?;
        fs::set_permissions(&folder, Permissions::from_mode(0o000))?;
        Ok(Outage(folder))
    }

    pub fn end(self) -> Result<()> {
        Ok(fs::set_permissions(&self.0, Permissions::from_mode(0o750))?)
    }
}

pub fn repository(fleet: &Fleet) -> Result<PathBuf> {
    let mut folders = fs::read_dir(fleet.backup_dir("vn").join("instances"))?;
    Ok(folders.next().context("no repository")??.path())
}

async fn alert(app: &Hospitals<'_>, name: &str) -> Result<()> {
    app.eventually("alert ls", |alerts| alerts.to_string().contains(name)).await
}

fn restart_agent(fleet: &Fleet) -> Result<()> {
    fleet.agent(GROUP)?.kill9_and_keep_down()?;
    fleet.restore_host(GROUP)
}
