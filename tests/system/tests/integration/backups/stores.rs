//! Checks that `backup store add` tests a store before adding it, and that a second store can keep a copy of the first.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::until;
use reeve_support::s3::{Options, Server};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, files_below, s3_flags, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_store_is_checked_and_its_copy_survives_the_loss_of_the_store() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let (first, copy) = (folder(&app, "first", 0o755)?, folder(&app, "copy", 0o755)?);
    app.expect(&format!("backup store add {} --region vn", first.display()), 0, &[GROUP, "passed"])?;
    refuses_what_cannot_work(&app, &first).await.context("refusals")?;
    copy_outlives_the_first(&app, &first, &copy.display().to_string(), &copy).await?;
    loops_have_run(&app)?;
    drop(app);
    fleet.shutdown().await
}

async fn refuses_what_cannot_work(app: &Hospitals<'_>, first: &Path) -> Result<()> {
    let server = Server::start(Options::default()).await?;
    let flags = bucket_flags(app, &server)?;
    let careless = Server::start(Options { ignores_conditions: true, ..Options::default() }).await?;
    fs::create_dir(server.folder().with_file_name("with.dots"))?;
    symlink(first, app.file("alias"))?;
    let cases = [
        (app.file("absent"), "is not a folder on this host"),
        (format!("{} --copy-of vn", app.file("alias")), "the same place as store vn"),
        (format!("s3://backups/vn {}", bucket_flags(app, &careless)?), "ignores conditional writes"),
        (format!("s3://with.dots/vn {flags}"), "a dot in its name"),
        // This folder is refused whether or not the agent runs as root. As root, the agent can write to the folder,
        // but PostgreSQL's user cannot enter it. As any other user, the agent itself cannot write.
        (folder(app, "closed", 0o500)?.display().to_string(), "Permission denied"),
    ];
    for (store, why) in cases {
        app.expect(&format!("backup store add {store} --region vn --name new"), 1, &[GROUP, why])?;
    }
    let stores = stores(app).await?;
    ensure!(stores.len() == 1 && stores[0].current, "{stores:?}");
    until("the deletion of the test files from the store", TIMEOUT, async || {
        let is_test = |file: &PathBuf| file.to_string_lossy().contains("/check-");
        Ok((!files_below(first)?.iter().any(is_test)).then_some(()))
    })
    .await
}

