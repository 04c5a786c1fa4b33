//! Keeps the tools of `postgresql-common` away from a cluster that Reeve runs.
//!
//! They find a cluster through its `postgresql.conf`, which is replaced by a stand-in. It has the real port and socket,
//! so `psql` finds the server, and `pg_lsclusters` sees whether it runs. Its data folder is an empty one that belongs to
//! root. Each tool that would change a cluster refuses such a folder, whether or not the server runs.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use reeve_domain::takeover::Obstacle;

use super::files::{remove, rename_if_exists, set_aside, write};
use super::manager::DebianCluster;
use super::obstacle;
use super::server::Server;
use crate::checks;
use crate::process::unit_property;

const HEADER: &str = "# Reeve runs this cluster, and PostgreSQL does not read this file. Use `reeve group config set`.\n\
    # `reeve host give-back` restores the former file, postgresql.conf.before-reeve.\n";
const SAVED: &str = "before-reeve";
/// The tools name this folder when they refuse.
const EMPTY: &str = "run-by-reeve-agent";
/// Without `postgresql-common`, a purge deletes this link's target instead of the default data folder.
const LINK: &str = "pgdata";

pub(super) fn conf_file(cluster: &DebianCluster) -> PathBuf {
    cluster.start_conf.with_file_name("postgresql.conf")
}

pub(super) fn stand_in(server: &Server, cluster: &DebianCluster) -> String {
    let quoted = |path: &Path| path.display().to_string().replace('\\', "\\\\").replace('\'', "''");
    format!(
        "{HEADER}data_directory = '{}'\nport = {}\nunix_socket_directories = '{}'\n",
        quoted(&cluster.start_conf.with_file_name(EMPTY)),
        server.port,
        quoted(&server.socket_dir)
    )
}

pub(super) fn change(cluster: &DebianCluster) -> String {
    format!(
        "{} is replaced by a stand-in and start.conf says `disabled`, so that pg_ctlcluster, pg_dropcluster, \
         pg_renamecluster, pg_upgradecluster and pg_backupcluster refuse the cluster",
        conf_file(cluster).display()
    )
}

/// What prevents a takeover.
pub(super) fn obstacles(server: &Server, cluster: &DebianCluster) -> Vec<Obstacle> {
    let instance = cluster.unit.trim_start_matches("postgresql@").trim_end_matches(".service");
    let timers = ["pg_dump", "pg_basebackup"].map(|job| format!("{job}@{instance}.timer"));
    let active = timers.into_iter().filter(|timer| unit_property(timer, "ActiveState") == "active");
    let mut found: Vec<Obstacle> = active
        .map(|timer| {
            let what = format!("{timer} runs pg_backupcluster, which would refuse the cluster");
            obstacle(what, "disable the timer; a job that runs pg_dump or pg_dumpall keeps working")
        })
        .collect();
    let folder = cluster.start_conf.parent().and_then(|folder| folder.canonicalize().ok());
    if folder.as_ref() == Some(&server.data_dir) {
        let what =
            "the cluster's folder in /etc/postgresql is its data folder, which pg_dropcluster could delete";
        found.push(obstacle(what, "keep the configuration in a folder of its own"));
    }
    found
}

/// What prevents giving the cluster back.
pub(super) fn missing_original(cluster: &DebianCluster) -> Option<PathBuf> {
    let conf = conf_file(cluster);
    Some(conf.with_added_extension(SAVED)).filter(|saved| is_stand_in(&conf) && !saved.exists())
}

/// Puts the stand-in in place. Can be repeated.
pub(super) fn shield(server: &Server, cluster: &DebianCluster) -> Result<(), Failure> {
    let conf = conf_file(cluster);
    let (empty, link) = (conf.with_file_name(EMPTY), conf.with_file_name(LINK));
    if !empty.is_dir() {
        fs::create_dir(&empty).with_context(|| format!("cannot create {}", empty.display()))?;
    }
    in_folder(server, &conf, || {
        if !is_our_link(&link) {
            set_aside(&link, SAVED)?;
            symlink(EMPTY, &link).with_context(|| format!("cannot create {}", link.display()))?;
        }
        if !is_stand_in(&conf) {
            set_aside(&conf, SAVED)?;
            write(&conf, stand_in(server, cluster).as_bytes())?;
        }
        // Every user's `psql` reads it.
        Ok(fs::set_permissions(&conf, Permissions::from_mode(0o644))?)
    })
}

