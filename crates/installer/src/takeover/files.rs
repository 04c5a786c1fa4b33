//! Saves, replaces and restores the server's files. Each function can be repeated after an interruption.
//!
//! ```text
//! DATA_DIR/reeve_inherited/     the former settings and rules, from which the agent generates its files
//! DATA_DIR.reeve/former/        origin.json, files/ (the originals), log/, and the switch file
//! ```

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use reeve_domain::takeover::{INHERITED_DIR, Origin, Plan};
use reeve_storage::files::{AtomicWrite, rename};

use super::debian;
use super::manager::DebianCluster;
use super::server::Server;
use super::survey::{Surveyed, digest};
use crate::checks;

/// The agent uses a work folder only if it has this file.
const MARKER: &str = "created-by-reeve-agent";
const ORIGIN: &str = "origin.json";
/// The agent's copy of the server's certificate and private key.
const CERTIFICATE: &str = "certificate.json";
const AUTO_CONF: &str = "postgresql.auto.conf";
/// The files in the data folder that the agent overwrites.
const REPLACED: [&str; 4] = ["postgresql.conf", AUTO_CONF, "pg_hba.conf", "pg_ident.conf"];
const INHERITED: [&str; 3] = ["settings.json", "pg_hba.conf", "pg_ident.conf"];
const DISABLED: &str = "# Reeve runs this cluster. `reeve host give-back` restores this file.\ndisabled\n";

/// Whether the work folder exists, and holds something that is not Reeve's.
pub(super) fn is_work_dir_foreign(server: &Server) -> bool {
    let folder = server.work_dir();
    !folder.join(MARKER).exists() && fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}

/// Writes what the agent needs, and copies the files that it will overwrite. The server notices none of this.
pub(super) fn prepare(server: &Server, plan: &Plan, surveyed: &Surveyed) -> Result<(), Failure> {
    make_work_dir(server)?;
    let (former, inherited) = (server.former_dir(), server.inherited_dir());
    server.owner.run(|| {
        // Not through a temporary file, which would make the folder look foreign if the command were killed.
        File::create(server.work_dir().join(MARKER)).and_then(|marker| marker.sync_all())?;
        for folder in [&former, &former.join("files"), &inherited] {
            make_folder(folder)?;
        }
        for name in REPLACED {
            mirror(&server.data_dir.join(name), &former.join("files").join(name))?;
        }
        remove(&former.join(CERTIFICATE))?;
        write(&former.join(ORIGIN), &serde_json::to_vec_pretty(&plan.origin)?)?;
        let settings = serde_json::to_string_pretty(&plan.inherited)?;
        for (name, text) in
            INHERITED.into_iter().zip([&settings, &surveyed.survey.hba, &surveyed.survey.ident])
        {
            write(&inherited.join(name), text.as_bytes())?;
        }
        match &surveyed.client_ca {
            Some(pem) => write(&inherited.join("client_ca.crt"), pem.as_bytes()),
            None => remove(&inherited.join("client_ca.crt")),
        }
    })
}

/// Root creates the work folder only where the owner cannot, and so cannot have planted a link.
fn make_work_dir(server: &Server) -> Result<(), Failure> {
    let (folder, owner) = (server.work_dir(), &server.owner);
    let parent = folder.parent().unwrap_or(&folder);
    if owner.run(|| Ok(checks::writable(parent).is_ok()))? {
        return owner.run(|| make_folder(&folder));
    }
    make_folder(&folder)?;
    let given = lchown(&folder, Some(owner.uid), Some(owner.gid));
    Ok(given.with_context(|| format!("cannot give {} to {}", folder.display(), owner.name))?)
}

/// Gives the stopped server to the agent.
pub(super) fn activate(server: &Server) -> Result<(), Failure> {
    let former = server.former_dir();
    server.owner.run(|| {
        if !server.is_reeves() {
            // The agent would delete old logs.
            move_into(&server.data_dir.join("log"), &former.join("log"))?;
            write(&server.switch_file(), b"")?;
        }
        // Its settings are inherited, and would override Reeve's and the group's.
        match is_same(&server.data_dir.join(AUTO_CONF), &former.join("files").join(AUTO_CONF)) {
            true => write(&server.data_dir.join(AUTO_CONF), b""),
            false => Ok(()),
        }
    })
}

