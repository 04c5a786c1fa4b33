//! Rotates keys and changes the key provider on a running fleet. Older backups, snapshots and passwords must stay
//! readable.

mod long;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{self, Role};
use reeve_local::{Fleet, until};
use serde_json::Value;

use super::fixture::{GROUP, Hospitals, TIMEOUT, files_below, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_stored_before_a_rotation_stays_readable() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    let [safe, recovery, second] = ["safe.key", "recovery.key", "second.key"].map(|name| app.file(name));
    fs::copy(fleet.dir().join("root.key"), &safe)?;
    let (old, digest) = (app.back_up("hue").await?, app.digest("hue").await?);
    app.open_window("hue").await?;
    let old_snapshot = save_snapshot(&app, "old")?;
    let old_passphrase = passphrase(&app, GROUP, &safe)?;
    let first = current(&app, "root")?;
    app.expect("key ls", 0, &["keep in a safe root.key", "the file provider"])?;
    app.expect(&format!("key export --out {}", app.file("ring")), 4, &["no key ring yet"])?;

    app.expect("key rotate --dry-run", 0, &["nothing was changed"])?;
    app.expect("key rotate", 0, &[])?;
    let middle = current(&app, "root")?;
    ensure!(middle != first);
    app.expect(&format!("key retire {middle}"), 4, &["still needed by new secrets"])?;
    app.expect(&format!("key retire {first}"), 4, &["WAL archive vn-1.", "the file provider"])?;
    app.expect("key retire root/none", 2, &["names no key"])?;
    let middle_snapshot = save_snapshot(&app, "middle")?;
    app.expect("key rotate --root --wal --backups --allow-no-pitr", 0, &[])?;
    app.expect(&format!("key retire {middle}"), 0, &["retired"])?;
    let new = app.back_up("hue").await?;
    let archives = wait_for_archives(&app, 2).await?;
    app.expect(&format!("key check {safe}"), 0, &["opens the current key ring"])?;
    ensure!(passphrase(&app, &archives[0], &safe)? == old_passphrase);
    ensure!(passphrase(&app, &archives[1], &safe)? != old_passphrase);
    verify(&app, &middle_snapshot, &safe)?;

    write_key(&second, "2b")?;
    let change = format!("key provider file --secret-file {second} --recovery-key");
    app.expect(&format!("{change} {safe}"), 4, &["reeve key recovery"])?;
    app.expect(&format!("key recovery --root-key {second} --out {recovery}"), 10, &["cannot decrypt"])?;
    app.expect(&format!("key recovery --root-key {safe} --out {second}"), 4, &["exists already"])?;
    app.expect(&format!("key recovery --root-key {safe} --out {recovery}"), 0, &["put it in your safe"])?;
    let another = format!("key recovery --root-key {safe} --out {}", app.file("another.key"));
    app.expect(&another, 4, &["--replace"])?;
    ensure!(!Path::new(&app.file("another.key")).exists());
    app.expect(&format!("{change} {safe}"), 4, &["is not the recovery key"])?;
    app.expect(&format!("{change} {recovery}"), 0, &["keep in a safe the recovery key"])?;
    ensure!(!fleet.dir().join("root.key").exists());
    app.expect("key schedule --every 90d", 0, &["next rotation"])?;
    app.expect("key cancel", 0, &[])?;

    let store = fleet.backup_dir("vn").display().to_string();
    let new_snapshot = save_snapshot(&app, "new")?;
    for (command, code) in [
        (format!("key check {safe}"), 10),
        (format!("backup extract {store} --root-key {safe}"), 1),
        (format!("cluster snapshot verify {new_snapshot} --root-key {safe}"), 1),
        (format!("backup restore-server {store} {} --print-config --root-key {safe}", archives[1]), 1),
    ] {
        app.expect(&command, code, &["second.key", "or the recovery key recovery/"])?;
    }
    app.expect(&format!("key check {recovery}"), 0, &[])?;
    for snapshot in [&old_snapshot, &middle_snapshot, &new_snapshot] {
        verify(&app, snapshot, &recovery)?;
    }
    for key in [&recovery, &second] {
        app.expect(&format!("backup extract {store} --root-key {key}"), 0, &[&old.id, &new.id])?;
        ensure!(passphrase(&app, &archives[0], key)? == old_passphrase);
    }

    fleet.nodes()[0].kill9()?;
    fleet.nodes()[0].start()?;
    password(&fleet, &old.owner_id).await?;
    app.admit("hue", 1).await?;
    app.done(app.start_restore("hue", &old.id).await?).await?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

fn current(app: &Hospitals<'_>, kind: &str) -> Result<String> {
    let listed = app.admin.json("key ls", 0)?;
    let mut keys = listed["keys"].as_array().context("no keys")?.iter();
    let key = keys.find(|key| key["kind"] == kind && key["state"] == "current");
    Ok(key.and_then(|key| key["id"].as_str()).context("no current key")?.to_owned())
}

fn write_key(path: &str, byte: &str) -> Result<()> {
    fs::write(path, byte.repeat(32))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o600))?)
}

