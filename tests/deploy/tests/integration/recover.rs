//! Tests `reeve recover --dir` after the loss of a machine that `reeve setup --dir` has set up.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, program};
use reeve_support::s3::{BUCKET, Options, Server};
use serde_json::Value;
use tempfile::TempDir;

use crate::fixture::service::postmaster;
use crate::fixture::{list, run, text, wait};
use crate::setup::User;

/// Each tenant, sorted by slug, and its number of rows.
const TENANTS: [(&str, u32); 2] = [("bach-mai", 250), ("cho-ray", 100)];

#[test]
fn one_command_brings_every_tenant_back_from_a_moved_store() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up_machine(&user, "store")?;
    user.ok("group config set local-1 timezone=Asia/Ho_Chi_Minh")?;
    let ids = create_tenants(&user)?;

    // While the old machine runs, a recovery lists the tenants but refuses to begin.
    let (port, new_machine) = machine()?;
    let elsewhere = new_machine.replace("--dir home", "--dir other");
    let too_early = format!("recover store --key-file pasted.key {elsewhere}");
    wait_for_registry_backup(&user, &too_early)?;
    user.fails(&too_early, 4, "an old registry node")?;
    ensure!(!at("other").exists());

    // These rows are newer than the base backup. They also lie beyond the end of the WAL archive as recorded in the
    // registry's backup.
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;
    fs::rename(at("store"), at("Moved"))?;

    let recover = format!("recover Moved --key-file pasted.key {new_machine}");
    let expected = user.json(&format!("{recover} --dry-run"))?;
    ensure!(states(&expected) == ["expected"; 2] && !at("home").exists(), "{expected}");
    // The first run fails after the registry is restored and the lost group is fenced.
    fs::create_dir_all(at("home/reeve-agent.log"))?;
    user.fails(&recover, 1, "reeve-agent.log")?;
    fs::remove_dir(at("home/reeve-agent.log"))?;
    let report = user.json(&recover)?;
    ensure!(states(&report) == ["recovered"; 2] && report["group"] == "local-2", "{report}");
    ensure!(
        list(&report["tenants"]).all(|row| row["method"] == "server" && row["data_time"] != ""),
        "{report}"
    );
    ensure!(user.json(&recover)?["tenants"] == report["tenants"], "a second run changed the report");

    let portal = format!(
        "--nodes 127.0.0.1:{port} --ca portal/root.crt --cert portal/client.crt --key portal/client.key"
    );
    for ((slug, rows), id) in TENANTS.into_iter().zip(ids) {
        has_rows(&user, slug, rows)?;
        ensure!(sql(&user, slug, "SHOW timezone")? == "Asia/Ho_Chi_Minh");
        let found = user.json(&format!("resolve {slug}.example {portal}"))?;
        ensure!(found["tenant_id"] == id && found["group"] == "local-2", "{found}");
    }

    // Backups of every kind go to the store's new location.
    user.ok("backup create cho-ray")?;
    wait("the new group's base backup", || window_is_open(&user))?;
    let cluster_id = user.json("cluster status")?["cluster_id"].take();
    wait("a backup of the new registry", || {
        let mut names = fs::read_dir(at("Moved/registry"))?.flatten().map(|entry| entry.file_name());
        names.find(|name| name.to_string_lossy().contains(text(&cluster_id))).context("none yet")
    })?;
    wait("the new agent's audit records", || Ok(fs::metadata(at("Moved/audit/members/local-2"))?))?;
    ensure!(!at("store").exists(), "something was written to the store's old path");
    Ok(())
}