/// Gives the stopped server back to its former manager.
pub(super) fn deactivate(server: &Server) -> Result<(), Failure> {
    server.owner.run(|| {
        let saved = server.former_dir().join("files");
        anyhow::ensure!(saved.is_dir(), "{} is missing; it held the former configuration", saved.display());
        move_into(&server.data_dir.join("log"), &server.work_dir().join("reeve-log"))?;
        for name in REPLACED {
            mirror(&saved.join(name), &server.data_dir.join(name))?;
        }
        remove(&server.switch_file())
    })
}

pub(super) fn restore_log(server: &Server) -> Result<(), Failure> {
    server.owner.run(|| move_into(&server.former_dir().join("log"), &server.data_dir.join("log")))
}

/// Makes Debian's tools refuse to start the cluster.
pub(super) fn disable(server: &Server, cluster: &DebianCluster) -> Result<(), Failure> {
    set_start_conf(server, &cluster.start_conf, Some(DISABLED))
}

pub(super) fn enable(server: &Server, cluster: &DebianCluster) -> Result<(), Failure> {
    set_start_conf(server, &cluster.start_conf, cluster.start_conf_text.as_deref())
}

fn set_start_conf(server: &Server, file: &Path, text: Option<&str>) -> Result<(), Failure> {
    let set = || {
        let Some(text) = text else {
            return remove(file);
        };
        let mode = file.metadata().map_or(0o644, |found| found.mode() & 0o777);
        write(file, text.as_bytes())?;
        Ok(fs::set_permissions(file, Permissions::from_mode(mode))?)
    };
    debian::in_folder(server, file, set)
}

/// The SHA-256 of the inherited settings and rules.
pub(super) fn inherited_digest(server: &Server) -> String {
    let read = |name: &str| fs::read(server.inherited_dir().join(name)).unwrap_or_default();
    digest(&INHERITED.map(read).join(&0u8))
}

/// The names of the settings that `ALTER SYSTEM` has changed since the takeover.
pub(super) fn altered_settings(server: &Server) -> Vec<String> {
    let bytes = fs::read(server.data_dir.join(AUTO_CONF)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let names = text.lines().filter_map(|line| line.split('#').next()?.split(['=', ' ', '\t']).next());
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// What an earlier run has saved for the agent. Empty if there is nothing.
pub(super) fn origin(server: &Server) -> Origin {
    let bytes = fs::read(server.former_dir().join(ORIGIN)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Removes Reeve's files from the data folder, and renames the work folder by adding `suffix`.
pub(super) fn clean(server: &Server, suffix: &str) -> Result<(), Failure> {
    let work_dir = server.work_dir();
    let is_ours = work_dir.join(MARKER).exists();
    server.owner.run(|| {
        if is_ours && server.former_dir().is_dir() {
            remove(&server.former_dir().join(CERTIFICATE))?;
            // An operator may have edited these rules.
            move_into(&server.inherited_dir(), &server.former_dir().join(INHERITED_DIR))?;
        }
        for entry in fs::read_dir(&server.data_dir)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b"reeve_") && entry.file_type()?.is_file() {
                remove(&entry.path())?;
            }
        }
        Ok(())
    })?;
    // After this member was cloned again, its tablespaces may be in the work folder.
    let links = fs::read_dir(server.data_dir.join("pg_tblspc")).into_iter().flatten().flatten();
    let is_in_use =
        links.filter_map(|link| fs::canonicalize(link.path()).ok()).any(|to| to.starts_with(&work_dir));
    match (is_ours, is_in_use) {
        (false, _) => Ok(()),
        (true, false) => Ok(set_aside(&work_dir, suffix)?),
        (true, true) => server.owner.run(|| set_aside(&server.former_dir(), suffix)),
    }
}

/// Adds an extension to the name of a file or a folder, if it exists.
pub(super) fn set_aside(path: &Path, suffix: &str) -> anyhow::Result<()> {
    rename_if_exists(path, &path.with_added_extension(suffix))
}

pub(super) fn rename_if_exists(from: &Path, to: &Path) -> anyhow::Result<()> {
    match rename(from, to) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed.with_context(|| format!("cannot rename {} to {}", from.display(), to.display())),
    }
}

pub(super) fn remove(file: &Path) -> anyhow::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| sync_parent(file))
            .with_context(|| format!("cannot remove {}", file.display())),
    }
}

