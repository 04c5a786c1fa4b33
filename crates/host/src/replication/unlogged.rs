//! Watches the files of unlogged tables, so that the registry knows whether a change of primary would lose rows.
//!
//! Files are read instead of tables, because a server may have thousands of databases. Deleted rows therefore count
//! until a vacuum has shortened their table. A sequence's file does not show its use, because no checkpoint writes an
//! unlogged page, so a database with unlogged sequences is asked about them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use reeve_database::Error;
use reeve_domain::TenantId;
use reeve_domain::group::replication::unlogged::{NAMED_MAX, Scan};
use sqlx::Connection;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::member::Member;
use crate::installation::tablespaces::database_folders;
use crate::installation::unlogged::{init_forks_in, main_fork};

const PERIOD: Duration = Duration::from_millis(250);
/// After a slow scan, the pause is this many times as long as the scan.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A folder's modification time is coarse, so it may not show a change that follows another within this time.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

const NAMES: &str = "SELECT datname::text FROM pg_database WHERE oid = ANY ($1::bigint[]::oid[]) ORDER BY 1";

/// The last 8 bytes of a sequence's only page begin with this number.
const SEQUENCE_MAGIC: u32 = 0x1717;
const SEQUENCE_MAGIC_AT: u64 = 8184;

const OPEN_DATABASE: &str =
    "SELECT datname::text FROM pg_database WHERE oid = $1::bigint::oid AND datallowconn";
/// Counts the unlogged sequences, and tells whether any may have issued a value. One that belongs to no unlogged table
/// always counts, because no file would show its first use.
const SEQUENCES: &str = "SELECT count(*), coalesce(bool_or(CASE WHEN EXISTS (\
    SELECT FROM pg_depend d JOIN pg_class t ON t.oid = d.refobjid \
    WHERE d.classid = 'pg_class'::regclass AND d.objid = s.oid AND d.refclassid = 'pg_class'::regclass \
    AND d.deptype IN ('a', 'i') AND t.relpersistence = 'u') \
    THEN pg_sequence_last_value(s.oid::regclass) IS NOT NULL ELSE true END), false) \
    FROM pg_class s WHERE s.relkind = 'S' AND s.relpersistence = 'u'";

/// Whether each database's sequences count. An answer holds until the database's init forks change, or it gets rows.
type Answers = BTreeMap<i64, (Vec<PathBuf>, bool)>;

/// The init forks in each database's folder, by the database's OID. A folder is listed again only if it has changed.
#[derive(Default)]
struct Folders(BTreeMap<i64, (Option<SystemTime>, Vec<PathBuf>)>);

impl Member {
    pub(super) async fn watch_unlogged(self: Arc<Member>) {
        let (mut folders, mut answers) = (Folders::default(), Answers::new());
        loop {
            let began = Instant::now();
            if self.host.members().has_standbys() {
                match self.scan_unlogged(&mut folders, &mut answers).await {
                    Ok(scan) => self.memory.lock().unlogged = Some((began, scan)),
                    Err(error) => debug!(%error, "cannot look for unlogged tables"),
                }
            }
            sleep((began.elapsed() * PAUSE_FACTOR).clamp(PERIOD, PAUSE_MAX)).await;
        }
    }

