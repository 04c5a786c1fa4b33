//! Deletes PostgreSQL's old log files, and searches its logs for the reason why a start failed.
//!
//! The server writes JSON to `log/` in its data directory and starts a new file every hour or 10 MB. Until the server
//! has opened that log, its output goes to the startup log in the agent's directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use tracing::debug;

use super::Installation;
use super::settings::LogRetention;

const STARTUP_LOG_BYTES_MAX: u64 = 1 << 20;
const TAIL_BYTES: u64 = 32 << 10;

struct LogFile {
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

impl Installation {
    /// Deletes the log files that exceed the size or age limit. A file is kept if `is_unread` returns true for the
    /// file's name and size.
    pub(crate) fn try_prune_logs(&self, is_unread: impl Fn(&str, u64) -> bool) -> io::Result<()> {
        let settings = &self.settings;
        let LogRetention { max_size_mb, max_age_s } = settings.logs;
        // Lines such as "jsonlog log/postgresql-2024-06-11_000000.json".
        let current = fs::read_to_string(settings.data_dir.join("current_logfiles")).unwrap_or_default();
        let is_current = |path: &Path| {
            let mut names = current.lines().filter_map(|line| line.split_once(' '));
            names.any(|(_, name)| path.ends_with(name))
        };
        let mut total = 0;
        for (rank, file) in self.log_files()?.iter().enumerate() {
            total += file.bytes;
            let is_beyond_size = max_size_mb > 0 && total > max_size_mb.saturating_mul(1 << 20);
            let age = file.modified.elapsed().unwrap_or_default();
            let is_too_old = max_age_s > 0 && age > Duration::from_secs(max_age_s);
            let name = file.path.file_name().unwrap_or_default().to_string_lossy();
            let is_needed = rank == 0 || is_current(&file.path) || is_unread(&name, file.bytes);
            if (is_beyond_size || is_too_old) && !is_needed {
                fs::remove_file(&file.path)?;
                debug!(file = %file.path.display(), "deleted an old log file of PostgreSQL");
            }
        }
        Ok(())
    }

    /// PostgreSQL's JSON log files, newest first.
    pub(crate) fn json_logs(&self) -> io::Result<Vec<PathBuf>> {
        let paths = self.log_files()?.into_iter().map(|file| file.path);
        Ok(paths.filter(|path| path.extension().is_some_and(|end| end == "json")).collect())
    }

    /// The files that PostgreSQL wrote, newest first.
    fn log_files(&self) -> io::Result<Vec<LogFile>> {
        let entries = match fs::read_dir(self.settings.data_dir.join("log")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            if !entry.file_name().to_str().is_some_and(is_log_name) {
                continue;
            }
            if let Some(file) = entry.metadata().ok().filter(fs::Metadata::is_file) {
                files.push(LogFile { path: entry.path(), bytes: file.len(), modified: file.modified()? });
            }
        }
        files.sort_by(|a, b| (b.modified, &b.path).cmp(&(a.modified, &a.path)));
        Ok(files)
    }

    /// The folder that holds this member's log files while its data directory is rebuilt from the primary. If the
    /// files stayed in the data directory, the rebuild would replace them with the primary's log files.
    pub(crate) fn logs_aside(&self) -> PathBuf {
        self.work_folder().join("log")
    }

    /// Where this member's log files are now.
    pub(crate) fn own_log_folder(&self) -> PathBuf {
        let aside = Some(self.logs_aside()).filter(|folder| folder.exists());
        aside.unwrap_or_else(|| self.settings.data_dir.join("log"))
    }

    pub(crate) fn startup_log(&self) -> PathBuf {
        self.settings.state_dir.join("postgres.log")
    }

    /// Opens the startup log for a new postmaster, and first rotates the log if it is too large. No other rotation is
    /// needed, because this log grows only when PostgreSQL starts.
    pub(crate) fn open_startup_log(&self) -> io::Result<File> {
        let path = self.startup_log();
        fs::create_dir_all(&self.settings.state_dir)?;
        if fs::metadata(&path).is_ok_and(|file| file.len() > STARTUP_LOG_BYTES_MAX) {
            fs::rename(&path, path.with_added_extension("1"))?;
        }
        OpenOptions::new().create(true).append(true).open(path)
    }

    /// A hint that tells the operator where PostgreSQL's logs are.
    pub(crate) fn log_hint(&self) -> String {
        let folder = self.settings.data_dir.join("log");
        format!("see {} and {}", self.startup_log().display(), folder.display())
    }

    /// Finds in the logs why the postmaster with this `pid` exited. Lines from other processes are left out, because
    /// those lines may hold tenants' data.
    pub(crate) fn start_failure(&self, pid: u32) -> String {
        #[derive(Deserialize)]
        struct Line {
            pid: u32,
            error_severity: String,
            message: String,
        }
        let is_cause = |severity: &str, message: &str| {
            ["FATAL", "PANIC"].contains(&severity) || message.starts_with("could not")
        };
        let mut causes = Vec::new();
        // "2024-06-11 09:00:00.000 UTC [4711] FATAL:  XX000: message"
        let prefix = format!(" [{pid}] ");
        for line in tail(&self.startup_log()).unwrap_or_default().lines() {
            let line = line.split_once(&prefix).and_then(|(_, rest)| rest.split_once(":  "));
            let cause = line.filter(|(severity, message)| is_cause(severity, message));
            causes.extend(cause.map(|(_, message)| message.to_owned()));
        }
        let files = self.json_logs().unwrap_or_default();
        for line in files.first().and_then(|path| tail(path).ok()).unwrap_or_default().lines() {
            let line = serde_json::from_str::<Line>(line).ok();
            let cause = line.filter(|line| line.pid == pid && is_cause(&line.error_severity, &line.message));
            causes.extend(cause.map(|line| line.message));
        }
        match causes.is_empty() {
            true => self.log_hint(),
            false => causes.join("; "),
        }
    }
}

/// Whether a file name matches the pattern in `log_filename`. The match is strict, so that the agent never deletes
/// logs that an operator has copied or compressed.
pub(crate) fn is_log_name(name: &str) -> bool {
    let shape = name.replace(|c: char| c.is_ascii_digit(), "0");
    matches!(shape.strip_prefix("postgresql-0000-00-00_000000."), Some("json" | "log"))
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