pub(super) fn write(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    AtomicWrite::new(file).write(bytes).with_context(|| format!("cannot write {}", file.display()))
}

fn make_folder(folder: &Path) -> anyhow::Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    made.and_then(|()| sync_parent(folder)).with_context(|| format!("cannot create {}", folder.display()))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// Whether both files have the same content, or are the same link.
fn is_same(one: &Path, other: &Path) -> bool {
    match (fs::read_link(one), fs::read_link(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => fs::read(one).is_ok_and(|bytes| fs::read(other).is_ok_and(|other| other == bytes)),
    }
}

/// Makes `to` what `from` is: a file with the same content and mode, the same link, or missing.
fn mirror(from: &Path, to: &Path) -> anyhow::Result<()> {
    let found = match fs::symlink_metadata(from) {
        Err(error) if error.kind() == ErrorKind::NotFound => return remove(to),
        found => found.with_context(|| format!("cannot read {}", from.display()))?,
    };
    let part = to.with_added_extension("part");
    remove(&part)?;
    let copied = match found.is_symlink() {
        true => fs::read_link(from).and_then(|target| symlink(target, &part)),
        false => fs::copy(from, &part).and_then(|_| File::open(&part)?.sync_all()),
    };
    let copied = copied.and_then(|()| rename(&part, to));
    copied.with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

/// Moves the folder `from` to `to`, if it exists. If `to` exists too, the content is merged, and no file is replaced.
fn move_into(from: &Path, to: &Path) -> anyhow::Result<()> {
    let exists = |path: &Path| fs::symlink_metadata(path).is_ok();
    if !exists(from) {
        return Ok(());
    }
    if !exists(to) {
        return move_to(from, to);
    }
    let free = |wanted: PathBuf| {
        let numbered = (1..u32::MAX).map(|number| wanted.with_added_extension(number.to_string()));
        std::iter::once(wanted.clone()).chain(numbered).find(|path| !exists(path)).context("no name is free")
    };
    if from.is_symlink() {
        // Keep the link, and move the folder that PostgreSQL created in its absence out of the way.
        move_to(to, &free(to.to_owned())?)?;
        return move_to(from, to);
    }
    for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let entry = entry?;
        move_to(&entry.path(), &free(to.join(entry.file_name()))?)?;
    }
    fs::remove_dir(from).with_context(|| format!("cannot remove {}", from.display()))
}

fn move_to(from: &Path, to: &Path) -> anyhow::Result<()> {
    match rename(from, to) {
        // The data folder is a mount point.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let output = Command::new("mv").arg("-T").args([from, to]).output().context("cannot run mv")?;
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
            Ok(())
        }
        moved => moved.with_context(|| format!("cannot move {} to {}", from.display(), to.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rustix::process::{getegid, geteuid};

    use super::*;
    use crate::takeover::owner::Owner;

    /// A data folder with a linked, a missing and two plain configuration files, after they have been saved.
    fn prepared(dir: &Path) -> Server {
        let owner = Owner { uid: geteuid().as_raw(), gid: getegid().as_raw(), ..Owner::default() };
        let server = Server { data_dir: dir.join("main"), owner, ..Server::default() };
        let (data, saved) = (&server.data_dir, server.former_dir().join("files"));
        for folder in [&data.join("log"), &data.join("pg_tblspc"), &saved] {
            make_folder(folder).unwrap();
        }
        for name in ["postgresql.conf", AUTO_CONF, "log/old.log"] {
            fs::write(data.join(name), name).unwrap();
        }
        symlink("../rules", data.join("pg_hba.conf")).unwrap();
        fs::write(server.work_dir().join(MARKER), "").unwrap();
        for name in REPLACED {
            mirror(&data.join(name), &saved.join(name)).unwrap();
        }
        server
    }

    fn content(folder: &Path) -> BTreeMap<PathBuf, String> {
        let mut found = BTreeMap::new();
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let mode = path.symlink_metadata().unwrap().mode();
            if path.is_dir() {
                found.extend(content(&path));
            }
            let what = format!("{mode:o} {:?} {:?}", fs::read_link(&path).ok(), fs::read(&path).ok());
            found.insert(path, what);
        }
        found
    }

    #[test]
    fn the_data_folder_is_restored_even_if_each_step_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let server = prepared(dir.path());
        let (data, before) = (&server.data_dir, content(&server.data_dir));
        activate(&server).unwrap();
        assert!(server.is_reeves() && !data.join("log").exists() && altered_settings(&server).is_empty());

        for folder in [data.join("log"), server.inherited_dir()] {
            make_folder(&folder).unwrap();
        }
        for name in
            REPLACED.into_iter().chain(["log/new.log", "reeve_server.crt", "reeve_inherited/pg_hba.conf"])
        {
            write(&data.join(name), b"# by Reeve\nwork_mem = '1MB'\n").unwrap();
        }
        activate(&server).unwrap();
        assert_eq!(altered_settings(&server), ["work_mem"]);

        deactivate(&server).unwrap();
        deactivate(&server).unwrap();
        for _ in 0..2 {
            restore_log(&server).unwrap();
            clean(&server, "given-back").unwrap();
        }
        assert_eq!(content(data), before);
        let kept = dir.path().join("main.reeve.given-back");
        assert!(
            kept.join("reeve-log/new.log").exists()
                && kept.join("former/reeve_inherited/pg_hba.conf").exists()
        );
        assert!(deactivate(&server).is_err(), "without the saved files, nothing may be removed");
    }

    #[test]
    fn a_work_folder_that_holds_a_tablespace_keeps_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let server = prepared(&dir.path().canonicalize().unwrap());
        let (tablespace, link) = (server.work_dir().join("tablespaces"), server.data_dir.join("pg_tblspc/1"));
        make_folder(&tablespace).unwrap();
        symlink(&tablespace, &link).unwrap();
        clean(&server, "given-back").unwrap();
        assert!(link.is_dir() && !server.former_dir().exists() && !is_work_dir_foreign(&server));
        remove(&server.work_dir().join(MARKER)).unwrap();
        assert!(is_work_dir_foreign(&server));
    }

    #[test]
    fn merging_folders_replaces_no_file_and_keeps_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        for (folder, text) in [(&from, "new"), (&to, "old")] {
            make_folder(folder).unwrap();
            fs::write(folder.join("a.log"), text).unwrap();
        }
        move_into(&from, &to).unwrap();
        assert_eq!(
            ["a.log", "a.log.1"].map(|name| fs::read_to_string(to.join(name)).unwrap()),
            ["old", "new"]
        );
        symlink("elsewhere", &from).unwrap();
        move_into(&from, &to).unwrap();
        assert!(to.is_symlink() && dir.path().join("to.1/a.log").exists());
    }

    #[test]
    fn start_conf_gets_its_former_text_back_or_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (server, start_conf) = (prepared(dir.path()), dir.path().join("start.conf"));
        for text in [Some("manual\n".to_owned()), None] {
            let cluster =
                DebianCluster { unit: String::new(), start_conf: start_conf.clone(), start_conf_text: text };
            disable(&server, &cluster).unwrap();
            assert!(fs::read_to_string(&start_conf).unwrap().ends_with("\ndisabled\n"));
            enable(&server, &cluster).unwrap();
            assert_eq!(fs::read_to_string(&start_conf).ok(), cluster.start_conf_text);
        }
    }
}
