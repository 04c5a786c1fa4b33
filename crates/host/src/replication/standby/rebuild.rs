//! Rebuilds the data directory from the primary, with `pg_basebackup` or `pg_rewind`.
//!
//! The directory is marked incomplete first, so that PostgreSQL is not started on it if the agent dies midway.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use reeve_database::Error;
use reeve_database::server::settings::SessionSettings;
use reeve_domain::takeover::FORMER_DIR;
use reeve_proto::v1::MemberRole;
use reeve_storage::files::rename;
use rustix::process::{Pid, Signal, kill_process};
use tracing::{info, warn};

use super::upstream::Upstream;
use crate::disk::{read_if_there, sync_file_system, write_durably};
use crate::failpoint::{self, Failpoint};
use crate::replication::member::Member;
use crate::replication::primary::checkpoint;
use crate::replication::saved::{Data, Saved};
use crate::replication::topology::slot_name;

const AUTO_CONF: &str = "postgresql.auto.conf";
const REJECTED_AUTO_CONF: &str = "postgresql.auto.conf.rejected";
/// If a data directory cannot be rewound, it is moved to this subfolder of the work folder when a clone replaces it.
const KEPT: &str = "before-clone";
/// The subfolder of the work folder for the tablespaces of clones. Each clone has a folder of its own there.
const TABLESPACES: &str = "tablespaces";
/// The `application_name` of `pg_basebackup` and `pg_rewind`. It is not a valid member name, so the primary does not
/// mistake these tools for a standby.
const APPLICATION: &str = "reeve rebuild";
/// `pg_basebackup` fails with this message if it has read a damaged page.
const CHECKSUM_ERROR: &str = "checksum error occurred";
const EXIT_POLL: Duration = Duration::from_millis(20);

/// The command-line argument that names a tool's target directory. It also serves to find the tool's processes.
/// Dropping a `Target` kills those processes, including the WAL receiver that `pg_basebackup` forks.
struct Target(OsString);

impl Member {
    /// Refuses to replace this member's data while a database is damaged on the primary, because this member may have
    /// the only healthy copy.
    pub(super) fn check_may_replace(&self, data: Data, needed: &str) -> Result<(), Error> {
        if !self.topology().keep_data || !self.has_readable(data) {
            return Ok(());
        }
        let why = format!(
            "it needs {needed}, but keeps its data while the primary is damaged; follow the runbook DataDamaged"
        );
        Err(Error::retry("KEEP_DATA", why))
    }

    fn has_readable(&self, data: Data) -> bool {
        self.host.installation().has_data() && matches!(data, Data::Intact | Data::Diverged(_))
    }

