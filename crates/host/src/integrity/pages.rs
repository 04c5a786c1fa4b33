//! Verifies the checksums of the pages in a database's files, while PostgreSQL runs.
//!
//! Reading the files directly takes no lock, works on a standby, and covers every kind of index. It also finds a page
//! that is damaged on disk while PostgreSQL still has a good copy in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::integrity::{PAGE_BYTES, throttle};

use super::checksum::{self, Page};
use crate::handle::Host;

/// A relation is split into files of 1 GiB.
const SEGMENT_PAGES: u32 = 131_072;
const CHUNK_PAGES: u32 = 128;
/// The maximum number of suspect pages to collect for one file. More would not change the result.
const SUSPECTS_MAX: usize = 64;
/// The pause before an invalid page is read again, so that a concurrent write can finish.
const REREAD_AFTER: Duration = Duration::from_millis(200);

const IS_SUPPORTED: &str = "SELECT current_setting('data_checksums')::boolean \
    AND current_setting('block_size') = '8192' AND current_setting('segment_size') = '1GB'";
/// The range of WAL that crash recovery would replay if the server crashed now.
const REPLAYED: &str = "SELECT (redo_lsn - '0/0')::bigint, \
    (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END - '0/0')::bigint \
    FROM pg_control_checkpoint()";

/// One file of a relation's main fork. The other forks are not checked, because PostgreSQL rebuilds them if they are
/// damaged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// The path of the relation's first file in the data directory, as `pg_relation_filepath` returns it.
    relation: String,
    number: u32,
}

/// Whether the server's pages have checksums, and the usual sizes.
pub(super) async fn is_supported(host: &Host) -> Result<bool, Error> {
    Ok(sqlx::query_scalar(IS_SUPPORTED).fetch_one(host.server()).await?)
}

/// Scans one folder of the data directory, and returns the paths of the relations that have damaged pages. Call it only
/// if [`is_supported`].
pub(super) async fn scan(host: &Host, folder: &str, bytes_per_s: u64) -> Result<BTreeSet<String>, Error> {
    let data_dir = &host.settings().data_dir;
    let mut suspects = BTreeMap::new();
    let mut unpaced_bytes = 0;
    let own = folder.to_owned();
    for (segment, pages) in blocking(data_dir, move |dir| segments(dir, &own)).await? {
        let mut blocks = Vec::new();
        for first in (0..pages).step_by(CHUNK_PAGES as usize) {
            let (file, count) = (segment.clone(), CHUNK_PAGES.min(pages - first));
            blocks.extend(blocking(data_dir, move |dir| file.suspect(dir, first, count)).await?);
            if blocks.len() == SUSPECTS_MAX {
                break;
            }
            unpaced_bytes += u64::from(count) * PAGE_BYTES as u64;
            if unpaced_bytes >= u64::from(CHUNK_PAGES) * PAGE_BYTES as u64 {
                throttle(std::mem::take(&mut unpaced_bytes), bytes_per_s).await;
            }
        }
        if !blocks.is_empty() {
            suspects.insert(segment, blocks);
        }
    }
    match suspects.is_empty() {
        true => Ok(BTreeSet::new()),
        false => confirm(host, suspects).await,
    }
}

/// Checks the suspect pages again after a checkpoint, and returns the relations that are really damaged.
///
/// After a crash or a clone, a page on disk may be torn. WAL replay restores that page in memory, and the checkpoint
/// writes the restored page to disk.
async fn confirm(host: &Host, suspects: BTreeMap<Segment, Vec<u32>>) -> Result<BTreeSet<String>, Error> {
    let mut session = host.server().control("postgres").await?;
    sqlx::raw_sql("SET statement_timeout = 0; CHECKPOINT").execute(&mut session).await?;
    let (from, to): (i64, i64) = sqlx::query_as(REPLAYED).fetch_one(&mut session).await?;
    let replayed = from.unsigned_abs()..=to.unsigned_abs();
    blocking(&host.settings().data_dir, move |dir| {
        let mut damaged = BTreeSet::new();
        for (segment, blocks) in suspects {
            for block in blocks {
                if segment.is_damaged(dir, block, |page| replayed.contains(&checksum::lsn(page)))? {
                    damaged.insert(segment.relation);
                    break;
                }
            }
        }
        Ok(damaged)
    })
    .await
}

/// The files in a folder, and how many pages each has.
fn segments(data_dir: &Path, folder: &str) -> io::Result<Vec<(Segment, u32)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data_dir.join(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (node, number) = name.split_once('.').unwrap_or((&name, "0"));
        let (Ok(_), Ok(number)) = (node.parse::<u32>(), number.parse()) else {
            continue;
        };
        match entry.metadata() {
            Ok(file) if file.is_file() => {
                let relation = format!("{folder}/{node}");
                let pages = (file.len() / PAGE_BYTES as u64).min(SEGMENT_PAGES.into());
                found.push((Segment { relation, number }, pages as u32));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

impl Segment {
    /// Checks `count` pages, starting at page `first`, and returns the first damaged page. That page is only a
    /// suspect, because the WAL may hold a good version of it.
    fn suspect(&self, data_dir: &Path, first: u32, count: u32) -> io::Result<Option<u32>> {
        let mut buffer = vec![0; count as usize * PAGE_BYTES];
        let all = first..first + count;
        let invalid: Vec<u32> = match self.read(data_dir, first, &mut buffer) {
            Ok(()) => {
                let pages = all.zip(buffer.as_chunks::<PAGE_BYTES>().0);
                let invalid = pages.filter(|(at, page)| !self.is_valid(page, *at));
                invalid.map(|(at, _)| at).collect()
            }
            // The file has shrunk, or some page cannot be read.
            Err(_) => all.collect(),
        };
        for at in invalid {
            if self.is_damaged(data_dir, at, |_| false)? {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Whether a page is unreadable or invalid. An invalid page is read twice. If it changes between the reads,
    /// PostgreSQL is writing it, and it does not count as damaged.
    fn is_damaged(&self, data_dir: &Path, at: u32, is_restored: impl Fn(&Page) -> bool) -> io::Result<bool> {
        let (mut page, mut again) = ([0; PAGE_BYTES], [0; PAGE_BYTES]);
        let result = self.read(data_dir, at, &mut page).and_then(|()| {
            if self.is_valid(&page, at) || is_restored(&page) {
                return Ok(false);
            }
            std::thread::sleep(REREAD_AFTER);
            self.read(data_dir, at, &mut again).map(|()| again == page)
        });
        match result {
            // The relation was dropped or truncated.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                Ok(false)
            }
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => Ok(true),
            other => other,
        }
    }

    fn is_valid(&self, page: &Page, at: u32) -> bool {
        checksum::is_valid(page, self.number.wrapping_mul(SEGMENT_PAGES).wrapping_add(at))
    }

    fn read(&self, data_dir: &Path, first: u32, buffer: &mut [u8]) -> io::Result<()> {
        let name = match self.number {
            0 => self.relation.clone(),
            number => format!("{}.{number}", self.relation),
        };
        File::open(data_dir.join(name))?.read_exact_at(buffer, u64::from(first) * PAGE_BYTES as u64)
    }
}

/// Runs `work` on a blocking thread, and passes it the path of the data directory.
pub(super) async fn blocking<T: Send + 'static>(
    data_dir: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let data_dir = data_dir.to_owned();
    let done = tokio::task::spawn_blocking(move || work(&data_dir)).await;
    Ok(done.map_err(io::Error::other)??)
}
