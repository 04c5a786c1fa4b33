//! Restores a lost group's entire server with real pgBackRest: onto an empty group, or into a folder without a
//! registry.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::backups::fixture::{GROUP, Hospitals, files_below, small_fleet};
use crate::fixtures::reeve_program;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases");
const TARGET: &str = "eu-1";
/// Returns the path of a table's data file. A physical restore keeps the path, whereas loading a dump would change it.
const FILE: &str = "SELECT pg_relation_filepath('patient')";
const TICKET: &str = "SELECT nextval('public.ticket')";
pub const PATIENTS: &str = "SELECT count(*) FROM patient";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_server_is_restored_to_a_point_in_time() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let app = Hospitals::new(&fleet, &[]).await?;
    fleet.add_backup_stores(7).await?;
    for slug in ["hue", "vinh", "gone"] {
        app.onboard_movable(slug).await?;
    }
    app.open_window("hue").await?;
    // Create an unlogged sequence and table. They are not in the base backup, so only WAL replay can restore them.
    let database = app.database("hue")?;
    let sequence =
        format!("SET ROLE {database}_ddl; CREATE UNLOGGED SEQUENCE ticket; CREATE UNLOGGED TABLE draft ()");
    app.as_superuser(&database, &sequence).await?;
    let mut expected = Vec::new();
    for slug in ["hue", "vinh"] {
        expected.push((slug, app.digest(slug).await?, app.sql(slug, FILE).await?));
    }
    let time = app.now().await?;
    app.sql("hue", "DELETE FROM patient WHERE id > 7").await?;
    let (later, wiped) = (app.now().await?, app.digest("hue").await?);
    // End the segment, so that replay has a commit to stop at when the next segment is missing.
    let switch = "SELECT pg_walfile_name(pg_switch_wal() - 1)";
    app.as_superuser("postgres", switch).await?;
    app.expect("secret rotate vinh --leaked", 0, &[])?;
    app.expect("tenant delete gone --no-backup --confirm gone", 0, &[])?;
    let before_last = app.as_superuser("postgres", switch).await?;
    app.wait_archived(&before_last).await?;
    app.onboard_movable("late").await?;
    app.wait_archived(&app.as_superuser("postgres", switch).await?).await?;
    fleet.lose_host(GROUP)?;
    app.expect(&format!("group fence {GROUP} --confirm {GROUP}"), 0, &[])?;

    restores_without_a_registry(&app, &time).context("offline")?;

    let recover = format!("group recover {GROUP} --to {TARGET} --confirm {GROUP}");
    let wal = files_below(&fleet.backup_dir("vn").join("instances"))?;
    let hidden = wal.iter().find(|file| file.to_string_lossy().contains(&format!("/{before_last}-")));
    let (hidden, aside) = (hidden.context("no such segment")?, fleet.dir().join("segment"));
    fs::rename(hidden, &aside)?;
    app.expect(&recover, 8, &["WAL_MISSING", &before_last, "--time 20"])?;
    fs::rename(&aside, hidden)?;

    let recover = format!("{recover} --time");
    app.expect(&format!("{recover} 2020-01-01T00:00:00Z"), 2, &["not in the WAL archive"])?;
    let recover = format!("{recover} {time}");
    app.expect(&format!("{recover} --dry-run"), 4, &["hue no server", "after that time"])?;
    let target = fleet.postgres(TARGET)?;
    target.ask("postgres", "CREATE DATABASE reports").await?;
    app.expect(&recover, 8, &["SERVER_NOT_EMPTY", "reports", "was not restored"])?;
    target.ask("postgres", "DROP DATABASE reports").await?;

    // With `--no-wait`, the command exits before anything is restored. The recovery must continue in the background.
    app.expect(&format!("{recover} --no-wait"), 0, &["is running"])?;
    let progress = format!("group progress {GROUP}");
    app.eventually(&progress, |found| found["end_time"] != "").await?;
    app.expect(
        &progress,
        0,
        &[
            "hue done server",
            "vinh done server",
            "late refused",
            "hue unlogged tables come back empty: public.draft",
            "hue unlogged sequences start over: public.ticket",
        ],
    )?;
    for (slug, digest, file) in expected {
        app.expect_digest(slug, &digest).await?;
        app.expect_sql(slug, FILE, &file).await?;
        app.admit(slug, 1).await?;
    }
    // The unlogged sequence skips ahead from its start.
    ensure!(target.ask(&database, TICKET).await? == "1000001");
    let left = "SELECT count(*), (SELECT count(*) FROM pg_roles WHERE rolname ~ '^t_') FROM pg_database WHERE datname ~ '^t_'";
    let left = target.ask("postgres", left).await?;
    ensure!(left == "2|10", "databases and roles: {left}");

    let delete = "tenant delete late --no-backup --confirm late";
    app.expect(&format!("{delete} --dry-run"), 0, &["lost group"])?;
    app.expect(delete, 0, &["abandons late"])?;
    app.onboard("eu", &["late"]).await?;
    app.expect("isolation scan --all", 0, &[])?;
    // The group was recovered to `time`, but its old archive also covers `later`. A restore to `later` must work,
    // even though the lost group sent its last report to the registry before `later`.
    app.expect(&format!("restore hue --time {later} --as hue-later"), 0, &[])?;
    app.expect_digest("hue-later", &wiped).await?;
    app.open_window("hue").await?;
    app.expect(&format!("group cancel {GROUP}"), 0, &["ended at"])?;
    let alerts = app.admin.json("alert ls", 0)?.to_string();
    ensure!(!alerts.contains("LOG_LOST"), "{alerts}");
    drop(app);
    fleet.shutdown().await
}

