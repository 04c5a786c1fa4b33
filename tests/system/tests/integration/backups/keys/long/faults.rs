//! Tests Vault and KMS as key providers, including an outage of Vault and the loss of KMS. Also kills the nodes at
//! every step of a key rotation.

use std::process::Command;

use reeve_local::Binaries;
use reeve_support::key_services::{Kms, Vault, transit_calls};

use crate::backups::keys::*;
use crate::fixtures::recovery::RecoveryFixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_survives_a_kill_at_every_step() -> Result<()> {
    let hold = tempfile::tempdir()?;
    let (folder, at, here) =
        (hold.path().to_string_lossy(), hold.path().join("at"), hold.path().join("here"));
    let builder = small_fleet().nodes(3).node_env("REEVE_HOLD", &folder);
    let fleet = builder.agent_env("REEVE_HOLD", &folder).start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(0).await?;
    let (backup, digest) = (app.back_up("hue").await?, app.digest("hue").await?);
    let expected = password(&fleet, &backup.owner_id).await?;
    let extract = format!(
        "backup extract {} --root-key {}",
        fleet.backup_dir("vn").display(),
        fleet.dir().join("root.key").display()
    );
    let mut former: Option<String> = None;
    for moment in [
        "keys staged",
        "keys pending_saved",
        "keys activated",
        "keys active_saved",
        "keys node_key_wrapped",
        "keys rewrapped",
        "sync_store_keys forward before",
        "sync_store_keys forward midway",
        "sync_store_keys forward after",
    ] {
        println!("kill at {moment}");
        fs::write(&at, moment)?;
        app.expect("key rotate --root --backups --no-wait", 0, &[])?;
        until(moment, TIMEOUT, async || Ok(here.exists().then_some(()))).await?;
        fleet.nodes().iter().try_for_each(|node| node.kill9())?;
        let agent = fleet.agent(GROUP)?;
        if moment.starts_with("sync") {
            agent.kill9()?;
        }
        [&at, &here].into_iter().try_for_each(fs::remove_file)?;
        app.expect(&extract, 0, &[&backup.id])?;
        fleet.nodes().iter().try_for_each(|node| node.start())?;
        if moment.starts_with("sync") {
            agent.start()?;
        }
        app.eventually("key ls", is_complete).await?;
        if let Some(former) = former.replace(current(&app, "root")?) {
            app.expect(&format!("key retire {former}"), 0, &["retired"])?;
        }
        ensure!(password(&fleet, &backup.owner_id).await? == expected, "{moment}");
    }
    app.admit("hue", 1).await?;
    app.done(app.start_restore("hue", &backup.id).await?).await?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_switches_to_vault_and_survives_a_vault_outage() -> Result<()> {
    let Some(vault) = Vault::start()? else {
        return Ok(());
    };
    let mut fleet = small_fleet().nodes(3).spares(1).start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(0).await?;
    let backup = app.back_up("hue").await?;
    let [safe, recovery, ring] = ["safe.key", "recovery.key", "ring.json"].map(|name| app.file(name));
    fs::copy(fleet.dir().join("root.key"), &safe)?;
    let (first, old_snapshot) = (current(&app, "root")?, save_snapshot(&app, "old")?);
    app.expect(&format!("key recovery --root-key {safe} --out {recovery}"), 0, &[])?;
    let change = format!(
        "key provider vault --recovery-key {recovery} --address {} --auth approle --role reeve --secret-file {}",
        vault.address(),
        vault.secret_id_file()?.display()
    );
    app.expect(&format!("{change} --key-name other"), 4, &["permission denied"])?;

    // The change of provider cannot finish while a node is down.
    let late = fleet.node(3)?;
    late.stop().await?;
    app.expect(&format!("{change} --key-name reeve --no-wait"), 0, &["node 3 to open the new ring"])?;
    app.expect("key rotate", 4, &["reeve key cancel"])?;
    app.expect("key cancel", 0, &["the file root.key"])?;
    late.start()?;
    app.expect(&format!("{change} --key-name reeve"), 0, &["Vault key reeve"])?;
    ensure!(!fleet.dir().join("root.key").exists());
    for node in fleet.nodes() {
        ensure_no_copy(node.config().parent().context("no folder")?, &safe)?;
    }

    let audit = vault.audit()?;
    app.expect("key rotate --root --wal --allow-no-pitr", 0, &[])?;
    let calls = transit_calls(&audit)?;
    ensure!(calls == 2 + 3, "{calls} calls; expected two to make the ring, and one for each node");
    app.expect(&format!("key export --out {ring}"), 0, &[])?;
    verify(&app, &old_snapshot, &ring)?;
    app.expect(&format!("key retire {first}"), 0, &["retired"])?;
    verify(&app, &old_snapshot, &recovery)?;
    read_offline(&app, &ring, &backup.id, "vault")?;
    let token = app.file("admin.token");
    run_on(fleet.node(1)?.config(), &["admin-token", "--name", "lan", "--out", &token])?;

    vault.seal()?;
    app.onboard("vn", &["vinh"]).await?;
    app.back_up("vinh").await?;
    password(&fleet, &backup.owner_id).await?;
    app.expect("key rotate", 4, &["Vault is sealed"])?;
    until("the alert", 3 * TIMEOUT, async || {
        Ok(app.admin.json("alert ls", 0)?.to_string().contains("KeyProviderFailing").then_some(()))
    })
    .await?;
    app.expect("cluster check", 10, &["cannot open the key ring"])?;
    late.stop().await?;
    let with_recovery_key = format!("keys.path={recovery}");
    run_on(late.config(), &["--set", &with_recovery_key, "renew-certificate"])?;
    late.start()?;
    until("the node to log why it is waiting", TIMEOUT, async || {
        let log = fs::read_to_string(late.log())?;
        Ok((log.contains("waiting for the key provider") && log.contains("Vault is sealed")).then_some(()))
    })
    .await?;
    ensure!(late.is_running());
    vault.unseal()?;
    fleet.wait_all_ready().await?;
    app.eventually("key ls", |listed| listed["provider_failures"][0].is_null()).await?;

    drop(app);
    fleet.add_node().await?;
    fleet.wait_all_ready().await?;
    let admin = crate::fixtures::admin::Admin::of(&fleet)?;
    ensure!(is_complete(&admin.json("key rotate --timeout 120s", 0)?));
    drop(admin);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_recovery_key_restores_a_cluster_after_its_node_and_kms_are_lost() -> Result<()> {
    let Some(mut kms) = Kms::start()? else {
        return Ok(());
    };
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    let safe = ashes.root_key().display().to_string();
    let [recovery, ring, records] = ["recovery.key", "ring.json", "records"].map(|name| app.file(name));
    let (backup, digest) = (app.back_up("hue").await?, app.digest("hue").await?);
    app.open_window("hue").await?;
    let old_snapshot = save_snapshot(&app, "old")?;
    app.expect(&format!("key recovery --root-key {safe} --out {recovery}"), 0, &[])?;
    let change = format!(
        "key provider aws-kms --recovery-key {recovery} --address {} --region us-east-1 --key-name {} --access-key-file {} --secret-file {}",
        kms.address(),
        kms.create_key()?,
        kms.access_key_file.display(),
        kms.secret_key_file.display()
    );
    app.expect(&change, 0, &["AWS KMS key"])?;
    app.expect(&format!("key export --out {ring}"), 0, &[])?;
    app.expect("key rotate --root --wal --backups --allow-no-pitr", 0, &[])?;
    let archives = wait_for_archives(&app, 2).await?;
    app.onboard("vn", &["late"]).await?;
    let late = app.admin.json("tenant get late", 0)?["id"].as_str().context("no id")?.to_owned();
    let expected = password(&fleet, &late).await?;
    read_offline(&app, &ring, &backup.id, "kms")?;
    let store = fleet.backup_dir("vn").display().to_string();
    let servers = tempfile::tempdir()?;
    fs::set_permissions(servers.path(), fs::Permissions::from_mode(0o755))?;
    let restore_server = |archive: &str, key: &str| {
        let out = servers.path().join(archive.len().to_string());
        format!("backup restore-server {store} {archive} --root-key {key} --out {}", out.display())
    };
    app.eventually(&restore_server(&archives[1], &ring), Value::is_object).await?;

    fs::create_dir(&records)?;
    let exported = Path::new(&records).join("vn-1.records");
    until("the record of the late tenant", TIMEOUT, async || {
        let mut export = Command::new(Binaries::find()?.agent);
        export.arg("--config").arg(fleet.agent(GROUP)?.config());
        ensure!(export.args(["records", "export"]).arg(&exported).output()?.status.success());
        let has_late = fs::read(&exported)?.windows(late.len()).any(|bytes| bytes == late.as_bytes());
        if !has_late {
            fs::remove_file(&exported)?;
        }
        Ok(has_late.then_some(()))
    })
    .await?;
    let node = &fleet.nodes()[0];
    node.kill9()?;
    let flags = |key: &str, dir: &str| -> Result<String> {
        let ports = reeve_local::free_ports(2)?;
        let (dir, api, peer, http) = (app.file(dir), node.address(), ports[0], ports[1]);
        Ok(format!(
            "--root-key {key} --dir {dir} --admin ann --no-context --api {api} --peer 127.0.0.1:{peer} --http 127.0.0.1:{http}"
        ))
    };
    let recover = format!("cluster recover --data-dir {}", node.data_dir().display());
    app.expect(&format!("{recover} {}", flags(&ring, "with-kms")?), 0, &[])?;

    kms.stop()?;
    app.expect(&format!("{recover} {}", flags(&ring, "without-kms")?), 1, &["cannot be reached"])?;
    app.expect(&format!("{recover} {}", flags(&recovery, "survivor")?), 0, &[])?;
    app.expect(&restore_server(&archives[0], &recovery), 0, &[])?;
    // The restore needs the old keys for the snapshot, which was saved before the first key change. It needs the new
    // keys for the agent's records, which were exported after the last key change.
    let restore = format!("cluster snapshot restore {old_snapshot} --records {records}");
    app.expect(&format!("{restore} {}", flags(&safe, "with-old-key")?), 1, &["or the recovery key"])?;
    let made = app.admin.json(&format!("{restore} {}", flags(&recovery, "restored")?), 0)?;
    let restored = ashes.start_restored(&made)?;
    ensure!(password(&fleet, &late).await? == expected);
    app.eventually("key ls", |listed| {
        // KMS is gone, so `key ls` must warn that the node cannot start without the recovery key.
        let is_kept = listed["warnings"].to_string().contains("cannot start without it");
        is_complete(listed) && is_kept && listed["key_files"][0].is_null()
    })
    .await?;
    app.done(app.start_restore("hue", &backup.id).await?).await?;
    app.expect_digest("hue", &digest).await?;

    let second = app.file("second.key");
    write_key(&second, "2b")?;
    let change = format!("key provider file --recovery-key {recovery} --secret-file {second}");
    app.expect(&change, 10, &["holds a recovery key"])?;
    app.expect(&format!("backup extract {store} --root-key {second}"), 0, &[&backup.id])?;
    drop((restored, app));
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_key_is_rotated_on_schedule() -> Result<()> {
    let fleet = small_fleet().regions([""; 0]).start().await?;
    let admin = crate::fixtures::admin::Admin::of(&fleet)?;
    ensure!(admin.json("key schedule --every 1m", 0)?["generation"] == 0);
    until("a scheduled rotation", 3 * TIMEOUT, async || {
        let listed = admin.json("key ls", 0)?;
        Ok((listed["keys"][1]["state"] == "current" && is_complete(&listed)).then_some(()))
    })
    .await?;
    ensure!(admin.json("key schedule --off", 0)?["rotate_every_seconds"].is_null());
    drop(admin);
    fleet.shutdown().await
}

/// Saves a registry snapshot. Then uses the key file `key` to restore that snapshot and to extract a tenant's backup.
fn read_offline(app: &Hospitals<'_>, key: &str, backup: &str, name: &str) -> Result<()> {
    let snapshot = save_snapshot(app, name)?;
    verify(app, &snapshot, key)?;
    let (dir, dump) = (app.file(name), app.file(&format!("{name}.dump")));
    app.expect(
        &format!("cluster snapshot restore {snapshot} --root-key {key} --dir {dir} --no-context"),
        0,
        &[],
    )?;
    let store = app.fleet.backup_dir("vn");
    let extract =
        format!("backup extract {} hue --backup {backup} --root-key {key} --out {dump}", store.display());
    app.expect(&extract, 0, &["wrote"]).map(drop)
}

fn run_on(config: &Path, args: &[&str]) -> Result<()> {
    let mut command = Command::new(reeve_local::registry_program()?);
    let output = command.arg("--config").arg(config).args(args).output()?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
