//! Tests point-in-time restores after a clock jump, a key change, the loss of files, and the loss of a group.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use tempfile::TempDir;

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, files_below, moment, small_fleet, switch_wal};
use crate::backups::point_in_time::restore;
use crate::backups::whole_server::{PATIENTS, ask, open_folder};
use crate::fixtures::faketime::libfaketime;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_across_a_clock_jump_loses_no_row_and_warns() -> Result<()> {
    let clock = Clock::new()?;
    let bin = clock.0.path().join("bin");
    let fleet = small_fleet().agent_env("REEVE_AGENT_POSTGRES__BIN_DIR", &bin.to_string_lossy());
    let fleet = fleet.start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    let (_, first) = moment(&app).await?;
    clock.set("+600").await?;
    app.admit("hue", 1).await?;
    clock.set("+0").await?;
    let (time, all) = moment(&app).await?;
    app.admit("hue", 1).await?;

    let copy = app.admin.json(&format!("restore hue --time {time} --as all"), 0)?;
    app.expect_digest("all", &all).await?;
    let warning = copy["warnings"][0].as_str().context("no warning")?;
    ensure!(warning.contains("clock jumped"), "{warning}");
    let (_, earlier) = warning.rsplit_once("restore to ").context("no earlier time")?;
    app.expect(&format!("restore hue --time {earlier} --as first"), 0, &["clock jumped"])?;
    app.expect_digest("first", &first).await?;

    let out = open_folder()?;
    let offline = format!(
        "backup restore-server {} {GROUP} --root-key {} --out {} --time {time}",
        fleet.backup_dir("vn").display(),
        fleet.dir().join("root.key").display(),
        out.path().join("server").display()
    );
    let restored = app.admin.json(&offline, 0)?;
    ensure!(restored["warnings"].to_string().contains("clock jumped"), "{restored}");
    let database = app.database("hue")?;
    ensure!(ask(&restored, &database, PATIENTS)? == "107", "{restored}");

    // If the clock jumps ahead and stays there, the commit times remain in order and do not reveal the jump. Only the
    // agent can notice such a jump.
    let (_, before) = moment(&app).await?;
    let log = fleet.agent(GROUP)?.log().to_owned();
    let noticed = || fs::read_to_string(&log).map(|log| log.matches("clock has jumped").count());
    let earlier = noticed()?;
    clock.set("+7200").await?;
    until("the agent to notice", TIMEOUT, async || Ok((noticed()? > earlier).then_some(()))).await?;
    app.admit("hue", 1).await?;
    // Restore in place. Restoring as a copy would reload PostgreSQL's configuration, and during a reload
    // libfaketime gives PostgreSQL 15 the real time.
    let just_now = || (jiff::Timestamp::now() - jiff::SignedDuration::from_secs(1)).to_string();
    app.expect(&restore("hue", &just_now()), 0, &["clock jumped", "older or newer"])?;
    app.expect_digest("hue", &before).await?;
    let (_, ahead) = moment(&app).await?;
    app.expect(&restore("hue", "latest"), 0, &[])?;
    app.expect_digest("hue", &ahead).await?;

    clock.set("-600").await?;
    let (_, behind) = moment(&app).await?;
    app.expect(&restore("hue", &just_now()), 8, &["correct the clock"])?;
    app.expect(&restore("hue", "latest"), 0, &[])?;
    app.expect_digest("hue", &behind).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_restore_window_survives_lost_archiver_files_and_a_key_rotation() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    let data_dir = fleet.postgres(GROUP)?.data_dir().to_owned();
    let folder = data_dir.with_added_extension("reeve").join("archive");
    for name in ["archiving", "archiving.copy", "pgbackrest.conf"] {
        let (path, intact) = (folder.join(name), fs::read(folder.join(name))?);
        for is_lost in [true, false] {
            match is_lost {
                true => fs::remove_file(&path)?,
                false => fs::write(&path, "damaged")?,
            }
            let segment = switch_wal(&app).await?;
            until(&format!("the repair of {name}"), TIMEOUT, async || {
                Ok((fs::read(&path)? == intact).then_some(()))
            })
            .await?;
            // Switch to a new WAL segment again, to wake PostgreSQL's archiver.
            switch_wal(&app).await?;
            app.wait_archived(&segment).await?;
            let stored = files_below(&fleet.backup_dir("vn"))?;
            let is_stored =
                stored.iter().any(|file| file.to_string_lossy().contains(&format!("/{segment}-")));
            ensure!(is_stored, "without {name}, segment {segment} was discarded");
        }
    }

    let (time, digest) = moment(&app).await?;
    app.expect("key rotate --wal --allow-no-pitr", 0, &[])?;
    let window = until("the second archive", TIMEOUT, async || {
        let window = app.open_window("hue").await?;
        Ok((window.ranges.len() == 2).then_some(window))
    })
    .await?;
    ensure!(window.unconfirmed_ranges.is_empty(), "{window:?}");
    app.admit("hue", 1).await?;
    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_lost_after_a_switchover_can_be_recovered_only_to_an_archived_time() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).members(2).start().await?;
    let app = Hospitals::new(&fleet, &[]).await?;
    fleet.add_backup_stores(7).await?;
    app.onboard_movable("hue").await?;
    app.open_window("hue").await?;
    until("a switchover", TIMEOUT, async || {
        fleet.wait_replicated(GROUP).await?;
        app.expect(&format!("group switchover {GROUP}"), 0, &[]).map(Some)
    })
    .await?;
    let (time, digest) = moment(&app).await?;
    app.admit("hue", 1).await?;
    until("the new timeline in the store", TIMEOUT, async || {
        let segment = switch_wal(&app).await?;
        app.wait_archived(&segment).await?;
        let stored = files_below(&fleet.backup_dir("vn"))?;
        let has = |part: &str| stored.iter().any(|file| file.to_string_lossy().contains(part));
        Ok((has(".history") && has(&format!("/{segment}-"))).then_some(()))
    })
    .await?;
    for member in fleet.members(GROUP) {
        fleet.lose_host(member.name())?;
    }
    let lost = jiff::Timestamp::now();
    app.expect(&format!("group fence {GROUP} --confirm {GROUP}"), 0, &[])?;
    app.expect("backup ls hue", 0, &["a restore may also succeed"])?;

    let history =
        files_below(&fleet.backup_dir("vn"))?.into_iter().find(|file| file.ends_with("00000002.history"));
    let history = history.context("no history file")?;
    fs::rename(&history, history.with_extension("away"))?;
    app.expect(
        &format!("group recover {GROUP} --to eu-1 --confirm {GROUP}"),
        8,
        &["00000002.history is not in the store"],
    )?;
    fs::rename(history.with_extension("away"), &history)?;

    let recover = format!("group recover {GROUP} --to eu-1 --confirm {GROUP} --time");
    app.expect(&format!("{recover} {lost}"), 8, &["no commit after that time; its last commit is at"])?;
    app.expect(&format!("{recover} {time}"), 0, &["hue yes"])?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

