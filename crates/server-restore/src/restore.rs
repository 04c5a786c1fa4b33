//! Restores a base backup and replays the WAL. If a jump of the original server's clock made replay stop too early,
//! both steps are repeated.

use std::fs;
use std::path::{Path, PathBuf};

use futures::future::LocalBoxFuture;
use reeve_storage::backup::clock::Check;
use reeve_storage::backup::pgbackrest::info::Info;
use reeve_storage::backup::pgbackrest::replay::Stop;
use reeve_storage::backup::pgbackrest::{self, CONFIG_FILE, GOOGLE_KEY_FILE, absolute};

use crate::checks;
use crate::error::{Error, failed, summary};
use crate::target::Target;

/// What to restore.
pub struct Request<'a> {
    /// pgBackRest's configuration for reading the archive.
    pub config: &'a str,
    /// The key of a Google service account. `config` must expect it as [`GOOGLE_KEY_FILE`] in the target's folder.
    pub google_key: Option<&'a str>,
    /// The folder with PostgreSQL's programs. If `None`, the default folders of Debian and Red Hat are searched.
    pub bin_dir: Option<&'a Path>,
    /// The time to restore to. With `None`, replay runs to the end of the archive.
    pub time: Option<jiff::Timestamp>,
}

/// The stages of a restore, for progress reports.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The archive has a base backup, and the matching version of PostgreSQL is installed on this machine.
    ArchiveRead,
    Restoring,
    Replaying,
    /// The restore is repeated, because a jump of the original server's clock made the first replay stop too early.
    RestoringAgain,
}

/// A restored server. It is stopped.
pub struct Server {
    pub bin_dir: PathBuf,
    /// Empty if no transaction was replayed.
    pub last_commit: String,
    /// Whether replay ended before the end of the archive, although the request had no target time.
    pub is_cut_short: bool,
    pub databases: Vec<String>,
    pub warnings: Vec<String>,
}