#[test]
fn a_rehearsal_writes_to_no_store_and_a_recovery_only_to_the_one_that_it_was_given() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up_with_a_second_copy(&user)?;
    let receiver = TcpListener::bind("127.0.0.1:0")?;
    user.ok(&format!("allowed-host add {}", receiver.local_addr()?))?;
    create_tenants(&user)?;
    user.ok(&format!("webhook add billing --url http://{}/", receiver.local_addr()?))?;
    user.ok("cluster snapshot save late.snapshot")?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    // This backup is newer than the archive, so the rehearsal restores both a server and a backup.
    fill(&user, "cho-ray", 101)?;
    user.ok("backup create cho-ray")?;

    fs::create_dir(at("practice"))?;
    let rehearse = "recover store --key-file pasted.key --snapshot late.snapshot --rehearse --dir practice";
    let contexts = fs::read(at("config/config.toml"))?;
    let report = user.json(rehearse)?;
    ensure!(states(&report) == ["recovered"; 2] && report["rehearsal_ms"].is_u64(), "{report}");
    ensure!(fs::read_dir(at("practice"))?.next().is_none(), "the rehearsal left files");
    ensure!(fs::read(at("config/config.toml"))? == contexts, "the rehearsal changed the contexts");
    has_rows(&user, "cho-ray", 101)?;

    // With production out of reach, only a rehearsal or a recovery can change a file or call the webhook.
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;
    receiver.set_nonblocking(true)?;
    while receiver.accept().is_ok() {}
    let files = |store: &str| run(Command::new("find").arg(at(store)).args(["-printf", "%p %s %T@ %U\n"]));
    let before = [files("store")?, files("offsite")?];
    ensure!(states(&user.json(rehearse)?) == ["recovered"; 2]);
    ensure!([files("store")?, files("offsite")?] == before, "the rehearsal changed a store");

    run(Command::new("cp").arg("-a").args([at("store"), at("copied")]))?;
    let report = user
        .json(&format!("recover copied --key-file pasted.key --snapshot late.snapshot {}", machine()?.1))?;
    has_rows(&user, "cho-ray", 101)?;
    user.ok("tenant delete bach-mai --confirm bach-mai")?;
    wait("the refusal to copy", || {
        ensure!(user.ok("backup store ls")?.contains("may still use it"));
        Ok(())
    })?;
    ensure!([files("store")?, files("offsite")?] == before, "the recovery changed production's stores");
    ensure!(receiver.accept().is_err(), "production's webhook was called");

    for advice in ["reeve backup store add ", "reeve webhook replay "] {
        let mut steps = list(&report["notes"]).flat_map(|note| text(&note["next"]).lines());
        user.ok(steps.find(|next| next.starts_with(advice)).context(advice)?.trim_start_matches("reeve "))?;
    }
    wait("the copy to go on", || {
        ensure!(files("offsite")? != before[1]);
        Ok(())
    })?;
    wait("the webhook to be called", || Ok(receiver.accept().map(drop)?))
}

#[test]
fn an_old_snapshot_of_the_store_is_refused_while_its_copy_has_newer_rows() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    let (options, [_, last]) = lose_a_machine_with_a_second_copy(&user)?;
    let recover = |store: &str| format!("recover {store} --key-file pasted.key {options}");
    segments_from(&at("store"), &last)?.iter().try_for_each(fs::remove_file)?;

    user.fails(&recover("store"), 4, "offsite has newer WAL or backups")?;
    ensure!(!at("home").exists());
    let accepted = user.json(&format!("{} --accept-older-rows --dry-run", recover("store")))?;
    ensure!(accepted["notes"].to_string().contains("offsite has newer WAL"), "{accepted}");
    fs::rename(at("store"), at("gone"))?;
    let report = user.json(&recover("offsite"))?;
    ensure!(report["notes"].to_string().contains("not checked: whether file://"), "{report}");
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
    }
    Ok(())
}

#[test]
fn a_copy_that_lags_does_not_stand_in_for_a_damaged_segment() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    let (options, [earlier, last]) = lose_a_machine_with_a_second_copy(&user)?;
    let recover = format!("recover store --key-file pasted.key {options}");
    segments_from(&at("offsite"), &last)?.iter().try_for_each(fs::remove_file)?;
    let damaged = segments_from(&at("store"), &earlier)?.remove(0);
    fs::write(&damaged, "damaged")?;

    let output = user.command(&format!("{recover} -o json"))?.output()?;
    let failed: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(!output.status.success() && states(&failed) == ["not_recovered"; 2], "{failed}");
    let row = &failed["tenants"][0];
    ensure!(
        text(&row["error"]).contains("copy's intact files") && text(&row["next"]).contains("--time"),
        "{row}"
    );
    fs::write(&damaged, fs::read(&segments_from(&at("offsite"), &earlier)?[0])?)?;
    ensure!(states(&user.json(&recover)?) == ["recovered"; 2]);
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
    }
    Ok(())
}

