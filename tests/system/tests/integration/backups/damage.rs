//! A backup that was changed in its store is neither restored nor extracted.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use reeve_client::v1::backup::State;

use super::fixture::{Hospitals, files_below};

pub async fn is_never_restored(app: &Hospitals<'_>) -> Result<()> {
    // The backup has two parts, so the restore has already loaded rows when it reaches a damaged last part.
    app.add_scans("hue", 5).await?;
    let (own, other) = (app.back_up("hue").await?, app.back_up("vinh").await?);
    app.admit("hue", 1).await?;
    let live = app.digest("hue").await?;
    let (objects, others) = (app.objects(&own)?, app.objects(&other)?);
    let [first, last, manifest] = objects.as_slice() else {
        anyhow::bail!("{objects:?}");
    };
    let key_of = |manifest: &Path| manifest.parent().unwrap().with_file_name("key");
    let mut flipped = fs::read(last)?;
    flipped[100] ^= 1;
    for (object, bytes) in [
        (last, Some(flipped)),
        (last, Some(fs::read(last)?[..1_000].to_vec())),
        (last, None),
        (first, Some(fs::read(last)?)),
        (manifest, Some(fs::read(&others[1])?)),
    ] {
        let intact = fs::read(object)?;
        bytes.map_or_else(|| fs::remove_file(object), |bytes| fs::write(object, bytes))?;
        app.undone(app.start_restore("hue", &own.id).await?, "BACKUP_DAMAGED", "").await?;
        ensure!(app.list("hue").await?.backups[0].state() == State::Damaged);
        fs::write(object, intact)?;
        app.expect(&format!("backup verify hue {}", own.id), 0, &[])?;
    }
    // If the tenant's key is missing or wrong, the backup must be reported as having no key, and not as damaged.
    let key = key_of(manifest);
    let intact = fs::read(&key)?;
    for bytes in [None, Some(fs::read(key_of(&others[1]))?), Some(b"text".to_vec())] {
        bytes.map_or_else(|| fs::remove_file(&key), |bytes| fs::write(&key, bytes))?;
        app.undone(app.start_restore("hue", &own.id).await?, "BACKUP_KEY", "/key").await?;
        ensure!(app.list("hue").await?.backups[0].state() == State::NoKey);
        let (store, root_key) = (app.fleet.backup_dir("vn"), app.fleet.dir().join("root.key"));
        let extract = format!("backup extract {} --root-key {}", store.display(), root_key.display());
        for (command, code, text) in [
            (extract, 0, "its backups were not read"),
            (format!("backup verify hue {}", own.id), 8, "BACKUP_KEY"),
            ("backup ls hue".to_owned(), 0, "no key"),
        ] {
            let output = app.expect(&command, code, &[text])?;
            ensure!(!output.to_lowercase().contains("damaged"), "{output}");
        }
        fs::write(&key, &intact)?;
        app.expect(&format!("backup verify hue {}", own.id), 0, &[])?;
    }
    app.expect_digest("hue", &live).await?;
    app.expect_side_databases(0, 0).await?;

    // Replace the store with an empty folder, as if it were unmounted. Existing backups must not be marked as
    // damaged, and no new backup may be written to the folder.
    let store = app.fleet.backup_dir("vn");
    fs::rename(&store, store.with_extension("away"))?;
    fs::create_dir(&store)?;
    let (restore, backup) = (app.start_restore("hue", &own.id).await?, app.start_backup("vinh").await?);
    app.undone(restore, "BACKUP_STORE", "mounted").await?;
    app.undone(backup, "BACKUP_STORE", "mounted").await?;
    fs::remove_dir(&store)?;
    fs::rename(store.with_extension("away"), &store)?;
    ensure!(app.list("hue").await?.backups[0].state() == State::Verified);
    Ok(())
}

pub async fn spares_extract_of_intact_backups(app: &Hospitals<'_>) -> Result<()> {
    let (digest, backup) = (app.digest("vinh").await?, app.back_up("vinh").await?);
    let store = app.fleet.backup_dir("vn");
    for file in files_below(&store)? {
        let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
        // Audit records may contain table names, but never values.
        let names_tables = text.contains("patient") && !file.starts_with(store.join("audit"));
        // Look for the patient's name as UTF-8 and as a Unicode escape. Do not shorten the patterns: a pattern of
        // only four bytes would by chance match one encrypted part in 500.
        let has_name = text.contains("Nguyễn") || text.contains(r"Nguy\u");
        ensure!(!names_tables && !has_name, "{file:?} is not encrypted");
    }
    let extract = |rest: &str| format!("backup extract {} --root-key {rest}", store.display());
    let (key, out) = (app.fleet.dir().join("root.key").display().to_string(), app.file("vinh.dump"));
    app.expect(&extract(&key), 0, &["hue", "vinh", &backup.id])?;
    app.expect(&extract(&format!("{key} nobody --out {out}")), 3, &["no backup"])?;

    let wrong = app.file("wrong.key");
    fs::write(&wrong, "07".repeat(32))?;
    app.expect(&extract(&format!("{wrong} vinh --out {out}")), 1, &["root key"])?;

    let part = &app.objects(&backup)?[0];
    let intact = fs::read(part)?;
    fs::write(part, &intact[1..])?;
    let command = extract(&format!("{key} vinh --out {out}"));
    app.expect(&command, 1, &["was changed"])?;
    ensure!(!Path::new(&out).exists(), "a damaged backup left a file");
    fs::write(part, intact)?;

    app.expect(&command, 0, &[&backup.id])?;
    ensure!(fs::metadata(&out)?.permissions().mode() & 0o077 == 0);
    ensure!(app.digest_of_dump(&out).await? == digest);
    fs::write(&out, "notes")?;
    let (code, _) = app.admin.code_and_output(&command)?;
    ensure!(code != Some(0) && fs::read(&out)? == b"notes", "a file was overwritten");
    Ok(())
}
