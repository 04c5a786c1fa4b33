//! Parses the output of `pgbackrest info --output=json`.

use serde::Deserialize;

use crate::backup::wal::Segment;

/// Information about a repository's stanza. Each repository has exactly one stanza.
#[derive(Deserialize)]
pub struct Info {
    /// The finished base backups, oldest first.
    pub backup: Vec<Backup>,
    #[serde(default)]
    archive: Vec<Archive>,
    db: Vec<Server>,
    repo: [Repository; 1],
}

#[derive(Deserialize)]
pub struct Backup {
    pub label: String,
    pub r#type: String,
    /// The names of WAL segments.
    pub archive: Span<String>,
    pub lsn: Span<String>,
    /// In seconds since the Unix epoch, rounded down.
    pub timestamp: Span<i64>,
    #[serde(default)]
    info: Sizes,
    /// pgBackRest lists the databases only if it is run with `--set`.
    #[serde(default, rename = "database-ref")]
    pub databases: Vec<Database>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Sizes {
    repository: StoredSize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredSize {
    delta: u64,
}

#[derive(Deserialize)]
pub struct Span<T> {
    pub start: T,
    pub stop: T,
}

#[derive(Deserialize)]
pub struct Database {
    pub name: String,
}

#[derive(Deserialize)]
pub struct Status {
    pub code: u32,
    pub message: String,
}

#[derive(Deserialize)]
struct Archive {
    max: Option<String>,
}

#[derive(Deserialize)]
struct Server {
    version: String,
}

#[derive(Deserialize)]
struct Repository {
    status: Status,
}

impl Backup {
    /// The size of the backup's own files in the repository.
    pub fn size_bytes(&self) -> u64 {
        self.info.repository.delta
    }
}

impl Info {
    pub fn parse(output: &str) -> serde_json::Result<Info> {
        let [info]: [Info; 1] = serde_json::from_str(output)?;
        Ok(info)
    }

    /// The repository's status. Check this status for errors, because `pgbackrest info` exits with 0 even if it cannot
    /// read the repository.
    pub fn status(&self) -> &Status {
        &self.repo[0].status
    }

    /// PostgreSQL's major version. Empty if the repository could not be read.
    pub fn postgres(&self) -> &str {
        self.db.last().map_or("", |server| server.version.as_str())
    }

    pub fn newest_segment(&self) -> Option<Segment> {
        Segment::parse(self.archive.last()?.max.as_deref()?)
    }
}