    async fn scan_unlogged(&self, folders: &mut Folders, answers: &mut Answers) -> Result<Scan, Error> {
        let (data_dir, known) = (self.host.settings().data_dir.clone(), std::mem::take(folders));
        let update = move || {
            known.update(&data_dir).map(|folders| (folders.with_rows(), folders.sequences(), folders))
        };
        let (mut with_rows, sequences, updated) = spawn_blocking(update).await.map_err(io::Error::from)??;
        *folders = updated;
        let mut earlier = std::mem::take(answers);
        for (oid, files, forks) in sequences {
            if with_rows.contains(&oid) {
                continue;
            }
            let (is_final, counts) = match earlier.remove(&oid) {
                Some((asked, counts)) if asked == forks => (true, counts),
                // A database that does not answer counts.
                _ => self.ask_about_sequences(oid, files).await.unwrap_or((false, true)),
            };
            if is_final {
                answers.insert(oid, (forks, counts));
            }
            if counts {
                with_rows.push(oid);
            }
        }
        let mut names: Vec<String> = Vec::new();
        if !with_rows.is_empty() {
            names = sqlx::query_scalar(NAMES).bind(with_rows).fetch_all(self.host.server()).await?;
        }
        // The database that a move or a restore is loading counts for its tenant too.
        let mut tenants: Vec<TenantId> =
            names.iter().filter_map(|name| self.host.server().tenant_of_database(name)).collect();
        tenants.sort();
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

    /// Returns whether the answer covers all `files`, which it does not until their transaction has committed, and
    /// whether the sequences count. Only a tenant's live database issues values.
    async fn ask_about_sequences(&self, oid: i64, files: usize) -> Result<(bool, bool), Error> {
        let server = self.host.server();
        let name: Option<String> = sqlx::query_scalar(OPEN_DATABASE).bind(oid).fetch_optional(server).await?;
        let Some(name) = name.filter(|name| server.tenant_served_from(name).is_some()) else {
            return Ok((false, false));
        };
        let mut session = server.control(&name).await?;
        let (found, counts): (i64, bool) = sqlx::query_as(SEQUENCES).fetch_one(&mut session).await?;
        // The answer is complete, whether or not the session ends cleanly.
        let _ = session.close().await;
        Ok((found as usize == files, counts))
    }
}

impl Folders {
    fn update(mut self, data_dir: &Path) -> io::Result<Folders> {
        let mut updated = Folders::default();
        for (oid, folders) in database_folders(data_dir)? {
            let times =
                folders.iter().map(|folder| fs::metadata(folder).and_then(|found| found.modified()).ok());
            let modified = times.collect::<Option<Vec<_>>>().and_then(|times| times.into_iter().max());
            let modified = modified.filter(|at| at.elapsed().is_ok_and(|age| age > SETTLED_AFTER));
            let forks = match self.0.remove(&oid) {
                Some((listed, forks)) if listed.is_some() && listed == modified => forks,
                _ => folders
                    .iter()
                    .map(|folder| init_forks_in(folder))
                    .collect::<io::Result<Vec<_>>>()?
                    .concat(),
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

    /// The databases that have unlogged sequences, each with their number and with all its init forks.
    fn sequences(&self) -> Vec<(i64, usize, Vec<PathBuf>)> {
        let found = self.0.iter().filter_map(|(oid, (_, forks))| {
            let files = forks.iter().filter(|fork| is_sequence(fork)).count();
            (files > 0).then(|| (*oid, files, forks.clone()))
        });
        found.collect()
    }
}

/// This is false on a standby, which has no main forks of unlogged relations.
fn is_sequence(init_fork: &Path) -> bool {
    let mut magic = [0; 4];
    let read = fs::File::open(init_fork).and_then(|file| file.read_exact_at(&mut magic, SEQUENCE_MAGIC_AT));
    read.is_ok() && u32::from_ne_bytes(magic) == SEQUENCE_MAGIC && main_fork(init_fork).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pages_of_an_unlogged_table_count_as_rows() {
        let data_dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: usize| {
            let path = data_dir.path().join("base").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, vec![0; bytes]).unwrap();
        };
        // A logged table, an unlogged index, and an empty unlogged table.
        for (name, bytes) in
            [("1/7", 8), ("2/7", 8), ("2/7_init", 8), ("3/7", 0), ("3/7_init", 0), ("pgsql_tmp/7", 8)]
        {
            write(name, bytes);
        }
        let folders = Folders::default().update(data_dir.path()).unwrap();
        assert!(folders.with_rows().is_empty());
        for (name, bytes) in [("3/7", 8), ("1/8", 8), ("1/8_init", 0)] {
            write(name, bytes);
        }
        assert_eq!(folders.update(data_dir.path()).unwrap().with_rows(), [1, 3]);
    }
}
