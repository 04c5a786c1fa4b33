//! Reads `pg_control` with `pg_controldata`, which needs no running server.

use std::collections::BTreeMap;

use reeve_database::Error;
use reeve_storage::backup::wal::parse_lsn;

use super::Installation;

/// Settings that must be at least as large on a standby as on its primary. Each entry has the setting's name, its
/// label in the output of `pg_controldata`, and its default.
const SHARED_LIMITS: [(&str, &str, u64); 5] = [
    ("max_connections", "max_connections", 100),
    ("max_worker_processes", "max_worker_processes", 8),
    ("max_wal_senders", "max_wal_senders", 10),
    ("max_prepared_transactions", "max_prepared_xacts", 0),
    ("max_locks_per_transaction", "max_locks_per_xact", 64),
];

/// The fields of `pg_control`, by their labels.
pub(crate) struct ControlFile(BTreeMap<String, String>);

/// A setting that is smaller on this instance than on the primary whose WAL this instance replays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaisedLimit {
    pub name: &'static str,
    pub configured: u64,
    pub needed: u64,
}

impl ControlFile {
    /// Returns the settings in `values` that are below the primary's values, which `pg_control` records.
    pub(crate) fn limits_above(&self, values: &BTreeMap<String, String>) -> Vec<RaisedLimit> {
        let limits = SHARED_LIMITS.into_iter().filter_map(|(name, label, default)| {
            Some(RaisedLimit {
                name,
                configured: values.get(name).map_or(Ok(default), |value| value.parse()).ok()?,
                needed: self.field(&format!("{label} setting")).parse().ok()?,
            })
        });
        limits.filter(|limit| limit.configured < limit.needed).collect()
    }

    fn field(&self, label: &str) -> &str {
        self.0.get(label).map_or("", String::as_str)
    }

    pub(crate) fn system_identifier(&self) -> &str {
        self.field("Database system identifier")
    }

    /// Whether a standby needs a larger value of the setting `name` to replay the primary's WAL. `running` is the
    /// standby's current value.
    pub(crate) fn needs_more(&self, name: &str, running: u64) -> bool {
        SHARED_LIMITS.iter().any(|(limit, label, _)| {
            let needed = self.field(&format!("{label} setting")).parse::<u64>();
            *limit == name && needed.is_ok_and(|needed| running < needed)
        })
    }

    /// The LSN of the shutdown checkpoint, if the instance was a primary and shut down cleanly.
    pub(crate) fn shutdown_lsn(&self) -> Option<u64> {
        let lsn = parse_lsn(self.field("Latest checkpoint location"))?;
        (self.field("Database cluster state") == "shut down").then_some(lsn)
    }
}

impl Installation {
    /// Whether the WAL of the last checkpoint is missing or unreadable. PostgreSQL cannot start without that WAL, and
    /// `pg_rewind` cannot rewind the directory.
    pub(crate) async fn has_lost_checkpoint(&self) -> Result<bool, Error> {
        let control = self.control_file().await?;
        for label in ["Latest checkpoint's REDO location", "Latest checkpoint location"] {
            let mut command = self.command("pg_waldump");
            command.args(["--quiet", "--limit=1", "--start", control.field(label)]);
            command.args(["--timeline", control.field("Latest checkpoint's TimeLineID")]);
            command.arg("--path").arg(self.settings.data_dir.join("pg_wal"));
            if !command.kill_on_drop(true).output().await?.status.success() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn control_file(&self) -> Result<ControlFile, Error> {
        let mut command = self.command("pg_controldata");
        command.env_remove("LANGUAGE").arg(&self.settings.data_dir);
        let output = command.output().await?;
        let (text, errors) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        // The checksum can fail if pg_control is read while PostgreSQL writes it. pg_controldata then prints a
        // warning but still succeeds, so search its output too.
        if !output.status.success() || text.contains("CRC") || errors.contains("CRC") {
            let message = format!("pg_control cannot be read or fails its checksum: {}", errors.trim());
            return Err(Error::retry("CONTROL_FILE", message));
        }
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        let fields = fields.map(|(label, value)| (label.to_owned(), value.trim().to_owned()));
        Ok(ControlFile(fields.collect()))
    }
}