/// Adds a second store as a copy of `first`, and checks that restores still work after `first` is lost. `target` is
/// the copy's location as passed to `store add`. `copy` is the folder that contains the copy's files.
pub(super) async fn copy_outlives_the_first(
    app: &Hospitals<'_>,
    first: &Path,
    target: &str,
    copy: &Path,
) -> Result<()> {
    let expired = app.back_up("hue").await?;
    app.expect("audit checkpoint", 0, &[])?;
    let marker = "deleted/t_000000000001";
    fs::create_dir(first.join("deleted"))?;
    fs::write(first.join(marker), "the marker of a tenant that was deleted before the copy was added")?;
    app.expect(&format!("backup store add {target} --region vn --name far --copy-of vn"), 0, &["passed"])?;
    app.open_window("hue").await?;
    until("the first base backup to be copied", TIMEOUT, async || {
        pgbackrest(app, "copy-to", "info").await.map(|info| info.contains("full backup").then_some(()))
    })
    .await?;
    // Take a base backup by hand, because the agent will not take another until a day later.
    pgbackrest(app, "archive", "backup --type=diff --exclude=log/ --exclude=reeve_server.key").await?;
    app.admit("hue", 1).await?;
    let (backed_up, backup) = (app.digest("hue").await?, app.back_up("hue").await?);
    app.admit("hue", 1).await?;
    let (time, at_time) = (app.now().await?, app.digest("hue").await?);
    app.admit("hue", 1).await?;
    let segment = app.as_superuser("postgres", "SELECT pg_walfile_name(pg_switch_wal() - 1)").await?;
    let holds = |part: &str| {
        Ok::<_, anyhow::Error>(files_below(copy)?.iter().any(|f| f.to_string_lossy().contains(part)))
    };
    until("the copy to catch up", TIMEOUT, async || {
        let status = stores(app).await?.into_iter().find_map(|store| store.copy).context("no copy")?;
        ensure!(status.pending_backups + status.pending_archives == 0, "{status:?}");
        ensure!(!status.pending_audit_records && holds(marker)?, "{status:?}");
        ensure!(pgbackrest(app, "copy-to", "info").await?.contains("diff backup"), "{status:?}");
        Ok(holds(&format!("{segment}-"))?.then_some(()))
    })
    .await?;

    ensure!(holds(&expired.id)?);
    let shorten = "backup policy hue --daily 0 --weekly 0 --monthly 0";
    app.expect(&format!("{shorten} --dry-run"), 0, &["of 1 tenant would be deleted: hue"])?;
    app.expect(shorten, 4, &["--accept-backup-loss"])?;
    app.expect(&format!("{shorten} --accept-backup-loss"), 0, &[])?;
    until("expiry", TIMEOUT, async || Ok((app.list("hue").await?.backups.len() == 1).then_some(()))).await?;
    ensure!(!holds(&expired.id)?, "the expired backup is still in the copy");
    app.expect("backup policy hue --daily 7", 0, &[])?;

    app.expect("audit checkpoint", 0, &[])?;
    let search = "audit search --tenant hue --log postgres --action create --limit 0";
    let audited = app.expect(search, 0, &["patient"])?;
    let before = files_below(copy)?;
    fs::rename(first, first.with_extension("lost"))?;
    fs::create_dir(first)?;
    app.expect(&format!("restore hue --backup {} --confirm hue", backup.id), 0, &[])?;
    app.expect_digest("hue", &backed_up).await?;
    app.expect(&format!("restore hue --time {time} --confirm hue"), 0, &[])?;
    app.expect_digest("hue", &at_time).await?;
    let listed = app.list("hue").await?.backups;
    let in_copy: Vec<_> = listed.iter().filter(|backup| backup.store == "far").collect();
    ensure!(in_copy.len() == 1 && holds(&in_copy[0].id)?, "{listed:?}");
    ensure!(before.iter().all(|file| file.exists()), "the copy lost files");

    app.expect("backup store rm vn --force", 0, &[])?;
    let found = app.expect(search, 0, &[])?;
    // The output is one line, in which each record is followed by the next one's time.
    let mut records = audited.split("Z hue ").skip(1).filter_map(|record| record.rsplit_once(' '));
    let has_all = records.clone().count() > 10 && records.all(|(record, _)| found.contains(record));
    ensure!(has_all && !found.contains("was removed"), "{audited}\n{found}");
    app.expect("audit checkpoint", 0, &[])?;
    app.expect(&format!("audit verify {}", copy.display()), 0, &[])?;
    ensure!(app.back_up("hue").await?.store == "far");
    app.expect(&format!("backup verify hue {}", backup.id), 0, &[]).map(drop)
}

fn loops_have_run(app: &Hospitals<'_>) -> Result<()> {
    let status = app.admin.json("cluster status", 0)?;
    let loops = status["nodes"][0]["loops"].as_array().context("no loops")?;
    ensure!(loops.iter().all(|one| one["failures"] == 0), "{loops:?}");
    for name in ["audit_copies", "backups", "gauges", "webhooks"] {
        ensure!(loops.iter().any(|one| one["name"] == name && one["last_run_time"] != ""), "{loops:?}");
    }
    Ok(())
}

/// Runs pgBackRest as PostgreSQL's user, with one of the agent's configurations.
pub async fn pgbackrest(app: &Hospitals<'_>, config: &str, args: &str) -> Result<String> {
    let data_dir = app.as_superuser("postgres", "SHOW data_directory").await?;
    let owner = fs::metadata(&data_dir)?;
    let mut command = tokio::process::Command::new("pgbackrest");
    command.arg(format!("--config={data_dir}.reeve/{config}/pgbackrest.conf"));
    // Imitate release 0.4 on a host east of Greenwich: base backups get labels that are later than UTC.
    command.env("TZ", "UTC-7").arg("--stanza=reeve").args(args.split(' '));
    let output = command.uid(owner.uid()).gid(owner.gid()).output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn folder(app: &Hospitals<'_>, name: &str, mode: u32) -> Result<PathBuf> {
    let path = app.fleet.dir().join(name);
    fs::create_dir(&path)?;
    fs::set_permissions(&path, Permissions::from_mode(mode))?;
    Ok(path)
}

/// Returns the flags for connecting to the bucket. The endpoint uses `localhost`, because pgBackRest before 2.53
/// cannot verify a certificate for an IP address.
pub(super) fn bucket_flags(app: &Hospitals<'_>, server: &Server) -> Result<String> {
    let flags = s3_flags(app, &server.endpoint().replace("127.0.0.1", "localhost"))?;
    Ok(format!("{flags} --ca-file {}", server.ca_file().display()))
}

async fn stores(app: &Hospitals<'_>) -> Result<Vec<v1::Store>> {
    let listed = app.fleet.api().backups().list_stores(v1::ListStoresRequest::default()).await?;
    Ok(listed.into_inner().stores)
}
