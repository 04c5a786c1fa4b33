//! Tests `reeve recover --dir` with rehearsals, damaged or outdated stores, buckets and a second loss.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_support::s3::{BUCKET, Options, Server};
use serde_json::Value;

use crate::fixture::service::Service;
use crate::fixture::{list, run, text, wait};
use crate::recover::{
    TENANTS, archive_wal, create_tenants, destroy, fill, has_rows, machine, set_up, set_up_machine, sql,
    states, test_folder, wait_for_registry_backup, wait_for_segment,
};
use crate::setup::User;

#[test]
fn a_recovery_waits_for_a_group_on_another_host_and_restores_the_whole_server_there() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up_machine(&user, "store")?;
    user.ok("group config set local-1 timezone=Asia/Ho_Chi_Minh")?;
    create_tenants(&user)?;
    let (port, options) = machine()?;
    let (node, _) = options.split_once(" --postgres-port").context("no port for PostgreSQL")?;
    let recover = format!("recover store --key-file pasted.key {node}");
    wait_for_registry_backup(&user, &recover)?;
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;

    user.fails(&format!("{recover} --into local-1=next --timeout 20s"), 7, "next has no primary")?;
    user.ok(&format!(
        "host invite agent 127.0.0.1 --name next-0 --region local --group next --allow 127.0.0.1 --port {} \
         --http 127.0.0.1:{} --out invitation",
        port + 4,
        port + 13
    ))?;
    user.ok("host join invitation --dir next-0")?;
    let _agent = Service::start("reeve-agent", &at("next-0/agent.toml"))?;
    // The second run remembers --into.
    let report = user.json(&recover)?;
    ensure!(states(&report) == ["recovered"; 2] && report["group"] == "next", "{report}");
    ensure!(list(&report["tenants"]).all(|row| row["method"] == "server"), "{report}");
    ensure!(!at("home/agent/agent.toml").exists(), "the recovery started an agent");

    user.ok("cluster join-token --role service --name checker --out checker.token")?;
    user.ok("cluster enroll --token-file checker.token --name main-sql")?;
    for (slug, rows) in TENANTS {
        has_rows(&user, slug, rows)?;
        ensure!(sql(&user, slug, "SHOW timezone")? == "Asia/Ho_Chi_Minh");
    }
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
pub(super) fn segments_from(store: &Path, segment: &str) -> Result<Vec<PathBuf>> {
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