fn save_snapshot(app: &Hospitals<'_>, name: &str) -> Result<String> {
    let file = app.file(&format!("{name}.snapshot"));
    app.expect(&format!("cluster snapshot save {file}"), 0, &[])?;
    Ok(file)
}

fn verify(app: &Hospitals<'_>, snapshot: &str, key: &str) -> Result<()> {
    let report = app.admin.json(&format!("cluster snapshot verify {snapshot} --root-key {key}"), 0)?;
    ensure!(report["inside"]["tenants"].as_u64() >= Some(1), "{report}");
    Ok(())
}

fn passphrase(app: &Hospitals<'_>, archive: &str, key: &str) -> Result<String> {
    let store = app.fleet.backup_dir("vn");
    let command =
        format!("backup restore-server {} {archive} --print-config --root-key {key}", store.display());
    let (_, config) = app.admin.code_and_output(&command)?;
    let line = config.lines().find(|line| line.starts_with("repo1-cipher-pass="));
    Ok(line.with_context(|| format!("{command}: {config}"))?.to_owned())
}

/// Waits until the store has `count` WAL archives of the group, and returns their names, oldest first.
async fn wait_for_archives(app: &Hospitals<'_>, count: usize) -> Result<Vec<String>> {
    until("another WAL archive", TIMEOUT, async || {
        let mut names = Vec::new();
        for entry in fs::read_dir(app.fleet.backup_dir("vn").join("instances"))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name.starts_with(GROUP));
        names.sort();
        Ok((names.len() == count).then_some(names))
    })
    .await
}

/// Enrolls a new service and uses it to fetch a tenant's password. The request makes the registry decrypt the password.
async fn password(fleet: &Fleet, tenant_id: &str) -> Result<String> {
    until("a password", TIMEOUT, async || {
        let service = fleet.enroll(Role::Service, &format!("s-{}", reeve_client::request_id()), &[]).await?;
        let request = v1::GetCredentialRequest { tenant_id: tenant_id.to_owned(), ..Default::default() };
        let api = reeve_client::grpc::Api::connect(&fleet.addresses(), &service)?;
        Ok(Some(api.resolver().get_credential(request).await?.into_inner().password))
    })
    .await
}

fn is_complete(listed: &Value) -> bool {
    listed["waiting_for"].as_array().is_some_and(Vec::is_empty)
}

/// Fails if any file under `dir` contains the key from `key_file`, in hex or as raw bytes.
fn ensure_no_copy(dir: &Path, key_file: &str) -> Result<()> {
    let text = fs::read_to_string(key_file)?;
    let finder =
        aho_corasick::AhoCorasick::new([text.trim().as_bytes().to_vec(), hex::decode(text.trim())?])?;
    for file in files_below(dir)? {
        ensure!(!finder.is_match(&fs::read(&file).unwrap_or_default()), "{} holds the key", file.display());
    }
    Ok(())
}