    /// Replaces the data directory with a new clone. `is_requested` means that an operator asked for the clone.
    /// With `keeps_former`, the former data directory is kept if the disk has room. So it is on the machine where the
    /// server was taken over, because the directory may hold an operator's files.
    pub(super) async fn clone_from(
        &self,
        upstream: &Upstream,
        is_requested: bool,
        keeps_former: bool,
    ) -> Result<(), Error> {
        let (work, data_dir) =
            (self.host.installation().work_folder(), self.host.installation().real_data_dir());
        let (clone, replaced) = (work.join("clone"), work.join("replaced"));
        self.host.installation().inspect_data_dir()?;
        let keeps_former = keeps_former || work.join(FORMER_DIR).exists();
        let tablespaces = upstream.clone().connect().await?.tablespaces().await?;
        let before = self.store.get();
        self.begin_rebuild(MemberRole::Cloning).await?;
        remove_folder(&clone).await?;
        remove_unused_tablespaces(&work, &data_dir).await?;
        failpoint::at("clone", false, Failpoint::Before).await;
        let mut arguments = vec![
            format!("--dbname={}", conninfo(upstream)),
            format!("--slot={}", slot_name(&self.name)),
            "--wal-method=stream".to_owned(),
            "--checkpoint=fast".to_owned(),
            "--no-manifest".to_owned(),
            "--no-sync".to_owned(),
        ];
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string();
        let spare = std::path::absolute(work.join(TABLESPACES).join(now))?;
        arguments.extend(tablespaces.iter().filter_map(|(oid, folder)| mapping(*oid, folder, &spare)));
        let copied = self.run_tool("pg_basebackup", self.clone_target(), &arguments).await;
        let is_source_damaged =
            copied.as_ref().is_err_and(|error| error.to_string().contains(CHECKSUM_ERROR));
        self.memory.lock().is_source_damaged = is_source_damaged;
        // Check again: damage on the primary may have been found during the copy.
        let allowed = match is_requested {
            true => Ok(()),
            false => self.check_may_replace(before.data, "a new clone"),
        };
        if (is_source_damaged || allowed.is_err()) && self.has_readable(before.data) {
            // The data directory is untouched, and may be the only healthy copy.
            let keep =
                move |saved: &mut Saved| (saved.data, saved.reinit_done) = (before.data, before.reinit_done);
            self.store.update(keep).await?;
            self.set_role(MemberRole::Stopped);
        }
        copied.map(drop).and(allowed)?;
        sync_with_tablespaces(&clone)?;
        failpoint::at("clone", false, Failpoint::After).await;

        remove_folder(&replaced).await?;
        // Remove the primary's log files, which the audit collector would read as this member's.
        remove_folder(&clone.join("log")).await?;
        // The data directory may have changed during the clone. Check again that it belongs to this agent before
        // replacing it.
        self.host.installation().inspect_data_dir()?;
        let own_settings = self.set_own_files_aside()?;
        {
            let _files = self.host.config_files().lock().await;
            if self.host.installation().has_data() {
                rename(&data_dir, &replaced)?;
            }
            rename(&clone, &data_dir).map_err(|error| {
                let why = format!("the clone cannot be renamed to {}", data_dir.display());
                Error::from(error).of(why + " (on a mount point, use a subdirectory)")
            })?;
        }
        self.finish_rebuild(Data::Intact, &own_settings).await?;
        info!("the clone is complete");
        if keeps_former && replaced.exists() {
            keep_if_room(&replaced, &work).await?;
        }
        remove_folder(&replaced).await?;
        remove_unused_tablespaces(&work, &data_dir).await
    }

    pub(super) async fn rewind_from(&self, upstream: &Upstream) -> Result<(), Error> {
        info!(from = upstream.name, "rewinding");
        // Force a restartpoint, so that the shutdown records the true end of the WAL in pg_control. pg_rewind reads
        // it from there.
        if let Ok(mut session) = self.host.server().control("postgres").await {
            checkpoint(&mut session).await?;
        }
        self.begin_rebuild(MemberRole::Rewinding).await?;
        failpoint::at("rewind", false, Failpoint::Before).await;
        let own_settings = self.set_own_files_aside()?;
        let arguments = [
            format!("--source-server={}", conninfo(upstream)),
            "--no-ensure-shutdown".to_owned(),
            "--no-sync".to_owned(),
        ];
        let output = self.run_tool("pg_rewind", self.rewind_target(), &arguments).await?;
        let data_dir = &self.host.settings().data_dir;
        // The WAL may be on another disk.
        sync_file_system(&data_dir.join("pg_wal"))?;
        sync_with_tablespaces(data_dir)?;
        failpoint::at("rewind", false, Failpoint::After).await;
        if output.contains("no rewind required") {
            return Err(Error::retry("REWIND", "pg_rewind did not find the divergence"));
        }
        self.finish_rebuild(Data::Rewound, &own_settings).await?;
        info!("the rewind is complete");
        Ok(())
    }

    /// Whether the files show that a clone or rewind took place, and that PostgreSQL has not started since.
    pub(in crate::replication) fn shows_rebuild(&self) -> bool {
        self.host.installation().logs_aside().exists()
            || self.host.settings().data_dir.join("backup_label").exists()
    }

    async fn begin_rebuild(&self, role: MemberRole) -> Result<(), Error> {
        if self.host.postmaster().is_stopping() {
            return Err(Error::retry("STOP", "the agent is stopping"));
        }
        self.stop_standby().await?;
        self.end_rebuild_tools().await;
        self.set_role(role);
        let begin = move |saved: &mut Saved| {
            saved.data = Data::Incomplete;
            if role == MemberRole::Cloning {
                saved.reinit_done = saved.topology.reinit_revision;
            }
        };
        Ok(self.store.update(begin).await?)
    }