#[test]
fn the_copy_stands_in_for_a_last_segment_with_a_few_wrong_bytes() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    let (_, [_, last]) = lose_a_machine_with_a_second_copy(&user)?;
    for store in ["store", "offsite"] {
        segments_from(&at(store), &last)?.iter().skip(1).try_for_each(fs::remove_file)?;
    }
    let file = segments_from(&at("store"), &last)?.remove(0);
    let reached = || -> Result<Vec<Value>> {
        let report = user.json("recover store --key-file pasted.key --rehearse --dir .")?;
        Ok(list(&report["tenants"]).map(|row| row["data_time"].clone()).collect())
    };
    let (expected, intact) = (reached()?, fs::read(&file)?);
    // The file is encrypted, so the bytes decrypt to noise. That can give a bad record, a wrong size or a format error.
    for offset in [200, intact.len() / 2] {
        let mut damaged = intact.clone();
        damaged[offset..offset + 8].fill(b'X');
        fs::write(&file, damaged)?;
        ensure!(reached()? == expected, "damage at byte {offset} has cost commits");
    }
    Ok(())
}

#[test]
fn a_newer_backup_with_a_damaged_manifest_is_named() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up(&user)?;
    user.ok("backup create cho-ray")?;
    user.ok("cluster snapshot save early.snapshot")?;
    let manifests = || run(Command::new("find").arg(at("store/tenants")).args(["-name", "manifest"]));
    let before = manifests()?;
    user.ok("backup create cho-ray")?;
    for path in manifests()?.lines().filter(|path| !before.contains(path)) {
        let mut bytes = fs::read(path)?;
        *bytes.last_mut().context("an empty manifest")? ^= 1;
        fs::write(path, bytes)?;
    }
    let dry_run = "recover store --key-file pasted.key --snapshot early.snapshot --dry-run --dir home";
    let report = user.json(dry_run)?;
    ensure!(report["notes"].to_string().contains("of cho-ray is damaged"), "{report}");
    Ok(())
}

/// Returns the options for a new machine, and two WAL segments that `store` and `offsite` both have. Each segment has
/// commits, and the second has most of the tenants' rows.
fn lose_a_machine_with_a_second_copy(user: &User) -> Result<(String, [String; 2])> {
    set_up_with_a_second_copy(user)?;
    create_tenants(user)?;
    let (_, options) = machine()?;
    let elsewhere = options.replace("--dir home", "--dir other");
    archive_wal(user, "instances")?;
    for rows in 1..3 {
        fill(user, "cho-ray", rows)?;
    }
    let earlier = archive_wal(user, "instances")?;
    for (slug, rows) in TENANTS {
        fill(user, slug, rows)?;
    }
    let last = archive_wal(user, "instances")?;
    for store in ["store", "offsite"] {
        for segment in [&earlier, &last] {
            wait_for_segment(&user.0.join(store), "instances", segment)?;
        }
        wait_for_registry_backup(user, &format!("recover {store} --key-file pasted.key {elsewhere}"))?;
    }
    destroy(&user.0.join("home"))?;
    fs::remove_dir_all(user.0.join("config"))?;
    Ok((options, [earlier, last]))
}

/// Sets up a machine whose store `store` has the copy `offsite`.
fn set_up_with_a_second_copy(user: &User) -> Result<()> {
    set_up_machine(user, "store")?;
    fs::create_dir(user.0.join("offsite"))?;
    fs::set_permissions(user.0.join("offsite"), Permissions::from_mode(0o777))?;
    user.ok("backup store add offsite --region local --name offsite --copy-of local").map(drop)
}

/// The files of this WAL segment and of all later ones, in order.
fn segments_from(store: &Path, segment: &str) -> Result<Vec<PathBuf>> {
    let all = run(Command::new("find").arg(store).args(["-path", "*/archive/reeve/*.zst"]))?;
    let mut files: Vec<PathBuf> =
        all.lines().filter(|file| file.rsplit('/').next() >= Some(segment)).map(PathBuf::from).collect();
    files.sort();
    Ok(files)
}

#[test]
fn tenants_survive_a_second_machine_loss_before_the_new_group_has_backups() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up(&user)?;
    let (_, options) = machine()?;
    let recover = format!("recover store --key-file pasted.key {options}");
    wait_for_registry_backup(&user, &recover.replace("--dir home", "--dir other"))?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;
    let before_first_loss = backup_folders(&at("store"));

    let report = user.json(&recover)?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;
    ensure!(states(&report) == ["recovered"; 2] && report["group"] == "local-2", "{report}");
    // Remove whatever the new group has had time to back up, so that only the first group's archive has the rows.
    for folder in backup_folders(&at("store")) {
        if !before_first_loss.contains(&folder) {
            fs::remove_dir_all(folder)?;
        }
    }

    let report = user.json(&recover)?;
    ensure!(states(&report) == ["recovered"; 2] && report["group"] == "local-3", "{report}");
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
    }

    // The agents of the lost groups must not cause an `AgentSilent` alert. That alert has a grace period, so stop the
    // new agent and wait for its alert. The lost agents have been silent for longer, so any alert about them would be
    // open by then.
    let agent = fs::read_to_string(at("home/reeve-agent.pid"))?;
    run(Command::new("sh").args(["-c", &format!("kill {}", agent.trim())]))?;
    let problems = wait("the alert about the stopped agent", || {
        let problems = server_problems(&user)?;
        let is_alert = |what: &String| what.starts_with("AgentSilent") && what.contains("local-3");
        ensure!(problems.iter().any(is_alert), "{problems:?}");
        Ok(problems)
    })?;
    ensure!(problems.iter().all(|what| what.contains("local-3")), "a lost group is reported: {problems:?}");
    Ok(())
}