impl Target {
    pub fn restore<'a>(
        &'a self,
        request: Request<'a>,
        report: &'a dyn Fn(Step),
    ) -> LocalBoxFuture<'a, Result<Server, Error>> {
        Box::pin(self.restore_and_check(request, report))
    }

    async fn restore_and_check(&self, request: Request<'_>, report: &dyn Fn(Step)) -> Result<Server, Error> {
        let Request { config, google_key, bin_dir, time } = request;
        if let Some(key) = google_key {
            self.write(GOOGLE_KEY_FILE, key)?;
        }
        let folder = self.folder.display();
        self.write(CONFIG_FILE, &format!("{config}lock-path={folder}\nspool-path={folder}\n"))?;
        let info = self.pgbackrest(&["info".to_owned(), "--output=json".to_owned()]).await?;
        let info = read_info(&info)?;
        let bin_dir = find_programs(bin_dir, info.postgres())?;
        report(Step::ArchiveRead);
        let stop = time.map_or(Stop::End, Stop::Time);

        let list = ["repo-ls", "--recurse", "archive/reeve"].map(str::to_owned);
        let files = self.pgbackrest(&list).await?;
        // If the newest timeline's history file is lost, `newest_timeline` can return an older timeline. In that case
        // set no target timeline, so that a base backup from the newest timeline can still be restored.
        let written = info.newest_segment().map_or(0, |segment| segment.timeline);
        let timeline = newest_timeline(&files).filter(|timeline| *timeline >= written);

        report(Step::Restoring);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut restore = pgbackrest::restore_args(&self.folder).map_err(failed)?;
        restore.push(format!("--process-max={}", cores.min(16)));
        if let Some((_, time)) = stop.setting() {
            // These options make pgBackRest choose a base backup from before the target time.
            restore.extend(["--type=time".to_owned(), format!("--target={time}")]);
        }
        let fallbacks = self.restore_first_intact(&mut restore, &info, time).await?;

        report(Step::Replaying);
        let mut replayed = self.replay(&bin_dir, timeline, stop).await?;
        if let Some(target) = time.map(jiff::Timestamp::as_microsecond) {
            let last = replayed.last_commit.parse().ok().map(jiff::Timestamp::as_microsecond);
            let mut check = Check::new(target, replayed.end_lsn, last);
            if let Err(error) = checks::read_wal(self, &files, &bin_dir, replayed.end_lsn, &mut check).await {
                check = Check::default();
                let warning = format!("jumps of the server's clock were not checked: {error}");
                replayed.warnings.push(warning);
            }
            if let Some(lsn) = check.replay_to() {
                report(Step::RestoringAgain);
                self.remove_restored();
                self.pgbackrest(&restore).await?;
                replayed = self.replay(&bin_dir, timeline, Stop::Lsn(lsn)).await?;
            }
            replayed.warnings.extend(check.warnings());
        }
        replayed.warnings.extend(fallbacks);
        let is_cut_short = match info.newest_segment().filter(|_| time.is_none()) {
            Some(last) => !checks::is_complete(self, &files, last, replayed.end_lsn).await?,
            None => false,
        };
        Ok(Server {
            bin_dir,
            last_commit: replayed.last_commit,
            is_cut_short,
            databases: replayed.databases,
            warnings: replayed.warnings,
        })
    }

    /// Runs pgBackRest with the arguments in `restore`. If a base backup is damaged, this method tries the next older
    /// backup, and updates `restore` to select that backup. It returns a warning for each damaged backup.
    async fn restore_first_intact(
        &self,
        restore: &mut Vec<String>,
        info: &Info,
        time: Option<jiff::Timestamp>,
    ) -> Result<Vec<String>, Error> {
        // List the usable base backups, newest first. Without `--set`, pgBackRest picks the newest of them.
        let usable =
            info.backup.iter().filter(|base| time.is_none_or(|time| base.timestamp.stop < time.as_second()));
        let labels: Vec<&str> = usable.rev().map(|base| base.label.as_str()).collect();
        let (mut warnings, length) = (Vec::new(), restore.len());
        loop {
            match (self.pgbackrest(restore).await, labels.get(warnings.len()..)) {
                (Err(Error::Damaged(_)), Some([damaged, older, ..])) => {
                    warnings
                        .push(format!("base backup {damaged} is damaged, so the older {older} was tried"));
                    self.remove_restored();
                    restore.truncate(length);
                    restore.push(format!("--set={older}"));
                }
                (restored, _) => return restored.map(|_| warnings),
            }
        }
    }

    fn remove_restored(&self) {
        for name in ["data", "tablespaces"] {
            // The error can be ignored. If files remain, the next command fails, because pgBackRest refuses to restore
            // into a non-empty folder.
            let _ = fs::remove_dir_all(self.folder.join(name));
        }
    }
}

/// The newest timeline that has a history file in the output of `pgbackrest repo-ls`. PostgreSQL can search for the
/// newest timeline itself, but its search stops at the first missing history file.
fn newest_timeline(files: &str) -> Option<u32> {
    let names = files.lines().filter_map(|path| path.rsplit('/').next()?.strip_suffix(".history"));
    names.filter_map(|name| u32::from_str_radix(name, 16).ok()).max()
}

/// Parses the output of `pgbackrest info`, and refuses an archive without a base backup.
fn read_info(output: &str) -> Result<Info, Error> {
    if output.contains("[FormatError]") || output.contains("[CryptoError]") {
        return Err(Error::Unreadable);
    }
    let info = Info::parse(output).map_err(failed)?;
    if info.backup.is_empty() {
        return Err(Error::NoBaseBackup(summary(&info.status().message)));
    }
    Ok(info)
}

/// Finds the folder with the programs of this major version of PostgreSQL. If `given` is set, only that folder is
/// checked. Otherwise the default folders of Debian and Red Hat are checked.
pub fn find_programs(given: Option<&Path>, version: &str) -> Result<PathBuf, Error> {
    let candidates = match given {
        Some(folder) => vec![absolute(folder).map_err(failed)?],
        None => vec![
            format!("/usr/lib/postgresql/{version}/bin").into(),
            format!("/usr/pgsql-{version}/bin").into(),
        ],
    };
    let found = candidates.into_iter().find(|folder| folder.join("postgres").exists());
    found.ok_or_else(|| Error::NoPostgres(version.to_owned()))
}