    /// Moves PostgreSQL's log folder out of the data directory, and returns the content of `postgresql.auto.conf`.
    /// Otherwise a clone or a rewind would replace both with the primary's versions.
    fn set_own_files_aside(&self) -> io::Result<Vec<u8>> {
        let data_dir = &self.host.settings().data_dir;
        if data_dir.join("log").exists() && !self.host.installation().logs_aside().exists() {
            fs::rename(data_dir.join("log"), self.host.installation().logs_aside())?;
        }
        let settings = read_if_there(&data_dir.join(AUTO_CONF))?.unwrap_or_default();
        if !self.host.postmaster().is_auto_conf_rejected() {
            return Ok(settings);
        }
        let copy = self.agent_dir.join(REJECTED_AUTO_CONF);
        write_durably(&copy, &settings)?;
        warn!(copy = %copy.display(), "{AUTO_CONF} prevents PostgreSQL from starting; emptying the file");
        Ok(Vec::new())
    }

    /// Restores this member's log and configuration files, in place of the versions that were copied from the primary.
    async fn finish_rebuild(&self, data: Data, own_settings: &[u8]) -> Result<(), Error> {
        let (host, data_dir) = (&self.host, &self.host.settings().data_dir);
        host.installation().write_standby_signal()?;
        host.installation().write_owned(&data_dir.join(AUTO_CONF), own_settings)?;
        remove_folder(&data_dir.join("log")).await?;
        if self.host.installation().logs_aside().exists() {
            fs::rename(self.host.installation().logs_aside(), data_dir.join("log"))?;
        }
        {
            let _files = host.config_files().lock().await;
            host.config_files().configure()?;
        }
        host.postmaster().forget_start_failures();
        let finish = move |saved: &mut Saved| (saved.data, saved.wal_epoch) = (data, saved.topology.epoch);
        Ok(self.store.update(finish).await?)
    }

    /// Runs the tool, and returns what it wrote to stderr.
    async fn run_tool(&self, tool: &str, target: Target, arguments: &[String]) -> Result<String, Error> {
        let mut command = self.host.installation().command(tool);
        command.arg(&target.0).args(arguments).env_remove("LANGUAGE");
        let output = command.kill_on_drop(true).output().await;
        let output = output.map_err(|error| Error::from(error).of(format!("cannot run {tool}")))?;
        let text = String::from_utf8_lossy(&output.stderr);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        match output.status.success() {
            true => Ok(text),
            false => Err(Error::retry("REBUILD", format!("{tool} failed ({}): {text}", output.status))),
        }
    }

    fn clone_target(&self) -> Target {
        Target::new("--pgdata=", &self.host.installation().work_folder().join("clone"))
    }

    fn rewind_target(&self) -> Target {
        Target::new("--target-pgdata=", &self.host.settings().data_dir)
    }

    /// Kills any `pg_basebackup` or `pg_rewind` that an earlier agent process or attempt left running, and waits until
    /// it is gone.
    async fn end_rebuild_tools(&self) {
        for target in [self.clone_target(), self.rewind_target()] {
            while target.kill() > 0 {
                tokio::time::sleep(EXIT_POLL).await;
            }
        }
    }
}

impl Target {
    fn new(option: &str, folder: &Path) -> Target {
        let mut argument = OsString::from(option);
        argument.push(folder);
        Target(argument)
    }