#[test]
fn after_a_gap_in_the_wal_the_suggested_command_recovers_the_tenants() -> Result<()> {
    recover_as_suggested(WalFault::Gap)
}

#[test]
fn after_a_truncated_last_segment_the_suggested_command_recovers_the_tenants() -> Result<()> {
    recover_as_suggested(WalFault::TruncatedEnd)
}

enum WalFault {
    Gap,
    TruncatedEnd,
}

fn recover_as_suggested(fault: WalFault) -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up(&user)?;
    let (_, options) = machine()?;
    let recover = format!("recover store --key-file pasted.key {options}");
    wait_for_registry_backup(&user, &recover.replace("--dir home", "--dir other"))?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    // Archive two segments with one extra commit each. The second segment is deleted or truncated below. The failed
    // recovery then suggests a time that also excludes the last commit of the first segment.
    for _ in 0..2 {
        sql(&user, "cho-ray", "SELECT txid_current()")?;
        archive_wal(&user, "instances")?;
    }
    let segments =
        run(Command::new("find").arg(at("store/instances")).args(["-path", "*/archive/reeve/*.zst"]))?;
    let last = segments.lines().max().context("no segment")?;
    if matches!(fault, WalFault::Gap) {
        fill(&user, "cho-ray", 1_000)?;
        archive_wal(&user, "instances")?;
    }
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;

    let failing = |words: &str| -> Result<Value> {
        let output = user.command(&format!("{words} -o json"))?.output()?;
        ensure!(output.status.code() == Some(1), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(states(&report) == ["not_recovered"; 2], "{report}");
        Ok(report)
    };
    match fault {
        WalFault::Gap => {
            fs::remove_file(last)?;
            let expected = failing(&format!("{recover} --dry-run"))?;
            ensure!(text(&expected["tenants"][0]["error"]).contains("lacks the segment"), "{expected}");
        }
        WalFault::TruncatedEnd => {
            let intact = fs::read(last)?;
            fs::write(last, &intact[..intact.len() / 2])?;
        }
    }
    let failed = failing(&recover)?;
    let mut choices = text(&failed["tenants"][1]["next"]).lines();
    let advised = choices.find_map(|line| line.split_once(": reeve ")).context("no command is advised")?.1;
    user.ok(advised)?;
    // Repeat the command. This run has no tenants left to recover, and its record in the registry replaces the record
    // of the previous run.
    user.ok(advised)?;
    let report = user.json(&recover)?;
    ensure!(states(&report) == ["recovered"; 2], "{report}");
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
    }
    let mut steps = list(&report["notes"]).map(|note| text(&note["next"]));
    let revoke = steps.find(|next| next.starts_with("reeve principal revoke")).context("no revocation")?;
    user.ok(revoke.trim_start_matches("reeve "))?;
    Ok(())
}

#[test]
fn tenants_missing_from_the_registry_backup_are_listed_and_can_be_reclaimed() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up_machine(&user, "store")?;
    user.ok("cluster snapshot save early.snapshot")?;
    let ids = create_tenants(&user)?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;

    let (_, options) = machine()?;
    let report =
        user.json(&format!("recover store --key-file pasted.key --snapshot early.snapshot {options}"))?;
    ensure!(states(&report).is_empty() && report["archive_listed"] == true, "{report}");
    ensure!(list(&report["unknown_databases"]).count() == TENANTS.len(), "{report}");
    for ((slug, rows), id) in TENANTS.into_iter().zip(ids) {
        ensure!(list(&report["unknown_databases"]).any(|one| one["database"] == id), "{report}");
        user.ok(&format!("tenant reclaim {} {slug}", text(&id)))?;
        has_rows(&user, slug, rows)?;
    }
    Ok(())
}