/// A PostgreSQL installation whose server runs with an adjustable clock offset.
struct Clock(TempDir);

impl Clock {
    fn new() -> Result<Clock> {
        let real =
            std::env::var_os("REEVE_TEST_PG_BIN").unwrap_or_else(|| "/usr/lib/postgresql/15/bin".into());
        let (root, real) = (open_folder()?, Path::new(&real));
        let (bin, file) = (root.path().join("bin"), root.path().join("clock"));
        fs::create_dir(&bin)?;
        symlink(real.with_file_name("lib"), root.path().join("lib"))?;
        for program in fs::read_dir(real)? {
            let program = program?;
            if program.file_name() != "postgres" {
                symlink(program.path(), bin.join(program.file_name()))?;
            }
        }
        let wrapper = format!(
            "#!/bin/sh\nLD_PRELOAD={} FAKETIME_TIMESTAMP_FILE={} FAKETIME_CACHE_DURATION=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 exec {}/postgres \"$@\"\n",
            libfaketime()?.display(),
            file.display(),
            real.display()
        );
        write(&file, "+0")?;
        write(&bin.join("postgres"), &wrapper)?;
        Ok(Clock(root))
    }

    /// Sets the offset, and waits until libfaketime's cache of the old offset has expired in every process.
    async fn set(&self, offset: &str) -> Result<()> {
        write(&self.0.path().join("clock"), offset)?;
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        Ok(())
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    fs::set_permissions(&new, Permissions::from_mode(0o755))?;
    Ok(fs::rename(new, path)?)
}