    /// Returns how many processes were signalled.
    fn kill(&self) -> usize {
        let is_tool = |process: &Path| {
            let line = fs::read(process.join("cmdline")).unwrap_or_default();
            let mut arguments = line.split(|byte| *byte == 0).skip(1);
            arguments.next() == Some(self.0.as_bytes())
                && String::from_utf8_lossy(&line).contains(APPLICATION)
        };
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let tools = processes.filter(|entry| is_tool(&entry.path()));
        let pids = tools.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        pids.filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count()
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The tools' connection string. Its timeouts are much longer than for streaming, because the copy must start again
/// from the beginning if the connection breaks.
fn conninfo(upstream: &Upstream) -> String {
    let options = SessionSettings::peer().text().replace('\\', r"\\");
    let address = upstream.conninfo(APPLICATION);
    format!("{address} keepalives_count=55 tcp_user_timeout=60000 options='{options}'")
}

/// The argument that makes `pg_basebackup` put a tablespace below `spare`. There is none if the tablespace's folder on
/// the primary is an empty folder on this host, which an operator may have given a disk of its own.
fn mapping(oid: i64, folder: &str, spare: &Path) -> Option<String> {
    if fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none()) {
        return None;
    }
    let escape = |path: &str| path.replace('=', r"\=");
    Some(format!("--tablespace-mapping={}={}/{oid}", escape(folder), escape(&spare.to_string_lossy())))
}

/// The folders of a data directory's tablespaces. Any other path has none.
fn tablespaces_of(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let links = data_dir.join("pg_tblspc");
    if !links.is_dir() {
        return Ok(Vec::new());
    }
    let mut folders = Vec::new();
    for link in fs::read_dir(links)? {
        match fs::canonicalize(link?.path()) {
            Ok(folder) => folders.push(folder),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(folders)
}

fn sync_with_tablespaces(data_dir: &Path) -> io::Result<()> {
    tablespaces_of(data_dir)?.iter().try_for_each(|folder| sync_file_system(folder))?;
    sync_file_system(data_dir)
}

/// Removes the clones' tablespaces that neither `data_dir` nor a data directory in the work folder links to.
async fn remove_unused_tablespaces(work: &Path, data_dir: &Path) -> Result<(), Error> {
    if !work.join(TABLESPACES).exists() {
        return Ok(());
    }
    let mut used = tablespaces_of(data_dir)?;
    for entry in fs::read_dir(work)? {
        used.extend(tablespaces_of(&entry?.path())?);
    }
    for entry in fs::read_dir(fs::canonicalize(work.join(TABLESPACES))?)? {
        let of_clone = entry?.path();
        if !used.iter().any(|folder| folder.starts_with(&of_clone)) {
            remove_folder(&of_clone).await?;
        }
    }
    Ok(())
}

/// Moves the former data directory to [`KEPT`], unless the disk is too full.
async fn keep_if_room(replaced: &Path, work: &Path) -> Result<(), Error> {
    let kept = work.join(KEPT);
    remove_folder(&kept).await?;
    if has_room(work) {
        rename(replaced, &kept)?;
        warn!(folder = %kept.display(), "the former data directory is kept; delete it once it is not needed");
    } else {
        warn!("the former data directory is deleted, because less than a quarter of the disk is free");
    }
    Ok(())
}

/// Whether at least a quarter of a folder's disk is free.
fn has_room(folder: &Path) -> bool {
    rustix::fs::statvfs(folder).is_ok_and(|disk| disk.f_bavail >= disk.f_blocks / 4)
}

async fn remove_folder(path: &Path) -> Result<(), Error> {
    match tokio::fs::remove_dir_all(path).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_tablespace_keeps_its_path_only_if_that_is_an_empty_folder() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, spare) = (dir.path().to_str().unwrap(), Path::new("/spare/1"));
        assert_eq!(mapping(7, folder, spare), None);
        fs::create_dir(dir.path().join("PG_15_1")).unwrap();
        assert_eq!(mapping(7, folder, spare), Some(format!("--tablespace-mapping={folder}=/spare/1/7")));
        assert_eq!(mapping(7, "/no/a=b", spare).unwrap(), r"--tablespace-mapping=/no/a\=b=/spare/1/7");
    }

    #[tokio::test]
    async fn only_tablespaces_without_a_link_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (work, data_dir) = (dir.path().join("work"), dir.path().join("data"));
        let tablespace = |clone: &str| work.join(TABLESPACES).join(clone).join("7");
        for clone in ["live", "kept", "unused"] {
            fs::create_dir_all(tablespace(clone)).unwrap();
        }
        for (owner, clone) in [(data_dir.clone(), "live"), (work.join(KEPT), "kept")] {
            fs::create_dir_all(owner.join("pg_tblspc")).unwrap();
            symlink(tablespace(clone), owner.join("pg_tblspc/7")).unwrap();
        }
        remove_unused_tablespaces(&work, &data_dir).await.unwrap();
        assert_eq!(["live", "kept", "unused"].map(|clone| tablespace(clone).exists()), [true, true, false]);
    }
}
