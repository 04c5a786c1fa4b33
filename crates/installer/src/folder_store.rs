//! Lets the node and the agent of this machine write to a backup store that is a folder.
//!
//! The two services run as different users, and each writes its own subfolders.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use rustix::process::geteuid;
use sha2::{Digest, Sha256};

use crate::checks;
use crate::join::{read_if_exists, write_readable};
use crate::layout::{Layout, Service};
use crate::process::systemctl;

const NODE_FOLDERS: [&str; 2] = ["audit", reeve_domain::backup::registry::FOLDER];
/// The agent's subfolders. This module must not create them, because Reeve takes their presence as proof that the
/// store is mounted.
const AGENT_FOLDERS: [&str; 3] = ["instances", "keys", "tenants"];
/// The folders that the systemd units hide from the services, or make read-only.
const PROTECTED: [&str; 9] =
    ["/boot", "/dev", "/etc", "/home", "/root", "/run/user", "/tmp", "/usr", "/var/tmp"];

/// Checks that [`share`] can make the folder usable.
pub(crate) fn check(folder: &Path, node: &Layout, agent: &Layout) -> Result<(), Failure> {
    let unusable = |why: String| Failure::usage(format!("{} cannot be the store", folder.display()), why);
    if let Some(parent) = folder.parent().filter(|parent| !parent.is_dir()) {
        let failure = unusable(format!("{} is not a folder", parent.display()));
        return Err(failure.fix("mount the disk, or correct the path"));
    }
    checks::writable(folder)?;
    if geteuid().is_root() {
        checks::reachable(folder)?;
    }
    if node.owner.is_none() {
        return Ok(());
    }
    let real = fs::canonicalize(checks::nearest_existing(folder)).map_err(anyhow::Error::from)?;
    if let Some(protected) = PROTECTED.into_iter().find(|protected| real.starts_with(protected)) {
        let failure = unusable(format!("systemd does not let the services write below {protected}"));
        return Err(failure.fix("choose a folder below /mnt or /srv"));
    }
    if folder.to_str().is_none_or(|text| text.contains(['"', '\\', '%']) || text.contains(char::is_control)) {
        let failure = unusable("its path has a character that is special in a systemd unit".to_owned());
        return Err(failure.fix("choose a path without quotes, backslashes and percent signs"));
    }
    if holds_only_a_store(folder) {
        return Ok(());
    }
    let access =
        agent.as_owner(|| checks::writable(folder)).and_then(|()| checks::reachable(&folder.join("audit")));
    access.map_err(|_| {
        unusable("it holds other files, and the services' users cannot write to it".to_owned())
            .fix(format!("use a subfolder, such as {}", folder.join("reeve").display()))
    })
}

/// Creates the folder if it is missing, makes each service's user the owner of that service's subfolders, and lets the
/// systemd units write to the folder. The agent's user may become the owner of the folder itself, but only if the
/// folder holds nothing but a store. A running node is restarted.
pub(crate) fn share(folder: &Path, node: &Layout, agent: &Layout) -> Result<(), Failure> {
    let failed = |path: &Path| format!("cannot prepare {} for the services", path.display());
    let open_to_all = || fs::set_permissions(folder, Permissions::from_mode(0o755));
    if !folder.exists() {
        fs::create_dir(folder).and_then(|()| open_to_all()).with_context(|| failed(folder))?;
    }
    let (Some(node_ids), Some(agent_ids)) = (node.owner, agent.owner) else {
        return Ok(());
    };
    for path in NODE_FOLDERS.map(|name| folder.join(name)) {
        fs::create_dir_all(&path).with_context(|| failed(&path))?;
        give(&path, node_ids).with_context(|| failed(&path))?;
    }
    for path in AGENT_FOLDERS.map(|name| folder.join(name)).into_iter().filter(|path| path.exists()) {
        give(&path, agent_ids).with_context(|| failed(&path))?;
    }
    let is_usable = agent.as_owner(|| checks::writable(folder)).is_ok()
        && checks::reachable(&folder.join("audit")).is_ok();
    if !is_usable && holds_only_a_store(folder) {
        let given = chown(folder, Some(agent_ids.0), Some(agent_ids.1)).and_then(|()| open_to_all());
        given.with_context(|| failed(folder))?;
    }
    // An agent with its own PostgreSQL needs no drop-in, because its systemd unit already allows writes to the folder.
    for service in [node.service, agent.service].into_iter().filter(|service| *service != Service::Agent) {
        add_drop_in(service, folder)?;
    }
    Ok(())
}

/// Whether the folder is missing, is empty, or holds only what Reeve writes.
fn holds_only_a_store(folder: &Path) -> bool {
    let is_ours = |name: &str| {
        NODE_FOLDERS.contains(&name)
            || AGENT_FOLDERS.contains(&name)
            || name.starts_with("check-")
            || name == "lost+found"
    };
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.all(|entry| entry.file_name().to_str().is_some_and(is_ours))
}

/// Makes a user the owner of a folder and its content. The content is included because another machine with different
/// user ids may have written it.
fn give(folder: &Path, (uid, gid): (u32, u32)) -> anyhow::Result<()> {
    if fs::symlink_metadata(folder)?.uid() == uid {
        return Ok(());
    }
    // `chown -R -P` follows no symbolic link, and changes the folder itself last. So if `chown` is interrupted, the
    // folder still has its old owner, and the next call runs `chown` again.
    let output = Command::new("chown").args(["-R", "-P", &format!("{uid}:{gid}")]).arg(folder).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{}", errors.lines().next().unwrap_or_default());
    Ok(())
}

fn add_drop_in(service: Service, folder: &Path) -> Result<(), Failure> {
    let (unit, text) = (service.name(), drop_in(folder));
    // Each store has its own drop-in file, so adding a second store does not remove access to the first store.
    let id = hex::encode(&Sha256::digest(folder.as_os_str().as_encoded_bytes())[..4]);
    let path = Path::new("/etc/systemd/system").join(format!("{unit}.service.d/store-{id}.conf"));
    if read_if_exists(&path)?.is_none() {
        write_readable(&path, &text)?;
    }
    let reloaded = systemctl(&["daemon-reload"]).and_then(|()| systemctl(&["try-restart", unit]));
    reloaded.map_err(|why| Failure::error(format!("{unit} does not use {} yet", path.display()), why))
}

/// Returns the text of the systemd drop-in. The `-` before the path lets the service start even if the folder is
/// missing.
fn drop_in(folder: &Path) -> String {
    format!(
        "# Written by Reeve. Lets the service write to a backup store.\n[Unit]\nAfter=remote-fs.target\n\n\
         [Service]\nReadWritePaths=\"-{}\"\n",
        folder.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_with_other_files_is_not_taken_over() {
        let dir = tempfile::tempdir().unwrap();
        assert!(holds_only_a_store(&dir.path().join("missing")));
        for (name, is_store) in
            [("lost+found", true), ("tenants", true), ("registry", true), ("photos", false)]
        {
            fs::create_dir(dir.path().join(name)).unwrap();
            assert_eq!(holds_only_a_store(dir.path()), is_store, "{name}");
        }
    }

    #[test]
    fn a_path_with_spaces_is_one_word_in_the_drop_in() {
        assert!(drop_in(Path::new("/mnt/my backups")).ends_with("\nReadWritePaths=\"-/mnt/my backups\"\n"));
    }
}