fn restores_without_a_registry(app: &Hospitals<'_>, time: &str) -> Result<()> {
    let (folder, store) = (open_folder()?, app.fleet.backup_dir("vn"));
    let key = app.fleet.dir().join("root.key");
    let command = |key: &Path, rest: &str| {
        format!("backup restore-server {} --root-key {} {rest}", store.display(), key.display())
    };
    let out = |name: &str| folder.path().join(name);
    let into = |name: &str| format!("{GROUP} --out {}", out(name).display());
    app.expect(&command(&key, "vn-1"), 0, &["vn-1 vn-1."])?;
    app.expect(&command(&key, "vn-1 --print-config"), 0, &["repo1-cipher-pass="])?;
    app.expect(&command(&key, "vn-9 --print-config"), 3, &["no WAL archive"])?;
    fs::write(out("wrong.key"), "07".repeat(32))?;
    app.expect(&command(&out("wrong.key"), &into("then")), 1, &["root.key"])?;
    ensure!(!out("then").exists(), "a failed restore left its folder");

    let hue = app.database("hue")?;
    for (name, flags, patients) in
        [("then", format!("--time {time}"), "100"), ("last", "--time latest".to_owned(), "7")]
    {
        let restored = app.admin.json(&command(&key, &format!("{} {flags}", into(name))), 0)?;
        ensure!(restored["wal_missing"] == false && !out(name).join("pgbackrest.conf").exists());
        ensure!(ask(&restored, &hue, PATIENTS)? == patients, "{restored}");
        ensure!(ask(&restored, &hue, TICKET)? == "1", "{restored}");
        let unlogged = format!("unlogged tables of {hue} come back empty: public.draft");
        ensure!(restored["warnings"] == serde_json::json!([unlogged]), "{restored}");
    }
    app.expect(&command(&key, &into("last")), 2, &["cannot be created"])?;
    ensure!(out("last/data/PG_VERSION").exists());
    Ok(())
}

#[test]
fn the_wal_archive_of_release_0_1_is_restored() -> Result<()> {
    restore_release("32243215", "root.key", "t_63d21e40ccb5")
}

#[test]
fn the_wal_archive_of_release_0_2_is_restored() -> Result<()> {
    restore_release("a5b9de59", "recovery.key", "t_8a147446969a")
}

#[test]
fn the_wal_archive_of_release_0_3_is_restored() -> Result<()> {
    restore_release("36594f30", "recovery.key", "t_5371d00fbb73")
}

#[test]
fn the_wal_archive_of_release_0_4_is_restored() -> Result<()> {
    restore_release("c2ad7153", "recovery.key", "t_e71241491e77")
}

fn restore_release(commit: &str, key: &str, database: &str) -> Result<()> {
    let folder = open_folder()?;
    let run = |program: &Path, args: &[&str]| {
        let output = Command::new(program).args(args).current_dir(folder.path()).output()?;
        ensure!(output.status.success(), "{program:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    run("tar".as_ref(), &["-xzf", &format!("{RELEASES}/{commit}.tar.gz")])?;
    run("chmod".as_ref(), &["-R", "a+rX", "store"])?;
    let time = fs::read_to_string(folder.path().join("time-with-150-rows"))?;
    let command = ["backup", "restore-server", "store", "vn-1", "--root-key", key, "-o", "json"];
    let restore = |flags: &[&str]| -> Result<Value> {
        Ok(serde_json::from_slice(&run(reeve_program(), &[&command, flags].concat())?)?)
    };
    for (flags, rows) in [(&["--out", "last"][..], "170"), (&["--out", "then", "--time", time.trim()], "150")]
    {
        let restored = restore(flags)?;
        ensure!(ask(&restored, database, "SELECT count(*) FROM note")? == rows, "{restored}");
    }
    let wal = files_below(&folder.path().join("store/instances"))?;
    let is_eighth = |file: &&PathBuf| file.to_string_lossy().contains("/000000010000000000000008-");
    let eighth = wal.iter().find(is_eighth).context("no such segment")?;
    fs::rename(eighth, folder.path().join("away"))?;
    let mut at_gap = Command::new(reeve_program());
    let at_gap = at_gap.args(command).args(["--out", "gap"]).current_dir(folder.path()).output()?;
    let restored: Value = serde_json::from_slice(&at_gap.stdout)?;
    ensure!(at_gap.status.code() == Some(10) && restored["wal_missing"] == true, "{at_gap:?}");
    ensure!(folder.path().join("gap/data/PG_VERSION").exists());
    let error = restore(&[
        "--out",
        "later",
        "--time",
        &(time.trim().parse::<jiff::Timestamp>()? + jiff::SignedDuration::from_secs(120)).to_string(),
    ])
    .unwrap_err();
    ensure!(error.to_string().contains("no commit after that time"), "{error}");
    Ok(())
}

/// Creates a temporary folder that PostgreSQL's user can enter.
pub fn open_folder() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
    Ok(folder)
}

/// Runs a query in single-user mode on a restored server, and returns the first value. `restored` is the JSON output
/// of `backup restore-server`.
pub fn ask(restored: &Value, database: &str, sql: &str) -> Result<String> {
    let path = |field: &str| restored[field].as_str().map(Path::new).context("no path");
    let owner = fs::metadata(path("data_dir")?)?;
    let mut postgres = Command::new(path("bin_dir")?.join("postgres"));
    postgres.args(["--single", "-D"]).arg(path("data_dir")?).arg(database);
    postgres.uid(owner.uid()).gid(owner.gid()).current_dir("/");
    let mut child = postgres.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    writeln!(child.stdin.take().context("no input")?, "{sql}")?;
    let output = String::from_utf8(child.wait_with_output()?.stdout)?;
    let value = output.split_once(" = \"").and_then(|(_, rest)| rest.split_once('"'));
    Ok(value.with_context(|| format!("no row: {output}"))?.0.to_owned())
}
