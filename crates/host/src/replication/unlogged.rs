//! Watches the files of unlogged tables, so that the registry knows whether a change of primary would lose rows.
//!
//! Files are read instead of tables, because a server may have thousands of databases. Deleted rows therefore count
//! until a vacuum has shortened their table.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use reeve_database::Error;
use reeve_database::identifiers::tenant_of;
use reeve_domain::TenantId;
use reeve_domain::group::replication::unlogged::{NAMED_MAX, Scan};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::member::Member;
use crate::installation::unlogged::{init_forks_in, main_fork};

const PERIOD: Duration = Duration::from_millis(250);
/// After a slow scan, the pause is this many times as long as the scan.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A folder's modification time is coarse, so it may not show a change that follows another within this time.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

const NAMES: &str = "SELECT datname::text FROM pg_database WHERE oid = ANY ($1::bigint[]::oid[]) ORDER BY 1";

/// The init forks in each database's folder, by the database's OID. A folder is listed again only if it has changed.
#[derive(Default)]
struct Folders(BTreeMap<i64, (Option<SystemTime>, Vec<PathBuf>)>);

impl Member {
    pub(super) async fn watch_unlogged(self: Arc<Member>) {
        let mut folders = Folders::default();
        loop {
            let began = Instant::now();
            if self.host.members().has_standbys() {
                match self.scan_unlogged(&mut folders).await {
                    Ok(scan) => self.memory.lock().unlogged = Some((began, scan)),
                    Err(error) => debug!(%error, "cannot look for unlogged tables"),
                }
            }
            sleep((began.elapsed() * PAUSE_FACTOR).clamp(PERIOD, PAUSE_MAX)).await;
        }
    }

    async fn scan_unlogged(&self, folders: &mut Folders) -> Result<Scan, Error> {
        let (base, known) = (self.host.settings().data_dir.join("base"), std::mem::take(folders));
        let update = move || known.update(&base).map(|folders| (folders.with_rows(), folders));
        let (with_rows, updated) = spawn_blocking(update).await.map_err(io::Error::from)??;
        *folders = updated;
        let mut names: Vec<String> = Vec::new();
        if !with_rows.is_empty() {
            names = sqlx::query_scalar(NAMES).bind(with_rows).fetch_all(self.host.server()).await?;
        }
        // The database that a move or a restore is loading counts for its tenant too.
        let mut tenants: Vec<TenantId> = names.iter().filter_map(|name| tenant_of(name)).collect();
        tenants.dedup();
        let tenant_count = tenants.len() as u32;
        tenants.truncate(NAMED_MAX);
        Ok(Scan {
            age_ms: 0,
            exists: folders.0.values().any(|(_, forks)| !forks.is_empty()),
            tenant_count,
            tenants,
        })
    }
}

impl Folders {
    fn update(mut self, base: &Path) -> io::Result<Folders> {
        let mut updated = Folders::default();
        for folder in fs::read_dir(base)? {
            let folder = folder?;
            let Ok(oid) = folder.file_name().to_string_lossy().parse::<i64>() else {
                continue;
            };
            let modified = folder.metadata().and_then(|found| found.modified()).ok();
            let modified = modified.filter(|at| at.elapsed().is_ok_and(|age| age > SETTLED_AFTER));
            let forks = match self.0.remove(&oid) {
                Some((listed, forks)) if listed.is_some() && listed == modified => forks,
                _ => init_forks_in(&folder.path())?,
            };
            updated.0.insert(oid, (modified, forks));
        }
        Ok(updated)
    }

    /// The databases in which an unlogged table has pages. Unlike an index or a sequence, a table has an empty init fork.
    fn with_rows(&self) -> Vec<i64> {
        let size = |path: &Path| fs::metadata(path).map(|file| file.len()).ok();
        let has_rows = |fork: &PathBuf| size(fork) == Some(0) && size(&main_fork(fork)) > Some(0);
        self.0.iter().filter(|(_, (_, forks))| forks.iter().any(has_rows)).map(|(oid, _)| *oid).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pages_of_an_unlogged_table_count_as_rows() {
        let base = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: usize| {
            let path = base.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, vec![0; bytes]).unwrap();
        };
        // A logged table, an unlogged index, and an empty unlogged table.
        for (name, bytes) in
            [("1/7", 8), ("2/7", 8), ("2/7_init", 8), ("3/7", 0), ("3/7_init", 0), ("pgsql_tmp/7", 8)]
        {
            write(name, bytes);
        }
        let folders = Folders::default().update(base.path()).unwrap();
        assert!(folders.with_rows().is_empty());
        for (name, bytes) in [("3/7", 8), ("1/8", 8), ("1/8_init", 0)] {
            write(name, bytes);
        }
        assert_eq!(folders.update(base.path()).unwrap().with_rows(), [1, 3]);
    }
}