#[test]
fn a_bucket_is_enough_to_recover_every_tenant() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let server = runtime.block_on(Server::start(Options::default()))?;
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    // `archive_wal` looks for the archive in the folder `store`.
    symlink(server.folder(), at("store"))?;
    // Before 2.53, pgBackRest cannot verify a certificate for an IP address.
    let endpoint = server.endpoint().replace("127.0.0.1", "localhost");
    let bucket = |secret_key: PathBuf| {
        format!(
            "s3://{BUCKET}/vn --endpoint {endpoint} --ca-file {} --access-key-file {} --secret-key-file {}",
            server.ca_file().display(),
            server.access_key_file().display(),
            secret_key.display()
        )
    };
    set_up_machine(&user, &bucket(server.secret_key_file()))?;
    create_tenants(&user)?;
    let (_, options) = machine()?;
    let recover =
        |secret_key: PathBuf| format!("recover {} --key-file pasted.key {options}", bucket(secret_key));
    wait_for_registry_backup(&user, &recover(server.secret_key_file()).replace("--dir home", "--dir other"))?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;

    // The lost machines had the bucket's key, so the operator revokes it. The second key is revoked while the
    // recovery is interrupted.
    server.replace_secret_key("second-secret-key")?;
    user.fails(&recover(server.wrong_key_file()), 1, "the store cannot be read")?;
    fs::create_dir_all(at("home/reeve-agent.log"))?;
    user.fails(&recover(server.secret_key_file()), 1, "reeve-agent.log")?;
    fs::remove_dir(at("home/reeve-agent.log"))?;
    server.replace_secret_key("third-secret-key")?;
    let report = user.json(&recover(server.secret_key_file()))?;
    ensure!(states(&report) == ["recovered"; 2], "{report}");
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
    }
    user.ok("backup create cho-ray")?;
    Ok(())
}

pub fn test_folder() -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    // If the test runs as root, PostgreSQL runs as another user, who needs access to this folder.
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    Ok(dir)
}

/// Sets up a machine with the tenants. Returns the tenants' ids.
pub fn set_up(user: &User) -> Result<Vec<Value>> {
    set_up_machine(user, "store")?;
    create_tenants(user)
}

/// Sets up a machine in `home`, copies the root key to `pasted.key`, and creates the schema channel `app`. `store` is
/// the store's URL. For a bucket, the S3 options follow the URL.
pub fn set_up_machine(user: &User, store: &str) -> Result<()> {
    let (_, options) = machine()?;
    let key = user.json(&format!("setup --store {store} {options} --allow-same-disk"))?["root_key"].take();
    let (start, end) = text(&key).split_at(32);
    fs::write(user.0.join("pasted.key"), format!("\u{feff}{start} {end}\r\n"))?;

    fs::create_dir(user.0.join("migrations"))?;
    fs::write(user.0.join("migrations/V1__patients.sql"), "CREATE TABLE patient (number integer);")?;
    user.ok("schema push app migrations")?;
    Ok(())
}

/// Creates the tenants and then the service `portal`, and waits for the first base backup. Returns the tenants' ids.
fn create_tenants(user: &User) -> Result<Vec<Value>> {
    let mut ids = Vec::new();
    for (slug, _) in TENANTS {
        user.ok(&format!("tenant create {slug} --region local --channel app --domain {slug}.example"))?;
        ids.push(user.json(&format!("resolve {slug}"))?["tenant_id"].take());
    }
    user.ok("cluster join-token --role service --name portal --out portal.token")?;
    user.ok("cluster enroll --token-file portal.token --name portal --dir portal")?;
    wait("the first base backup", || window_is_open(user))?;
    Ok(ids)
}

/// Waits until a dry run of `recover` lists the tenants and the service `portal`. The old machine must be running.
fn wait_for_registry_backup(user: &User, recover: &str) -> Result<()> {
    wait("a registry backup with the tenants and the service", || {
        let output = user.command(&format!("{recover} --dry-run -o json"))?.output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(states(&report) == ["expected"; 2] && output.status.success(), "{report}");
        ensure!(list(&report["services"]).any(|service| service == "portal"), "{report}");
        Ok(())
    })
}

/// Inserts the numbers from 1 to `rows` into the tenant's table. Skips numbers that are already there.
pub fn fill(user: &User, tenant: &str, rows: u32) -> Result<()> {
    let missing = format!("SELECT generate_series(1, {rows}) EXCEPT SELECT number FROM patient");
    sql(user, tenant, &format!("INSERT INTO patient {missing}"))?;
    Ok(())
}