/// Undoes [`shield`], or any part of it. A stand-in that someone has changed is kept as `postgresql.conf.edited`.
pub(super) fn unshield(server: &Server, cluster: &DebianCluster) -> Result<(), Failure> {
    let conf = conf_file(cluster);
    let (empty, link) = (conf.with_file_name(EMPTY), conf.with_file_name(LINK));
    in_folder(server, &conf, || {
        let saved = conf.with_added_extension(SAVED);
        if saved.is_symlink() || saved.exists() {
            if fs::read(&conf).is_ok_and(|text| text != stand_in(server, cluster).as_bytes()) {
                set_aside(&conf, "edited")?;
            }
            rename_if_exists(&saved, &conf)?;
        }
        if is_our_link(&link) {
            remove(&link)?;
        }
        rename_if_exists(&link.with_added_extension(SAVED), &link)?;
        // The folder stays if someone has put files into it.
        let _ = fs::remove_dir(&empty);
        Ok(())
    })
}

/// Works as the server's user if that user may write to the file's folder, and so could have planted a link.
pub(super) fn in_folder(
    server: &Server,
    file: &Path,
    work: impl FnOnce() -> anyhow::Result<()> + Send,
) -> Result<(), Failure> {
    let folder = file.parent().unwrap_or(file);
    match server.owner.run(|| Ok(checks::writable(folder).is_ok()))? {
        true => server.owner.run(work),
        false => Ok(work()?),
    }
}

fn is_stand_in(conf: &Path) -> bool {
    fs::read(conf).is_ok_and(|text| text.starts_with(HEADER.as_bytes()))
}

fn is_our_link(link: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| target == Path::new(EMPTY))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use rustix::process::{getegid, geteuid};

    use super::*;
    use crate::takeover::owner::Owner;

    #[test]
    fn the_stand_in_hides_the_data_folder_and_the_former_files_come_back() {
        for (has_link, is_edited) in [(false, false), (true, false), (false, true)] {
            let dir = tempfile::tempdir().unwrap();
            let owner = Owner { uid: geteuid().as_raw(), gid: getegid().as_raw(), ..Owner::default() };
            let server = Server { owner, port: 5440, socket_dir: "/run/it's".into(), ..Server::default() };
            let start_conf = dir.path().join("start.conf");
            let cluster = DebianCluster { unit: String::new(), start_conf, start_conf_text: None };
            let (conf, link) = (conf_file(&cluster), dir.path().join(LINK));
            fs::write(&conf, "data_directory = '/srv/main'\n").unwrap();
            if has_link {
                symlink("/srv/main", &link).unwrap();
            }
            let state =
                || (conf.metadata().unwrap().ino(), fs::read(&conf).unwrap(), fs::read_link(&link).ok());
            let before = state();

            shield(&server, &cluster).unwrap();
            shield(&server, &cluster).unwrap();
            let text = fs::read_to_string(&conf).unwrap();
            assert!(
                text.ends_with("agent'\nport = 5440\nunix_socket_directories = '/run/it''s'\n"),
                "{text}"
            );
            assert!(link.is_dir() && is_our_link(&link) && missing_original(&cluster).is_none());
            if is_edited {
                fs::write(&conf, "work_mem = 1MB\n").unwrap();
            }

            unshield(&server, &cluster).unwrap();
            unshield(&server, &cluster).unwrap();
            assert_eq!(state(), before);
            let files = fs::read_dir(dir.path()).unwrap().count();
            assert_eq!(files, 1 + usize::from(has_link) + usize::from(is_edited));
        }
    }
}