pub fn has_rows(user: &User, tenant: &str, rows: u32) -> Result<()> {
    let count = sql(user, tenant, "SELECT count(*) FROM patient")?;
    ensure!(count == rows.to_string(), "{tenant} has {count} rows instead of {rows}");
    Ok(())
}

/// Ends the current WAL segment, and waits until the store has that segment somewhere below the folder `folder`.
/// Returns the segment's name.
pub fn archive_wal(user: &User, folder: &str) -> Result<String> {
    let mut switch = Command::new(program("reeve-agent")?);
    switch.arg("--config").arg(user.0.join("home/agent/agent.toml"));
    switch.args(["psql", "--reason", "test", "--", "-Atq", "-c", "SELECT pg_walfile_name(pg_switch_wal())"]);
    let segment = run(&mut switch)?.lines().last().context("no segment")?.to_owned();
    wait_for_segment(&user.0.join("store"), folder, &segment)?;
    Ok(segment)
}

fn wait_for_segment(store: &Path, folder: &str, segment: &str) -> Result<()> {
    let pattern = format!("*/{folder}/*/{segment}-*.zst");
    wait("the rows in the archive", || {
        let found = run(Command::new("find").arg("-H").arg(store).arg("-path").arg(&pattern))?;
        ensure!(!found.is_empty(), "{segment} is not archived in {folder}");
        Ok(())
    })
}

/// The folders of a store's WAL archives and of its tenants' backups.
fn backup_folders(store: &Path) -> Vec<PathBuf> {
    let mut found = subfolders(&store.join("instances"));
    for tenant in subfolders(&store.join("tenants")) {
        found.extend(subfolders(&tenant));
    }
    found
}

/// Returns an empty list if `folder` does not exist.
fn subfolders(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// What `reeve status` reports about groups and about silent agents.
fn server_problems(user: &User) -> Result<Vec<String>> {
    let output = user.command("status -o json")?.output()?;
    let status: Value = serde_json::from_slice(&output.stdout)?;
    let mut problems = Vec::new();
    for check in list(&status["checks"]) {
        let found = list(&check["found"]).map(|finding| text(&finding["what"]).to_owned());
        problems.extend(found.filter(|what| check["name"] == "groups" || what.starts_with("AgentSilent")));
    }
    Ok(problems)
}

/// Picks free ports. Returns the node's port, and the options for a machine that uses those ports and the folder
/// `home`.
pub fn machine() -> Result<(u16, String)> {
    let ports = free_ports(40)?;
    let first = ports.windows(14).position(|some| some[13] == some[0] + 13).context("no adjacent ports")?;
    let (base, postgres) = (ports[first], ports[first + 4]);
    Ok((base, format!("--dir home --host 127.0.0.1 --port {base} --postgres-port {postgres}")))
}

fn states(report: &Value) -> Vec<&str> {
    list(&report["tenants"]).map(|row| text(&row["state"])).collect()
}

fn window_is_open(user: &User) -> Result<()> {
    let window = user.json("backup ls cho-ray")?["summary"]["window"].take();
    ensure!(window["closed_reason"] == "", "{window}");
    Ok(())
}

pub fn sql(user: &User, tenant: &str, statement: &str) -> Result<String> {
    run(user.command(&format!("psql {tenant} -- -Atq -c"))?.arg(statement))
}

/// Kills the node, the agent and PostgreSQL without warning, and deletes their files.
fn destroy(home: &Path) -> Result<()> {
    let mut pids = vec![postmaster(&home.join("agent/postgres"))?];
    for file in ["reeve-agent.pid", "reeve-registry.pid"] {
        pids.insert(0, fs::read_to_string(home.join(file))?.trim().to_owned());
    }
    run(Command::new("sh").args(["-c", &format!("kill -KILL {}", pids.join(" "))]))?;
    // A killed process keeps listening until its last thread has exited, and a recovery would take it for a live one.
    wait("the killed processes to exit", || {
        for pid in &pids {
            let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { continue };
            ensure!(status.contains("State:\tZ") && status.contains("Threads:\t1\n"), "{pid} still runs");
        }
        Ok(())
    })?;
    // PostgreSQL's other processes exit a moment after the postmaster, and may write until then.
    wait("the files to be deleted", || Ok(fs::remove_dir_all(home)?))
}
